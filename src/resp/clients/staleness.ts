/**
 * Bounded staleness for Redis connections, which CLIENT STALENESS turns on.
 *
 * Invariant: a connection that watches or tracks keys reads linearizably. Both features report
 * only later changes. After `WATCH n`, for example, a stale `GET n` could miss an earlier increment,
 * and EXEC would then overwrite it. A tracking client would cache such an outdated value forever.
 */
import type { StaleLevel } from '../../shard/reads/read-gate.js';

/** The parts of a connection's state that decide the level of its reads. */
export interface ReadingClient {
  readonly staleLevel: StaleLevel | undefined;
  readonly tracking: { readonly settings: object | undefined };
  readonly transaction: { readonly watchedCount: number };
}

/** Returns the level of the client's next read, or undefined if that read must be linearizable. */
export function findStaleLevel(client: ReadingClient): StaleLevel | undefined {
  if (client.staleLevel === undefined) return undefined;
  const needsLatest = client.tracking.settings !== undefined || client.transaction.watchedCount > 0;
  return needsLatest ? undefined : client.staleLevel;
}
