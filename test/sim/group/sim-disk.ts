/**
 * The simulated Raft log of one replica: its durable state and the one batch being written. A crash
 * keeps any prefix of that batch.
 */
import { EntryKind, decodeMembership, forceRecovery, newGroupState } from '../../../raft/index.js';
import type {
  Entry,
  EntryId,
  Generation,
  HardState,
  LogIndex,
  Member,
  Membership,
  MembershipAt,
  Ready,
  SnapshotMeta,
  Term,
  TermRun,
} from '../../../raft/index.js';
import type { DurableState } from '../../raft/support/invariants.js';
import type { SimRandom } from '../random.js';

/** The part of a Ready that is written and synced together. */
export type PersistBatch = Pick<
  Ready,
  'hardState' | 'entries' | 'logReset' | 'messagesAfterPersist'
>;

/** How much of the batch in flight survived a crash. */
export type CrashResidue = 'nothing was being written' | 'lost' | 'torn' | 'kept';

export class SimDisk implements DurableState {
  generation: Generation = 0;
  hardState: HardState;
  /** The index, term and membership just before the first log entry. */
  private base: SnapshotMeta;
  /** The log entries from base.index + 1 on, without gaps. */
  private entries: Entry[] = [];
  private writing: PersistBatch | undefined;

  constructor(membership: Membership) {
    this.hardState = newGroupState(membership).hardState;
    this.base = { index: 0, term: 0, membership: { index: 0, membership } };
  }

  get firstIndex(): LogIndex {
    return this.base.index + 1;
  }

  get lastIndex(): LogIndex {
    return this.base.index + this.entries.length;
  }

  /** Returns the term at an index of the log or at its base, and undefined elsewhere. */
  termAt(index: LogIndex): Term | undefined {
    if (index === this.base.index) return this.base.term;
    return this.entries[index - this.firstIndex]?.term;
  }

  /** Tells whether the disk has that entry, or had it before a compaction. */
  holds(place: EntryId): boolean {
    return place.index <= this.base.index || this.termAt(place.index) === place.term;
  }

  membershipAt(index: LogIndex): MembershipAt {
    for (let at = Math.min(index - this.base.index, this.entries.length) - 1; at >= 0; at--) {
      const entry = this.entries[at];
      if (entry?.kind === EntryKind.membership) {
        return { index: entry.index, membership: decodeMembership(entry.data) };
      }
    }
    return this.base.membership;
  }

  /** Starts writing a batch, which is not durable until `sync`. */
  write(batch: PersistBatch): void {
    if (this.writing !== undefined) throw new Error('two persist batches at once');
    this.writing = batch;
  }

  /** Makes the batch durable, and returns the entry id to pass to `persisted`. */
  sync(): EntryId | undefined {
    const batch = this.writing;
    if (batch === undefined) throw new Error('nothing is being written');
    this.writing = undefined;
    return this.keep(batch, Infinity);
  }

  /** Applies a forced recovery to this stopped replica, as `quorate recover apply` does. */
  recover(member: Member, generation: Generation): void {
    const { lastIndex } = this;
    const state = { ...this, lastIndex, termRuns: this.termRuns(), restoring: false };
    const { hardState, entries } = forceRecovery(state, member, generation);
    this.generation = generation;
    this.write({ hardState, entries, logReset: undefined, messagesAfterPersist: [] });
    this.sync();
  }

  /** Simulates a power failure, which may tear the batch in flight. */
  crash(random: SimRandom): CrashResidue {
    const batch = this.writing;
    this.writing = undefined;
    if (batch === undefined) return 'nothing was being written';
    const records = batch.entries.length + (hasHead(batch) ? 1 : 0);
    const kept = random.weighted([
      [0, 5],
      [records, 3],
      [random.integer(0, records), 2],
    ]);
    this.keep(batch, kept);
    if (kept === 0) return 'lost';
    return kept === records ? 'kept' : 'torn';
  }

  /**
   * Makes the first `records` records of a batch durable. As in the real Raft log, hard state and
   * log reset form one atomic record, which precedes the entries.
   */
  private keep(batch: PersistBatch, records: number): EntryId | undefined {
    let left = records;
    let last: EntryId | undefined;
    if (hasHead(batch) && left-- > 0) last = this.keepHead(batch);
    for (const entry of batch.entries) {
      if (left-- <= 0) break;
      this.append(entry);
      last = { term: entry.term, index: entry.index };
    }
    return last;
  }

  private keepHead({ hardState, logReset }: PersistBatch): EntryId | undefined {
    if (hardState !== undefined) this.hardState = hardState;
    if (logReset === undefined) return undefined;
    this.resetLog(logReset);
    return { term: logReset.term, index: logReset.index };
  }

  private append(entry: Entry): void {
    const position = entry.index - this.firstIndex;
    if (position < 0 || position > this.entries.length) {
      throw new Error(`entry ${entry.index} does not fit ${this.firstIndex}..${this.lastIndex}`);
    }
    this.entries.length = position;
    this.entries.push(entry);
  }

  /** Empties the log so that it starts after a restored snapshot. */
  resetLog(at: SnapshotMeta): void {
    this.base = { index: at.index, term: at.term, membership: at.membership };
    this.entries = [];
  }

  /** Drops the entries up to and including `through`, which the state machine has applied durably. */
  compact(through: LogIndex): void {
    const term = this.termAt(through);
    if (term === undefined) throw new Error(`no entry ${through} to compact through`);
    const membership = this.membershipAt(through);
    this.entries = this.entries.slice(through - this.base.index);
    this.base = { index: through, term, membership };
  }

  /** Reads the durable entries of [from, last] up to `bytesMax`, but at least one if any exists. */
  read(range: { from: LogIndex; last: LogIndex; bytesMax: number }): readonly Entry[] {
    if (range.from < this.firstIndex) return [];
    const found: Entry[] = [];
    let bytes = 0;
    for (let index = range.from; index <= range.last; index++) {
      const entry = this.entries[index - this.firstIndex];
      if (entry === undefined) break;
      bytes += entry.data.length;
      if (found.length > 0 && bytes > range.bytesMax) break;
      found.push(entry);
    }
    return found;
  }

  /** Returns the last `count` entries. */
  tail(count: number): readonly Entry[] {
    return count === 0 ? [] : this.entries.slice(-count);
  }

  /**
   * Returns the memberships of the log in ascending order, starting with the one at firstIndex - 1.
   */
  memberships(): readonly MembershipAt[] {
    const found: MembershipAt[] = [this.base.membership];
    for (const entry of this.entries) {
      if (entry.kind !== EntryKind.membership) continue;
      found.push({ index: entry.index, membership: decodeMembership(entry.data) });
    }
    return found;
  }

  termRuns(): readonly TermRun[] {
    const runs: TermRun[] = [{ from: this.base.index, term: this.base.term }];
    for (const entry of this.entries) {
      if (entry.term !== runs.at(-1)?.term) runs.push({ from: entry.index, term: entry.term });
    }
    return runs;
  }
}

function hasHead({ hardState, logReset }: PersistBatch): boolean {
  return hardState !== undefined || logReset !== undefined;
}
