/** Reads the entries of one group from the segment files, and verifies the checksum of every frame. */
import type { Entry, GroupId, LogIndex, ReplicaId } from '../../raft/index.js';
import { RaftLogDamaged } from './failure.js';
import type { Frame } from './frame.js';
import type { FrameLocation } from './frame-runs.js';
import type { GroupIndex } from './group-index.js';
import { decodeRecord } from './record.js';
import type { SegmentSet } from './segment-set.js';

export interface EntryRange {
  readonly from: LogIndex;
  /** The last index to read, inclusive. */
  readonly last: LogIndex;
  /** The limit for the total payload size. The first entry is returned even if it is larger. */
  readonly bytesMax: number;
}

/** Reads a range of entries. Returns none if `from` is outside the log. */
export async function readEntries(
  segments: SegmentSet,
  index: GroupIndex,
  range: EntryRange,
): Promise<readonly Entry[]> {
  if (range.from < index.firstIndex || range.from > index.lastIndex) return [];
  // Locate the frames before the first await: the index may change during the read, but the bytes do not.
  const selected = selectFrames(index, range);
  const frames = await segments.readFrames(selected.map(({ location }) => location));
  const entries: Entry[] = [];
  let bytes = 0;
  for (const [i, { location, from, last }] of selected.entries()) {
    for (const entry of decodeFrameEntries(frames[i], {
      file: segments.getPath(location.segment),
      location,
      owner: index,
    })) {
      if (entry.index < from || entry.index > last) continue;
      bytes += entry.data.length;
      if (entries.length > 0 && bytes > range.bytesMax) return entries;
      entries.push(entry);
    }
  }
  return entries;
}

/** A frame to read, and the range of log indexes that are wanted from it. */
interface SelectedFrame {
  readonly location: FrameLocation;
  readonly from: LogIndex;
  readonly last: LogIndex;
}

/** Selects the frames to read until their size exceeds the limit. The first frame is always selected. */
function selectFrames(index: GroupIndex, range: EntryRange): readonly SelectedFrame[] {
  const { runs } = index;
  const selected: SelectedFrame[] = [];
  const end = Math.min(range.last, index.lastIndex);
  let bytes = 0;
  for (let i = runs.find(range.from); i < runs.length && runs.firstIndexAt(i) <= end; i++) {
    const location = runs.locationAt(i);
    const from = Math.max(runs.firstIndexAt(i), range.from);
    const runLast = i + 1 < runs.length ? runs.firstIndexAt(i + 1) - 1 : index.lastIndex;
    selected.push({ location, from, last: Math.min(runLast, end) });
    bytes += location.length;
    if (bytes > range.bytesMax) break;
  }
  return selected;
}

/** Decodes the entries of a verified frame. Throws RaftLogDamaged if they do not belong to this replica. */
export function decodeFrameEntries(
  frame: Frame | undefined,
  expected: {
    readonly file: string;
    readonly location: FrameLocation;
    readonly owner: { readonly group: GroupId; readonly replica: ReplicaId };
  },
): readonly Entry[] {
  const { file, location, owner } = expected;
  const record = frame && decodeRecord(frame.kind, frame.payload);
  const hasEntries = record?.kind === 'append' || record?.kind === 'relocation';
  if (hasEntries && record.group === owner.group && record.replica === owner.replica) {
    return record.entries;
  }
  const reason = `no entries of group ${owner.group}, replica ${owner.replica}`;
  throw new RaftLogDamaged({ file, offset: location.offset, reason });
}
