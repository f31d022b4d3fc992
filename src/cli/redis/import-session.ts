/**
 * Provides the options, the connections and the `--delete` check that are shared by the imports from a
 * file, from a server, and with `--follow`.
 */
import { formatAddress } from '../../config/address.js';
import { UsageError } from '../output.js';
import { onInterrupt } from '../terminal.js';
import { RedisConnection, type ServerOptions } from './connection.js';
import type { ImportOptions } from './import.js';
import type { ReportOptions } from './report.js';
import type { SkippedData } from './skipped-keys.js';

export interface ImportRequest<Source = object> extends ImportOptions, ReportOptions {
  /** `source.database` is used only if `targetDatabase` is set. Otherwise all databases are imported. */
  readonly source: Source & { readonly database: number };
  readonly target: ServerOptions;
}

export interface ImportSession {
  readonly open: typeof RedisConnection.open;
  readonly openTarget: (server: ServerOptions) => Promise<RedisConnection>;
}

/** Runs an import, and closes its connections afterwards. `remedy` is printed if a signal interrupts it. */
export async function withImportSession(
  remedy: string,
  run: (session: ImportSession) => Promise<void>,
): Promise<void> {
  const connections: RedisConnection[] = [];
  const release = onInterrupt(() => console.error(`\nthe import is incomplete: ${remedy}`));
  const open: ImportSession['open'] = async (server, isDirect) => {
    const connection = await RedisConnection.open(server, isDirect);
    connections.push(connection);
    return connection;
  };
  const openTarget: ImportSession['openTarget'] = async (server) => {
    const connection = await open(server);
    if (connection.info.includes('quorate_version')) return connection;
    throw new UsageError(`--to: ${formatAddress(server)} is not a Quorate node`);
  };
  try {
    await run({ open, openTarget });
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
