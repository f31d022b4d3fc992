/** Lists the keys that a shard has created between two log indexes, from its in-memory watch history. */
import { asBuffer, KiB } from '../../../runtime/bytes.js';
import type { Pause } from '../../../runtime/time-slice.js';
import type { KeyInterval } from '../../../slots/key-interval.js';
import type { EventHistory } from '../../history/event-history.js';
import type { EntryEvents, ShardEvent } from '../../history/shard-event.js';

/** The history is read in steps of this size, between which other work can run. */
const stepBytes = 32 * KiB;
/** A listing that needs more steps than this reports a gap. The limit allows about 65,000 writes, or 15,000 inserts. */
const stepsMax = 32;

export interface Inserts {
  readonly keys: readonly Uint8Array[];
  /** True if the keys are unknown, because events are missing or too many, or slots have moved. */
  readonly hasGap: boolean;
}

const gap: Inserts = { keys: [], hasGap: true };

/** These events change the keys of a whole slot without an event for each key, so they count as a gap. */
const gapKinds = new Set<ShardEvent['kind']>(['handover', 'activate', 'flush']);

/** Lists the keys of an interval that were created by the entries from `after + 1` to `through`. */
export async function listInserts(
  history: Pick<EventHistory, 'read'>,
  { start, end }: KeyInterval,
  { after, through }: { readonly after: number; readonly through: number },
  pause: Pause,
): Promise<Inserts> {
  const isInRange = (key: Uint8Array): boolean =>
    Buffer.compare(key, start) >= 0 && (end.length === 0 || Buffer.compare(key, end) < 0);
  const keys: Uint8Array[] = [];
  const deletions = new Map<string, Commit>();
  for (let position = after, steps = 0; position < through; steps++) {
    if (steps === stepsMax) return gap;
    const page = history.read(position, stepBytes, isInRange, () => false);
    if (page.kind === 'gap') return gap;
    const entries = page.entries.filter(({ index }) => index <= through);
    if (entries.some(({ events }) => events.some(({ kind }) => gapKinds.has(kind)))) return gap;
    for (const entry of entries)
      for (const key of listCreatedKeys(entry, deletions)) keys.push(key);
    position = page.through;
    await pause();
  }
  return { keys, hasGap: false };
}

/**
 * Identifies an atomic commit: a log entry by its index, or a transaction that spans several entries
 * by its round id.
 */
type Commit = number | string;

/**
 * Yields the keys that an entry has created, and records its deletions. A key that one commit deletes
 * and puts again does not count, because it was never absent, and so no range may omit it.
 */
function* listCreatedKeys(
  { index, events }: EntryEvents,
  deletions: Map<string, Commit>,
): Generator<Uint8Array> {
  const commit = events.find((event) => event.kind === 'piece')?.round ?? index;
  for (const event of events) {
    if (event.kind === 'delete') deletions.set(toKeyName(event.key), commit);
    else if (event.kind === 'put' && event.isNew && deletions.get(toKeyName(event.key)) !== commit)
      yield event.key;
  }
}

/** Converts a key to a string for use in a Map. These strings sort in the same order as the keys' bytes. */
export function toKeyName(key: Uint8Array): string {
  return asBuffer(key).toString('latin1');
}
