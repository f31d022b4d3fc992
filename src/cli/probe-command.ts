/**
 * `quorate probe` asks the local server for `/readyz` or `/healthz`, for images without curl. It
 * runs every few seconds, so it loads neither the client library nor the server's option schema.
 */
import { readFileSync } from 'node:fs';
import { get, type IncomingMessage } from 'node:http';
import { text as readText } from 'node:stream/consumers';
import { Command } from 'commander';
import { defaultPorts, formatAddress, isWildcardHost, parseAddress } from '../config/address.js';
import { parseHost, portOffsetPerInstance, resolveHttpListenAddress } from '../config/address.js';
import type { Address } from '../config/address.js';
import { detectResources, resolveInstanceCount } from '../config/resources.js';
import { messageOf } from '../runtime/errors.js';
import { parseDurationMs } from './duration.js';

interface ProbeFlags {
  readonly live?: boolean;
  readonly httpAddress?: string;
  readonly config?: string;
  readonly timeout: string;
}

export interface ProbeTargets {
  /** The HTTP address of each instance. */
  readonly addresses: readonly Address[];
  readonly hasTls: boolean;
}

export function probeCommand(): Command {
  return new Command('probe')
    .option('--live', 'check only that the process responds (/healthz instead of /readyz)')
    .option('--http-address <address>', 'HTTP address of one node (default: that of the server)')
    .option('--config <file>', "the server's TOML file (or QUORATE_CONFIG)")
    .option('--timeout <duration>', 'time to wait for the answer', '3s')
    .addHelpText(
      'after',
      `
Finds the server through its QUORATE_* variables and TOML file, and checks all its instances.
Needs no certificate or token. Exits with 0 if the server is ready, and otherwise with 1.`,
    )
    .action(async (flags: ProbeFlags) => {
      const timeoutMs = parseDurationMs('--timeout', flags.timeout, {
        unit: 'ms',
        min: 1,
        max: 600_000,
      });
      const signal = AbortSignal.timeout(timeoutMs);
      const { addresses, hasTls } = await findProbeTargets(flags, process.env);
      // The supervisor restarts the other instances itself, so only the first must be alive.
      const [path, checked] = flags.live
        ? ['/healthz', addresses.slice(0, 1)]
        : ['/readyz', addresses];
      for (const address of checked) await probe({ ...address, path, signal }, hasTls);
      console.log(flags.live ? 'ok' : 'ready');
    });
}

/** Finds the addresses at which a server with this environment and TOML file serves HTTP. */
export async function findProbeTargets(
  flags: Pick<ProbeFlags, 'httpAddress' | 'config'>,
  environment: NodeJS.ProcessEnv,
): Promise<ProbeTargets> {
  const path = flags.config ?? environment['QUORATE_CONFIG']?.trim();
  const file = path
    ? (await import('smol-toml')).parse(readFileSync(path, 'utf8').replace(/^\uFEFF/, ''))
    : {};
  const read = (name: string): string => {
    const variable = `QUORATE_${name.replace(/[A-Z]/g, '_$&').toUpperCase()}`;
    const value = environment[variable]?.trim() || file[name];
    return typeof value === 'string' || typeof value === 'number' ? String(value) : '';
  };
  const readCount = (name: string): number | 'auto' | undefined =>
    read(name) === 'auto' ? 'auto' : Number(read(name)) || undefined;
  const advertiseHost = parseHost(read('advertiseHost'));
  const given = flags.httpAddress ?? read('httpAddress');
  const httpAddress = given
    ? parseAddress(given, defaultPorts.http)
    : { host: advertiseHost ?? '127.0.0.1', port: defaultPorts.http };
  if (httpAddress === undefined)
    throw new Error(`the HTTP address must be host:port or a host, got '${given}'`);
  const { host, port } = resolveHttpListenAddress({
    httpAddress,
    advertiseHost,
    listenHost: read('listenHost'),
  });
  const sizes = {
    instances: readCount('instances'),
    memoryMib: Number(read('memoryMib')) || undefined,
    engineMemoryMib: readCount('engineMemoryMib'),
  };
  const length = flags.httpAddress
    ? 1
    : Math.max(1, resolveInstanceCount(sizes, detectResources()));
  const addresses = Array.from({ length }, (_, at) => ({
    // A listener on "::" accepts IPv4 too, and many containers have no "::1".
    host: isWildcardHost(host) ? '127.0.0.1' : host,
    port: port + at * portOffsetPerInstance,
  }));
  return { addresses, hasTls: read('tls') !== '' };
}

/** Rejects with the node's reason unless it answers 200. */
async function probe(
  request: Address & { readonly path: string; readonly signal: AbortSignal },
  hasTls: boolean,
): Promise<void> {
  const send = hasTls ? (await import('node:https')).get : get;
  let response: IncomingMessage, body: string;
  try {
    response = await new Promise((resolve, reject) => {
      // Like the kubelet, the probe does not verify the certificate. It sends no secret, and the
      // certificate need not name the local address.
      send({ ...request, agent: false, rejectUnauthorized: false }, resolve).on('error', reject);
    });
    body = await readText(response);
  } catch (cause) {
    const problem = request.signal.aborted ? 'no answer within the timeout' : messageOf(cause);
    throw new Error(`${formatAddress(request)}: ${problem}`, { cause });
  }
  // A server that got --tls as a flag, which the probe cannot see, answers plaintext with 400.
  if (response.statusCode === 400 && !hasTls) await probe(request, true);
  else if (response.statusCode !== 200)
    throw new Error(`${formatAddress(request)}: ${body.trim()}`);
}
