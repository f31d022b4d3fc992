/**
 * A fake single-member Raft group. The test controls when proposals are applied, and can force any
 * outcome of a proposal or read.
 */
import {
  createMembership,
  groupId,
  noReplica,
  nodeId,
  replicaId,
  type MembershipAt,
  type RaftStatus,
} from '../../../raft/index.js';
import { findClockRange, type ClockRange } from '../../../src/group/clock-range.js';
import type {
  Group,
  GroupStats,
  HashAt,
  ProposeOutcome,
  ReadOutcome,
  ReplicaHash,
} from '../../../src/group/group.js';
import type { Clock } from '../../../src/runtime/clock.js';
import type { CommandResult } from '../../../src/shard/apply/command.js';
import type { Replica } from './replica.js';

type Done = (outcome: ProposeOutcome<CommandResult>) => void;
type ReadDone = (outcome: ReadOutcome) => void;

interface Waiting {
  readonly data: Uint8Array;
  readonly done: Done;
}

export class FakeGroup implements Group<CommandResult> {
  isBacklogged = false;
  readonly id = groupId(1);
  isRestoring = false;
  isQuarantined = false;
  readFailure: string | undefined;
  readonly isApplyHalted = false;
  quarantineCount = 0;
  readonly quarantineMarker = undefined;
  /** If true, this replica is the learner of a read replica. */
  isReader = false;
  readonly replica = replicaId(1);
  readonly generation = 0;
  readonly distanceMs = 0;
  term = 1;
  leaderNode: Group<CommandResult>['leaderNode'];
  caughtUpAtMs = Number.NEGATIVE_INFINITY;
  /** If true, proposals are applied in the next event-loop tick. */
  atOnce = true;
  /** If true, reads are confirmed in the next event-loop tick. */
  readsAtOnce = true;
  leaseValid = true;
  /** All proposals in order. */
  readonly proposed: Uint8Array[] = [];
  readonly reads: { readonly lease: boolean }[] = [];
  waiting: Waiting[] = [];
  waitingReads: ReadDone[] = [];
  private leading = false;
  private clocksBaseMs = 0;
  private readonly lastOfTurn: (() => void)[] = [];
  private readonly state: Replica;
  private readonly clock: Clock;

  constructor(state: Replica, clock: Clock) {
    this.state = state;
    this.clock = clock;
  }

  get isLeader(): boolean {
    return this.leading;
  }

  get appliedIndex(): number {
    return this.state.index;
  }

  async runBetweenBatches<T>(work: () => Promise<T>): Promise<T> {
    await this.state.idle;
    return work();
  }

  wakeUp(): void {
    // The fake group is never quiescent.
  }

  quarantine(): Promise<void> {
    this.quarantineCount++;
    this.isQuarantined = this.isRestoring = true;
    return Promise.resolve();
  }

  requestRebuild(): Promise<void> {
    return Promise.reject(new Error('the fake group has no other replica'));
  }

  endQuarantine(): Promise<void> {
    this.isQuarantined = this.isRestoring = false;
    return Promise.resolve();
  }

  learnGeneration(): void {
    this.isRestoring = true;
  }

  /** Makes this replica the Raft leader. Call `noticed` to notify the state machine. */
  elect(): void {
    this.leading = true;
    this.leaderNode = nodeId(1);
    this.term++;
  }

  lead(clocksMs = this.clock.wallMs()): void {
    this.elect();
    this.noticed(clocksMs);
  }

  /** Notifies the state machine of the leadership. `clocksMs` is the current time on all voters. */
  noticed(clocksMs = this.clock.wallMs()): void {
    this.setClocks(clocksMs);
    this.state.machine.onLeadership({ leading: this.leading, readClocks: this.readClocks });
  }

  /** Sets the clocks of all voters, which keep running from that time. */
  setClocks(clocksMs: number): void {
    this.clocksBaseMs = clocksMs - this.clock.monotonicMs();
  }

  readonly readClocks = (): ClockRange =>
    findClockRange([this.clocksBaseMs + this.clock.monotonicMs()]);

  /** Ends the leadership, and gives waiting proposals this outcome. */
  stepDown(outcome: Exclude<ProposeOutcome<CommandResult>, { kind: 'applied' }>): void {
    this.leading = false;
    this.leaderNode = undefined;
    for (const { done } of this.waiting.splice(0)) done(outcome);
    this.noticed();
  }

  atEndOfTick(run: () => void): void {
    if (this.lastOfTurn.push(run) === 1)
      queueMicrotask(() => {
        this.endTurn();
      });
  }

  endTurn(): void {
    for (const run of this.lastOfTurn.splice(0)) run();
  }

  propose(data: Uint8Array, done: Done): void {
    if (!this.leading) {
      queueMicrotask(() => {
        done({ kind: 'notApplied', reason: 'notLeader' });
      });
      return;
    }
    this.proposed.push(data);
    this.waiting.push({ data, done });
    if (this.atOnce) setImmediate(() => void this.applyWaiting());
  }

  /** Applies the waiting proposals in one batch, and answers them in the given order. */
  async applyWaiting(order: 'inOrder' | 'backwards' = 'inOrder'): Promise<void> {
    const waiting = this.waiting.splice(0);
    if (waiting.length === 0) return;
    const first = this.state.index + 1;
    this.state.term = this.term;
    const results = await this.state.apply(waiting.map(({ data }) => data));
    const answers = waiting.map(({ done }, n) => (): void => {
      const result = results[n];
      if (result !== undefined)
        done({ kind: 'applied', index: first + n, term: this.term, result });
    });
    for (const answer of order === 'inOrder' ? answers : answers.reverse()) answer();
  }

  readIndex(options: { readonly lease: boolean }, done: ReadDone): void {
    this.reads.push(options);
    this.waitingReads.push(done);
    if (this.readsAtOnce)
      queueMicrotask(() => {
        this.releaseReads();
      });
  }

  /** Confirms the pending reads, or rejects them with `reason`. */
  releaseReads(reason?: Extract<ReadOutcome, { kind: 'notReady' }>['reason']): void {
    const reads = this.waitingReads.splice(0);
    if (reason === undefined) this.caughtUpAtMs = this.clock.monotonicMs();
    const index = this.appliedIndex;
    const holds = (): boolean => this.leaseValid;
    for (const done of reads)
      done(
        reason === undefined
          ? { kind: 'ready', index, isLeaseValid: holds }
          : { kind: 'notReady', reason },
      );
  }

  get membership(): MembershipAt {
    const own = { id: this.replica, node: nodeId(1) };
    if (!this.isReader) return { index: 0, membership: createMembership([own]) };
    const voter = { id: replicaId(2), node: nodeId(2) };
    return { index: 0, membership: createMembership([voter], [{ ...own, isReader: true }]) };
  }

  openWriteBarrier(): undefined {
    return undefined;
  }

  expediteCommits(): void {
    // This group applies its entries without delay.
  }

  changeMembership(): void {
    throw new Error('not of this group');
  }

  transferLeadership(): boolean {
    return false;
  }

  status(): RaftStatus {
    throw new Error(`the status of group ${this.id} is of no interest to ${noReplica}`);
  }

  getStats(): GroupStats {
    return {};
  }

  hash(): Promise<ReplicaHash> {
    const { keys } = this.state.machine;
    return this.state.hash().then((each) => ({ ...each, keys, appliedIndex: this.appliedIndex }));
  }

  hashAt(): HashAt {
    throw new Error('not of this group');
  }
}
