/**
 * Provides the options, the connections and the `--delete` check that are shared by the imports from a
 * file, from a server, and with `--follow`.
 */
import { formatAddress } from '../../config/address.js';
import { messageOf } from '../../runtime/errors.js';
import { UsageError } from '../output.js';
import { onInterrupt } from '../terminal.js';
import { RedisConnection, ServerUnavailable, type ServerOptions } from './connection.js';
import type { ImportOptions } from './import.js';
import type { ReportOptions } from './report.js';
import type { SkippedData } from './skipped-keys.js';

export interface ImportRequest<Source = object> extends ImportOptions, ReportOptions {
  /** `source.database` is used only if `targetDatabase` is set. Otherwise all databases are imported. */
  readonly source: Source & { readonly database: number };
  /** The nodes of Quorate, which are tried in turn until one is reachable. */
  readonly targets: readonly ServerOptions[];
}

export interface ImportSession {
  readonly open: typeof RedisConnection.open;
  readonly openTarget: (nodes: readonly ServerOptions[]) => Promise<RedisConnection>;
}

/**
 * Advice that is appended to a connection error whose message matches `error`. `source` is the
 * advice for the Redis server, and `target` that for Quorate.
 */
interface Remedy {
  readonly error: RegExp;
  /** True restricts the advice to TLS connections, and false to plaintext connections. */
  readonly isEncrypted?: boolean;
  readonly source?: string;
  readonly target?: string;
}

const unreachablePattern =
  /ECONNREFUSED|ETIMEDOUT|timed out|E(HOST|NET)UNREACH|ENOTFOUND|EAI_AGAIN|Failed to refresh slots/;
const remedies: readonly Remedy[] = [
  {
    error: /NOAUTH/,
    source: 'give its password in the URL or in REDISCLI_AUTH',
    target: "set QUORATE_TOKEN, or give a user's certificate with --tls",
  },
  {
    error: /self.signed certificate|unable to (get|verify)/,
    source: "give a directory with its CA's certificate, ca.crt, with --source-tls",
    target: "the ca.crt in the directory of --tls must be the cluster's",
  },
  {
    // The server resets the connection after its TLS alert, and the reset may be noticed first.
    error:
      /alert (certificate required|bad certificate|unknown ca|handshake failure)|ECONNRESET|EPIPE/,
    isEncrypted: true,
    source:
      'it may need a client certificate that it trusts, as tls.crt and tls.key in the directory of --source-tls',
  },
  {
    error: /ECONNRESET|Connection is closed|only connections with TLS/,
    isEncrypted: false,
    source: 'if it has TLS, start the URL with rediss://',
    target: 'if the cluster has TLS, add --tls',
  },
  {
    error: /ETIMEDOUT|wrong version number|before secure TLS connection/,
    isEncrypted: true,
    source: 'if this port has no TLS, start the URL with redis://',
    target: 'if the cluster has no TLS, leave out --tls',
  },
  {
    error: unreachablePattern,
    target:
      'no Redis port of Quorate answers there: name a node with --endpoints, or its Redis address with --to',
  },
];

function addRemedy(cause: unknown, server: ServerOptions, side: 'source' | 'target'): unknown {
  const message = messageOf(cause);
  const remedy = remedies.find(
    ({ error, isEncrypted = server.isEncrypted }) =>
      isEncrypted === server.isEncrypted && error.test(message),
  )?.[side];
  if (remedy === undefined) return cause;
  return new Error(`${message.replace(/\.$/, '')}: ${remedy}`, { cause });
}

/** Runs an import, and closes its connections afterwards. `remedy` is printed if a signal or an outage interrupts it. */
export async function withImportSession(
  remedy: string,
  run: (session: ImportSession) => Promise<void>,
): Promise<void> {
  const connections: RedisConnection[] = [];
  const release = onInterrupt(() => console.error(`\nthe import is incomplete: ${remedy}`));
  const open: ImportSession['open'] = async (server, isDirect) => {
    const connection = await RedisConnection.open(server, isDirect).catch((error: unknown) => {
      throw addRemedy(error, server, 'source');
    });
    connections.push(connection);
    return connection;
  };
  const openTarget: ImportSession['openTarget'] = async ([server, ...others]) => {
    if (server === undefined) throw new RangeError('an import needs a node of Quorate');
    let connection: RedisConnection;
    try {
      connection = await RedisConnection.open(server);
    } catch (error) {
      if (others.length > 0 && unreachablePattern.test(messageOf(error))) return openTarget(others);
      throw addRemedy(error, server, 'target');
    }
    connections.push(connection);
    if (connection.info.includes('quorate_version')) return connection;
    throw new UsageError(`--to: ${formatAddress(server)} is not a Quorate node`);
  };
  try {
    await run({ open, openTarget });
  } catch (error) {
    if (error instanceof ServerUnavailable) console.error(`the import is incomplete: ${remedy}`);
    throw error;
  } finally {
    release();
    for (const connection of connections) connection.close();
  }
}

/**
 * Rejects `--delete` in database 0 if the source has keys in databases that are not copied. An
 * earlier import of one of those may have put its keys there.
 */
export function rejectUnsafeDelete(
  { databases }: SkippedData,
  { deletes, isPartial }: ImportRequest,
): void {
  if (!deletes || isPartial === true || databases.length === 0) return;
  const numbers = databases.map(({ database }) => database).join(', ');
  throw new UsageError(
    `--delete would also delete what was imported from other databases of the source (${numbers}): ` +
      'leave it out, or add --partial if none of the selected keys came from them',
  );
}
