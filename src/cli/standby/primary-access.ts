/** Opens the connection through which a planned promotion closes the primary, and `standby reopen` reopens it. */
import { configurationSchema } from '../../backup/format/configuration.js';
import { retryCall } from '../../backup/restoring/call-retries.js';
import { takePrimaryCut } from '../../backup/standby/primary-cut.js';
import { Primary, type PrimaryAccess } from '../../backup/standby/primary.js';
import { QuorateClient, type ClientOptions } from '../../client/index.js';
import { messageOf, unavailableError } from '../../runtime/errors.js';
import { createClusterAccess } from '../backup/cluster-calls.js';
import { reportedRetries } from '../backup/new-cluster.js';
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

/** Calls `run` with a primary that has not been contacted yet, or with none if there is no `--primary`. */
export async function withPrimary<T>(
  flags: ClientFlags & PrimaryFlags,
  run: (primary: Primary | undefined) => Promise<T>,
): Promise<T> {
  if (flags.primary === undefined) {
    if ((flags.primaryTls ?? flags.primaryTlsName ?? flags.primaryAuthToken) === undefined)
      return run(undefined);
    throw new UsageError("the options for the primary's credentials need --primary");
  }
  const client = new QuorateClient({
    endpoints: parseEndpoints(flags.primary, '--primary'),
    timeoutMs: parseTimeoutMs(flags),
    ...readPrimaryCredentials(flags),
  });
  try {
    return await run(new Primary(createAccess(client)));
  } finally {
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

/** Clients are refused while the calls after the closure run, so those outlast an election. */
function createAccess(client: QuorateClient): PrimaryAccess {
  return {
    topology: () => fetchTopology(client).catch(blamePrimary),
    changeCluster: (command) => client.changeCluster(command),
    logClosure: (request) => retryCall(() => client.logClosure(request), reportedRetries),
    takeCut: () => takePrimaryCut(createClusterAccess(client)),
    readConfiguration: (wanted) =>
      retryCall(async () => {
        const { document, mapVersion } = await client.backupConfiguration();
        if ((mapVersion ?? 0) < wanted)
          throw unavailableError('a node of the primary has not learned of the closure yet');
        return configurationSchema.parse(JSON.parse(document));
      }, reportedRetries),
  };
}

/** The client's own message names the options for the standby. */
function blamePrimary(cause: unknown): never {
  throw new Unhealthy(
    `cannot query the primary (${messageOf(cause)}): for the primary, check --primary, --primary-tls, --primary-tls-name and QUORATE_PRIMARY_TOKEN`,
    { cause },
  );
}
