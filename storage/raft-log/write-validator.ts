/**
 * Validates writes to the Raft log against all earlier writes of the group, durable or not. A bug
 * in the caller therefore stops the node before an invalid write reaches the file.
 */
import assert from 'node:assert/strict';
import { noReplica } from '../../raft/index.js';
import type { Entry, Generation, HardState, LogIndex, ReplicaId } from '../../raft/index.js';
import { entryBytes } from './record.js';
import type { AppendRecord, GroupCheckpoint } from './record.js';
import type { LogWrite } from './types.js';

/**
 * The maximum total size of the entries in one frame; a larger entry gets a frame of its own.
 * Frames stay small because reading one entry verifies the checksum of its whole frame.
 */
const frameBytesMax = 1_048_576;

/** Tracks the state of a group after all accepted writes, including those that are not durable yet. */
export class WriteValidator {
  readonly replica: ReplicaId;
  /** The number of this group's writes that are not durable yet. */
  writesInFlight = 0;
  private generation: Generation;
  private firstIndex: LogIndex;
  private lastIndex: LogIndex;
  private hardState: Pick<HardState, 'term' | 'vote'>;

  constructor(state: GroupCheckpoint) {
    this.replica = state.replica;
    this.generation = state.generation;
    this.firstIndex = state.firstIndex;
    this.lastIndex = state.lastIndex;
    this.hardState = state.hardState;
  }

  /** Records a write. Throws if it is inconsistent with the earlier writes. */
  acceptWrite(write: LogWrite): void {
    if (write.generation !== undefined) this.acceptGeneration(write.generation);
    if (write.reset !== undefined) {
      this.firstIndex = write.reset.index + 1;
      this.lastIndex = write.reset.index;
    }
    if (write.entries !== undefined && write.entries.length > 0) this.acceptEntries(write.entries);
    if (write.hardState !== undefined) this.acceptHardState(write.hardState);
  }

  /** Records a compaction, or returns false if it drops nothing. Throws if it would drop needed entries. */
  acceptCompaction(compaction: {
    readonly firstIndex: LogIndex;
    readonly appliedDurable: LogIndex;
  }): boolean {
    const { firstIndex, appliedDurable } = compaction;
    assert(
      firstIndex <= appliedDurable + 1,
      `compaction to ${firstIndex}, but only ${appliedDurable} is applied durably`,
    );
    if (firstIndex <= this.firstIndex) return false;
    assert(
      firstIndex <= this.lastIndex + 1,
      `compaction to ${firstIndex} of a log that ends at ${this.lastIndex}`,
    );
    this.firstIndex = firstIndex;
    return true;
  }

  private acceptGeneration(generation: Generation): void {
    const before = this.generation;
    assert(generation > before, `the generation must increase: ${generation} after ${before}`);
    this.generation = generation;
  }

  private acceptEntries(entries: readonly Entry[]): void {
    const first = entries[0]?.index ?? 0;
    const last = entries.at(-1)?.index ?? 0;
    if (last !== first + entries.length - 1) {
      assert.fail(`${entries.length} entries from ${first} to ${last} are not contiguous`);
    }
    if (first < this.firstIndex || first > this.lastIndex + 1) {
      assert.fail(`entry ${first} appended to a log of [${this.firstIndex}, ${this.lastIndex}]`);
    }
    this.lastIndex = last;
  }

  private acceptHardState({ term, vote }: HardState): void {
    const before = this.hardState;
    if (term < before.term) assert.fail(`the term goes back from ${before.term} to ${term}`);
    if (term === before.term && before.vote !== noReplica && vote !== before.vote) {
      assert.fail(`a second vote in term ${term}: ${before.vote}, then ${vote}`);
    }
    this.hardState = { term, vote };
  }
}

/**
 * Splits a write into records that each fit in one frame; usually there is one. If a power failure keeps only
 * the first records, the replica has the new term and a prefix of the entries, which is a valid state.
 */
export function splitIntoRecords(write: LogWrite, replica: ReplicaId): readonly AppendRecord[] {
  const { group, generation, reset, hardState, entries = [] } = write;
  const firstRecord: AppendRecord = {
    kind: 'append',
    group,
    replica,
    generation,
    reset,
    hardState,
    entries,
  };
  const boundaries = findFrameBoundaries(entries);
  if (boundaries.length === 0) return [firstRecord];
  const nothing = { generation: undefined, reset: undefined, hardState: undefined };
  const later = { kind: 'append', group, replica, ...nothing } as const;
  return [0, ...boundaries].map((from, i) => {
    const part = entries.slice(from, boundaries[i]);
    return i === 0 ? { ...firstRecord, entries: part } : { ...later, entries: part };
  });
}

/** Returns the positions in `entries` at which a new frame must start. */
function findFrameBoundaries(entries: readonly Entry[]): readonly number[] {
  const boundaries: number[] = [];
  let bytes = 0;
  for (let i = 0; i < entries.length; i++) {
    const entry = entries[i];
    const added = entry === undefined ? 0 : entryBytes(entry);
    if (bytes > 0 && bytes + added > frameBytesMax) {
      boundaries.push(i);
      bytes = 0;
    }
    bytes += added;
  }
  return boundaries;
}
