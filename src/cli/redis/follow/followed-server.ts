/** Defines what `--follow` needs from one primary of the source, however it learns of that server's writes. */
import { messageOf } from '../../../runtime/errors.js';
import type { KeyRejected, ServerOptions } from '../connection.js';
import type { ImportSession } from '../import-session.js';
import { RedisStore } from '../store.js';

/** A write that a client of the source has made, as opposed to an expiry or an eviction. */
export interface ClientWrite {
  /**
   * A *position* orders the writes of one server. It is an offset in the replication stream, or the
   * sequence number of a notification.
   */
  readonly position: number;
  readonly key: Buffer;
}

export interface FollowProgress {
  /** The age of the oldest known write that Quorate may still lack. */
  readonly lagMs: number;
  /** The amount of unapplied writes: bytes of the replication stream, or changed keys. */
  readonly backlog: number;
  /** The number of key updates so far. A key counts once for each round in which it has changed. */
  readonly updateCount: number;
  /** The keys that could not be copied, by their names in Quorate as latin1 strings. */
  readonly rejected: ReadonlyMap<string, KeyRejected>;
  /** The latest write of a client to an imported key. */
  readonly lastWrite: ClientWrite | undefined;
}

export interface FollowedServer {
  readonly progress: FollowProgress;
  /** Applies the server's writes. It rejects once one may have been missed, or after `close`. */
  follow(): Promise<never>;
  /** Waits until Quorate has every write that the server has executed so far, and resolves to their position. */
  catchUp(): Promise<number>;
  close(): void;
}

/** Reports that the import has missed changes of the source, and must therefore start over. */
export class HistoryLost extends Error {
  override readonly name = 'HistoryLost';

  constructor(source: string, cause: string) {
    super(
      `${source} ${cause}: the import is incomplete, so start it again with --replace --delete`,
    );
  }
}

export const failoverCause = 'has failed over or restarted';
export const reshardingCause = 'has moved slots or failed over';
export const describeFlush = (command: string): string =>
  `has executed ${command.toUpperCase()} (flush those databases in Quorate too)`;

/** The pause between rounds. Writes to one key within a round cost Quorate only one update. */
export const roundPauseMs = 50;

/** Returns a function that connects to a database of this very server, once for each database. */
export function createSourceOpener(
  server: ServerOptions,
  { open }: Pick<ImportSession, 'open'>,
): (database: number) => Promise<RedisStore> {
  const stores: Promise<RedisStore>[] = [];
  return (database) =>
    (stores[database] ??= open({ ...server, database }, true).then((each) => new RedisStore(each)));
}

/**
 * Converts an error of the source server `name` to a HistoryLost that names the likely cause. Permission
 * errors and Quorate's errors are returned unchanged.
 */
export function explainSourceError(name: string, error: unknown): unknown {
  if (!messageOf(error).startsWith(`${name}: `)) return error;
  const reply = messageOf(error).slice(`${name}: `.length);
  if (reply.startsWith('NOPERM')) return error;
  if (/^BUSY|timed out/.test(reply))
    return new HistoryLost(name, `is down, or too busy to reply within --timeout (${reply})`);
  const cause = /^(MOVED|ASK|TRYAGAIN) /.test(reply)
    ? reshardingCause
    : 'is down or has failed over';
  return new HistoryLost(name, `${cause} (${reply})`);
}
