/**
 * Opens the connection through which a planned promotion asks the primary cluster for its log positions and
 * writes.
 */
import { PrimaryCheck, type PrimaryAccess } from '../../backup/standby/primary-check.js';
import { takePrimaryCut } from '../../backup/standby/primary-cut.js';
import { streamWatchBatches } from '../../client/coordination/watch-stream.js';
import { QuorateClient, type ClientOptions } from '../../client/index.js';
import { noBytes } from '../../runtime/bytes.js';
import { systemClock } from '../../runtime/clock.js';
import { messageOf } from '../../runtime/errors.js';
import { createClusterAccess } from '../backup/cluster-calls.js';
import { fetchTopology } from '../cluster/cluster-overview.js';
import {
  parseEndpoints,
  parseTimeoutMs,
  readCredentials,
  readEnvironmentVariable,
  type ClientFlags,
} from '../options.js';
import { Unhealthy, UsageError } from '../output.js';

export interface PrimaryFlags {
  readonly primary?: string;
  /** False with `--no-primary-tls`. */
  readonly primaryTls?: string | false;
  readonly primaryTlsName?: string;
  readonly primaryAuthToken?: string;
}

/** Calls `run` with a check that has not contacted the primary yet, or with none if there is no `--primary`. */
export async function withPrimaryCheck<T>(
  flags: ClientFlags & PrimaryFlags,
  run: (primary: PrimaryCheck | undefined) => Promise<T>,
): Promise<T> {
  if (flags.primary === undefined) {
    if ((flags.primaryTls ?? flags.primaryTlsName ?? flags.primaryAuthToken) === undefined)
      return run(undefined);
    throw new UsageError("the options for the primary's credentials need --primary");
  }
  const client = new PrimaryClient({
    endpoints: parseEndpoints(flags.primary, '--primary'),
    timeoutMs: parseTimeoutMs(flags),
    ...readPrimaryCredentials(flags),
  });
  const check = new PrimaryCheck(client.createAccess(), systemClock);
  try {
    return await run(check);
  } finally {
    await check.close();
    client.close();
  }
}

/** The TLS settings default to those for the standby. The standby's token is never sent to the primary. */
export function readPrimaryCredentials(
  flags: ClientFlags & PrimaryFlags,
): Pick<ClientOptions, 'tls' | 'tlsName' | 'token'> {
  const standby = readCredentials(flags);
  const { primaryTls: tls = standby.tls, primaryTlsName: tlsName = standby.tlsName } = flags;
  const token = flags.primaryAuthToken ?? readEnvironmentVariable('QUORATE_PRIMARY_TOKEN');
  return {
    ...(typeof tls === 'string' && { tls, ...(tlsName !== undefined && { tlsName }) }),
    ...(token !== undefined && { token }),
  };
}

/** The library's `watch` does not say when it has caught up, so this class reads the stream below it. */
class PrimaryClient extends QuorateClient {
  createAccess(): PrimaryAccess {
    const { connections, routes } = this;
    return {
      topology: () => fetchTopology(this).catch(blamePrimary),
      takeCut: () => takePrimaryCut(createClusterAccess(this)),
      watch: (token, signal) => {
        const request = { key: noBytes, prefix: true, keysOnly: true, strict: true };
        const { deadline } = this.createContext({});
        return streamWatchBatches(
          { ...request, ...(token && { resumeToken: token }) },
          { connections, routes, deadline },
          signal,
        );
      },
      readLogTime: (key) => this.readLogTime(key),
    };
  }
}

/** The client's own message names the options for the standby. */
function blamePrimary(cause: unknown): never {
  throw new Unhealthy(
    `cannot query the primary (${messageOf(cause)}): for the primary, check --primary, --primary-tls, --primary-tls-name and QUORATE_PRIMARY_TOKEN`,
    { cause },
  );
}
