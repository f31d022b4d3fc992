/**
 * The durable state of one scenario member: hard state, log and state machine. Unsynced writes
 * never reach it.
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
  Message,
  Ready,
  RestoredState,
  SnapshotMeta,
  Term,
  TermRun,
} from '../../../raft/index.js';
import { describePayload } from './describe.js';

/** The part of a Ready that is written and synced together. */
export type PersistBatch = Pick<
  Ready,
  'hardState' | 'entries' | 'logReset' | 'messagesAfterPersist'
>;

/** The state of a test state machine, which only records its commands in order. */
export interface Image {
  readonly at: SnapshotMeta;
  readonly commands: readonly string[];
}

export class ScenarioDisk {
  generation: Generation = 0;
  hardState: HardState;
  /** The index, term and membership just before the first log entry. */
  base: SnapshotMeta;
  /** The log entries from base.index + 1 on, without gaps. */
  entries: Entry[] = [];
  image: Image;
  /** The state after each applied entry, so that a crash can roll back an unsynced engine. */
  private readonly olderImages: Image[] = [];
  /** True while the state machine is being restored from a snapshot. */
  restoring = false;

  constructor(membership: Membership) {
    const initial = newGroupState(membership);
    this.hardState = initial.hardState;
    this.base = { index: 0, term: 0, membership: { index: 0, membership } };
    this.image = { at: this.base, commands: [] };
  }

  get firstIndex(): LogIndex {
    return this.base.index + 1;
  }

  get lastIndex(): LogIndex {
    return this.base.index + this.entries.length;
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

  membershipAt(index: LogIndex): MembershipAt {
    const known = this.memberships().filter((candidate) => candidate.index <= index);
    return known.at(-1) ?? this.base.membership;
  }

  /** Returns the term at an index of the log or at its base, and undefined elsewhere. */
  termAt(index: LogIndex): Term | undefined {
    if (index === this.base.index) return this.base.term;
    return this.entries[index - this.firstIndex]?.term;
  }

  /** Writes and syncs one batch. Returns the entry id to pass to `persisted`. */
  write(batch: PersistBatch): EntryId | undefined {
    if (batch.hardState !== undefined) this.hardState = batch.hardState;
    let last: EntryId | undefined;
    if (batch.logReset !== undefined) {
      this.resetLog(batch.logReset);
      last = { term: batch.logReset.term, index: batch.logReset.index };
    }
    for (const entry of batch.entries) {
      const position = entry.index - this.firstIndex;
      if (position < 0 || position > this.entries.length) {
        throw new Error(`entry ${entry.index} leaves a gap: ${this.firstIndex}..${this.lastIndex}`);
      }
      this.entries.length = position;
      this.entries.push(entry);
      last = { term: entry.term, index: entry.index };
    }
    return last;
  }

  private resetLog(at: SnapshotMeta): void {
    this.base = at;
    this.entries = [];
  }

  /**
   * Reads the persisted entries of [from, last] up to `bytesMax`, but at least one if any exists.
   */
  read(range: { from: LogIndex; last: LogIndex; bytesMax: number }): readonly Entry[] {
    if (range.from < this.firstIndex) return [];
    const found: Entry[] = [];
    let bytes = 0;
    for (const entry of this.entries.slice(range.from - this.firstIndex)) {
      if (entry.index > range.last) break;
      bytes += entry.data.length;
      if (found.length > 0 && bytes > range.bytesMax) break;
      found.push(entry);
    }
    return found;
  }

  apply(entry: Entry): void {
    if (entry.index !== this.image.at.index + 1) {
      throw new Error(`entry ${entry.index} applied after ${this.image.at.index}`);
    }
    this.olderImages.push(this.image);
    const commands =
      entry.kind === EntryKind.command
        ? [...this.image.commands, describePayload(entry.data)]
        : this.image.commands;
    const membership = this.membershipAt(entry.index);
    this.image = { at: { index: entry.index, term: entry.term, membership }, commands };
  }

  /** Rolls the state machine back to `index`, as a power failure would. */
  rewindImage(index: LogIndex): void {
    while (this.image.at.index > index) {
      const older = this.olderImages.pop();
      if (older === undefined) throw new Error(`no image at ${index}`);
      this.image = older;
    }
  }

  install(image: Image): void {
    this.olderImages.length = 0;
    this.image = image;
    this.restoring = false;
  }

  /** Drops the entries up to and including `through`. */
  compact(through: LogIndex): void {
    const term = this.termAt(through);
    if (term === undefined) throw new Error(`no entry ${through} to compact through`);
    const membership = this.membershipAt(through);
    this.entries = this.entries.slice(through - this.base.index);
    this.base = { index: through, term, membership };
  }

  /** Returns the state that a restart loads. `tailMax` limits the entries preloaded into memory. */
  restored(tailMax: number): RestoredState {
    const { index, term } = this.image.at;
    if (index < this.base.index) {
      // The engine lost entries that were already compacted, so the replica needs a snapshot.
      this.restoring = true;
    } else if (!this.restoring && this.termAt(index) !== term) {
      // The image was installed, but the crash came before the log was reset.
      this.resetLog(this.image.at);
    }
    return {
      generation: this.generation,
      hardState: this.hardState,
      firstIndex: this.firstIndex,
      lastIndex: this.lastIndex,
      termRuns: this.termRuns(),
      memberships: this.memberships(),
      tail: tailMax === 0 ? [] : this.entries.slice(-tailMax),
      appliedIndex: this.image.at.index,
      restoring: this.restoring,
    };
  }

  /** Applies a forced recovery to this stopped replica, as `quorate recover apply` does. */
  recover(member: Member, generation: Generation): void {
    const { hardState, entries } = forceRecovery(this.restored(0), member, generation);
    this.generation = generation;
    const messagesAfterPersist: Message[] = [];
    this.write({ hardState, entries, logReset: undefined, messagesAfterPersist });
  }

  private termRuns(): readonly TermRun[] {
    const runs: TermRun[] = [{ from: this.base.index, term: this.base.term }];
    for (const entry of this.entries) {
      if (entry.term !== runs.at(-1)?.term) runs.push({ from: entry.index, term: entry.term });
    }
    return runs;
  }
}
