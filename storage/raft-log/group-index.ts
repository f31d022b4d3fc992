/**
 * The in-memory index of one group's log: bounds, terms, memberships, hard state and entry locations. It is
 * changed only by applying records in file order, so recovery and a running log reach the same state.
 */
import assert from 'node:assert/strict';
import { EntryKind, decodeMembership, noReplica } from '../../raft/index.js';
import type { Entry, Generation, GroupId, HardState, LogIndex } from '../../raft/index.js';
import type { MembershipAt, ReplicaId, SnapshotMeta, Term, TermRun } from '../../raft/index.js';
import { FrameRuns, deletedSegmentId } from './frame-runs.js';
import type { FrameLocation } from './frame-runs.js';
import type { GroupCheckpoint, GroupCreatedRecord } from './record.js';
import type { SegmentUsage } from './segment-usage.js';

export class GroupIndex {
  readonly group: GroupId;
  readonly replica: ReplicaId;
  /** The locations on disk of the group's entries. */
  readonly runs: FrameRuns;
  /** Identifies the group's latest forced recovery, or is 0 if there was none. */
  generation: Generation;
  hardState: HardState;
  /** The first index in the log, or `lastIndex + 1` if the log is empty. */
  firstIndex: LogIndex;
  lastIndex: LogIndex;
  /** The durably applied index that the last compaction or reset relied on. */
  appliedDurable: LogIndex;
  /** The terms of the log. The first run starts at firstIndex - 1. */
  private termRuns: TermRun[];
  /** The memberships in the log, starting with the one in effect at firstIndex - 1. */
  private memberships: MembershipAt[];

  constructor(state: GroupCheckpoint, usage: SegmentUsage) {
    this.group = state.group;
    this.replica = state.replica;
    this.generation = state.generation;
    this.hardState = state.hardState;
    this.firstIndex = state.firstIndex;
    this.lastIndex = state.lastIndex;
    this.appliedDurable = state.appliedDurable;
    this.termRuns = [...state.termRuns];
    this.memberships = [...state.memberships];
    this.runs = new FrameRuns(usage);
    // The entries that the oldest segment's checkpoint lists were in segments that are now deleted.
    // Give them a placeholder location until recovery finds their relocated copies.
    if (this.firstIndex <= this.lastIndex) {
      this.runs.push(this.firstIndex, { segment: deletedSegmentId, offset: 0, length: 0 });
    }
  }

  /** Returns a copy of the state for a checkpoint record. */
  checkpoint(): GroupCheckpoint {
    const { group, replica, generation, hardState, firstIndex, lastIndex, appliedDurable } = this;
    const termRuns = [...this.termRuns];
    const memberships = [...this.memberships];
    return {
      group,
      replica,
      generation,
      hardState,
      firstIndex,
      lastIndex,
      appliedDurable,
      termRuns,
      memberships,
    };
  }

  /** Returns the term of an index in [firstIndex - 1, lastIndex]. */
  termAt(index: LogIndex): Term {
    assert(index >= this.firstIndex - 1 && index <= this.lastIndex, `no entry ${index}`);
    let i = this.termRuns.length - 1;
    while ((this.termRuns[i]?.from ?? 0) > index) i--;
    return this.termRuns[i]?.term ?? 0;
  }

  /** Adds entries, replacing any existing ones from their first index on. */
  append(entries: readonly Entry[], location: FrameLocation): void {
    const first = entries[0];
    if (first === undefined) return;
    assert(
      first.index >= this.firstIndex && first.index <= this.lastIndex + 1,
      `gap: entry ${first.index} in a log of [${this.firstIndex}, ${this.lastIndex}]`,
    );
    this.truncate(first.index);
    this.runs.push(first.index, location);
    for (const entry of entries) this.addEntry(entry);
  }

  /** Records a new location for entries that are already in the log. */
  relocate(entries: readonly Entry[], location: FrameLocation): void {
    const from = entries[0]?.index;
    const last = entries.at(-1)?.index;
    assert(from !== undefined && last !== undefined, 'a relocation without entries');
    const inLog = from >= this.firstIndex && last <= this.lastIndex;
    assert(inLog, `relocated [${from}, ${last}] of [${this.firstIndex}, ${this.lastIndex}]`);
    const sameTerms = entries.every(({ index, term }) => this.termAt(index) === term);
    assert(sameTerms, `relocated [${from}, ${last}] has other terms than the log`);
    this.runs.relocate({ from, last, logLast: this.lastIndex }, location);
  }

  compact(compaction: { readonly firstIndex: LogIndex; readonly appliedDurable: LogIndex }): void {
    const { firstIndex, appliedDurable } = compaction;
    this.appliedDurable = Math.max(this.appliedDurable, appliedDurable);
    if (firstIndex <= this.firstIndex) return;
    assert(firstIndex <= this.lastIndex + 1, `compaction to ${firstIndex} leaves a gap`);
    const term = this.termAt(firstIndex - 1);
    this.firstIndex = firstIndex;
    if (firstIndex > this.lastIndex) this.runs.clear();
    else this.runs.dropBelow(firstIndex);
    const laterRuns = this.termRuns.filter((run) => run.from >= firstIndex);
    this.termRuns = [{ from: firstIndex - 1, term }, ...laterRuns];
    const currentPosition = this.memberships.filter((at) => at.index < firstIndex).length - 1;
    this.memberships = this.memberships.slice(Math.max(currentPosition, 0));
  }

  /** Empties the log after a snapshot, which the state machine has already stored durably. */
  reset(snapshot: SnapshotMeta): void {
    this.runs.clear();
    this.firstIndex = snapshot.index + 1;
    this.lastIndex = snapshot.index;
    this.termRuns = [{ from: snapshot.index, term: snapshot.term }];
    this.memberships = [snapshot.membership];
    this.appliedDurable = Math.max(this.appliedDurable, snapshot.index);
  }

  private truncate(index: LogIndex): void {
    if (index > this.lastIndex) return;
    this.runs.truncate(index);
    this.lastIndex = index - 1;
    while ((this.termRuns.at(-1)?.from ?? 0) >= index) this.termRuns.pop();
    while ((this.memberships.at(-1)?.index ?? 0) >= index) this.memberships.pop();
  }

  private addEntry(entry: Entry): void {
    this.lastIndex = entry.index;
    const lastTerm = this.termRuns.at(-1)?.term ?? 0;
    // This runs for every entry, so build the message only on failure.
    if (entry.term < lastTerm) {
      assert.fail(`entry ${entry.index} has term ${entry.term} after ${lastTerm}`);
    }
    if (entry.term > lastTerm) this.termRuns.push({ from: entry.index, term: entry.term });
    if (entry.kind === EntryKind.membership) {
      this.memberships.push({ index: entry.index, membership: decodeMembership(entry.data) });
    }
  }
}

/** Returns the state of a newly created group, whose log is empty and starts at index 1. */
export function createEmptyGroupState(record: GroupCreatedRecord): GroupCheckpoint {
  const { group, replica, generation, membership } = record;
  return {
    group,
    replica,
    generation,
    hardState: { term: 0, vote: noReplica, commit: 0 },
    firstIndex: 1,
    lastIndex: 0,
    appliedDurable: 0,
    termRuns: [{ from: 0, term: 0 }],
    memberships: [{ index: 0, membership }],
  };
}
