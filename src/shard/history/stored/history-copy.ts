/**
 * Turns another replica's events into the records that fill the end of a hole. Each record names the last
 * log index of the one before it, so that readers notice a missing record. Replicas divide the same
 * events into different records, so these links are computed again for this replica.
 */
import type { ReadHistoryReply } from '../../../../proto/messages.js';
import type { LogIndex } from '../../../../raft/index.js';
import { noBytes } from '../../../runtime/bytes.js';
import { decodeEvents } from '../shard-event.js';
import type { Hole, NewRecord, RecordedEntry } from './history-codec.js';

export interface HistoryCopy {
  /** Lists the records in log order. The last one ends where the hole does. */
  readonly records: readonly NewRecord[];
  /** This part of the hole remains. It may be empty. */
  readonly rest: Hole;
  /** The events of all records have this size. */
  readonly bytes: number;
}

/** Throws if the reply has malformed events, or does not fit the hole. */
export function parseCopy(
  { after = 0, records: sent = [] }: ReadHistoryReply,
  hole: Hole,
): HistoryCopy {
  const requireInHole = (index: LogIndex, indexMin: LogIndex): void => {
    if (index < indexMin || index > hole.through)
      throw new RangeError(`a copy of the watch history has the unexpected log index ${index}`);
  };
  requireInHole(after + 1, hole.after + 1);
  const records: NewRecord[] = [];
  const addRecord = (entries: readonly RecordedEntry[], timeMs: number): void => {
    const firstLink = after === hole.after ? hole.previousIndex : after;
    const previousIndex = records.at(-1)?.entries.at(-1)?.index ?? firstLink;
    if (entries.length > 0) records.push({ previousIndex, timeMs, entries });
  };
  let lastIndex = after;
  let bytes = 0;
  for (const record of sent) {
    const entries: RecordedEntry[] = [];
    for (const { index, events } of record.entries) {
      requireInHole(index, lastIndex + 1);
      lastIndex = index;
      bytes += events.length;
      const activations = decodeEvents(events).flatMap((each) =>
        each.kind === 'activate' ? [each] : [],
      );
      entries.push({ index, events, activations });
    }
    addRecord(entries, Math.min(record.timeMs, hole.timeMs));
  }
  // The next record links to the hole's last index, so a record must end there, even if it has no events.
  // That placeholder is a separate record. If it were trimmed together with an old event, the floor would
  // rise to the hole's end, and watches with a recent resume token would get a gap.
  if (lastIndex < hole.through)
    addRecord([{ index: hole.through, events: noBytes, activations: [] }], hole.timeMs);
  const timeMs = records[0]?.timeMs ?? hole.timeMs;
  return { records, bytes, rest: { ...hole, through: after, timeMs, isPostponed: false } };
}
