/**
 * The service interface of one shard replica. It bootstraps the shard, stamps writes with log time
 * and proposes them. Reads, scans and jobs are delegated to their own classes.
 */
import type { GroupId, LogIndex, NodeId } from '../../raft/index.js';
import { toKvError } from '../wire/status.js';
import { checkClusterLevel, leaseLevel } from '../config/level.js';
import { KvError } from '../errors.js';
import type { Group } from '../group/group.js';
import type { Leadership } from '../group/state-machine.js';
import type { Clock } from '../observe/clock.js';
import type { Log } from '../observe/log.js';
import type { ShardTimeSample } from '../observe/metrics.js';
import { slotCount, type Slot } from '../slots/slot.js';
import { iterateSlots, mergeSpans, slotsToSpans, type SlotSpan } from '../slots/slot-spans.js';
import { resolveWriteSlot } from './apply/write-slot.js';
import {
  encodeAdvanceCommand,
  encodeBootstrap,
  encodeFlushCommand,
  encodeHashCommand,
  encodeEnableJournalCommand,
  encodeMigrationStep,
  encodePinCommand,
  encodeTimeCommand,
} from './apply/command-codec.js';
import type { CommandResult, Write, WriteResult } from './apply/command.js';
import { ExpirySweep } from './expiry-sweep.js';
import { LeaseTimers } from './leases/lease-timers.js';
import { LogTime } from './log-time.js';
import type { MigrationStep } from './migration/migration-step.js';
import type { PinStep } from './migration/pin-step.js';
import { BackupSnapshot } from './backup-snapshot.js';
import { ReadGate, type ReadLevel } from './read-gate.js';
import { fillSessionDeadlines } from './session-deadlines.js';
import { notBootstrappedError, writeError } from './shard-errors.js';
import type { ShardMachine } from './apply/shard-machine.js';
import { ShardReads, type ReadCallback } from './shard-reads.js';
import type { ReplyBudget } from './reply-budget.js';
import { ShardScans, type ScanCallback, type ScanPageRequest } from './shard-scans.js';
import { ShardExports } from './shard-exports.js';
import { SlotLoad } from './slot-load.js';
import type { SlotPosition } from './slot-position.js';
import { isServing, type SlotState } from './migration/slot-state.js';
import { ReadOnlyExecutor } from './executor/read-only-executor.js';
import { OptimisticExecutor, type Job, type JobCall } from './executor/optimistic-executor.js';
import { CommitBatcher } from './executor/commit-batcher.js';
import type { EventHistory } from './watch/event-history.js';
import { ShardViews } from './views/shard-view.js';
import { WriteBatcher } from './write-batcher.js';

export type { ReadLevel } from './read-gate.js';
export type { ReadCallback, ReadResult } from './shard-reads.js';
export type { ReplyBudget } from './reply-budget.js';
export type { ScanPage, ScanPageRequest } from './shard-scans.js';
export type { Job, JobCall } from './executor/optimistic-executor.js';

/** A command's results, with the slot positions that it reached. */
export interface AppliedWrites extends CommandResult {
  /**
   * Returns the position of a key's slot. Call this within the callback; later it may include newer
   * writes.
   */
  readonly getPositions: (key: Uint8Array) => readonly SlotPosition[];
}

type WriteCallback = (error: KvError | undefined, result: AppliedWrites | undefined) => void;

/** The state of the request on whose behalf the shard works. */
export interface ShardCall {
  readonly deadlineMs: number;
  /** True once the request was cancelled or has timed out. */
  readonly ended?: boolean;
  /** Set before the command is proposed. From then on, a timeout has an unknown outcome. */
  mayHaveApplied: boolean;
  /**
   * Limits the total size of the values in the reply. Undefined for a reply with a single value.
   */
  readonly replyBudget?: ReplyBudget;
}

export interface ShardOptions {
  readonly group: Group<CommandResult>;
  readonly machine: ShardMachine;
  readonly clock: Clock;
  readonly log: Log;
  readonly onFatal: (error: Error) => void;
  /**
   * Returns the slots to bootstrap the shard with, or undefined if this node does not know them
   * yet.
   */
  readonly initialSlots: () => readonly SlotSpan[] | undefined;
  /** Returns the cluster's feature level (see level.ts), as far as this node knows. */
  readonly level: () => number;
  /** Returns a number in [0, 1), for Redis commands that choose randomly. */
  readonly random?: () => number;
}

/**
 * A leader enables the slot journal after this many writes. A rarely written shard does not need
 * it.
 */
const writesBeforeJournal = 64;
/** Applying an entry that changes the states of this many slots takes a few milliseconds. */
const slotsPerAdvanceMax = 1024;

export class Shard {
  /** The recent changes of keys, for watchers. */
  readonly history: EventHistory;
  readonly exports: ShardExports;
  readonly views: ShardViews;
  private readonly group: Group<CommandResult>;
  private readonly machine: ShardMachine;
  private readonly clock: Clock;
  private readonly logTime: LogTime;
  private readonly readGate: ReadGate;
  private readonly slotLoad: SlotLoad;
  private readonly writeBatcher: WriteBatcher;
  private readonly reads: ShardReads;
  private readonly scans: ShardScans;
  private readonly expirySweep: ExpirySweep;
  private readonly leaseTimers: LeaseTimers;
  private readonly executor: OptimisticExecutor;
  private readonly readOnlyExecutor: ReadOnlyExecutor;
  private readonly initialSlots: ShardOptions['initialSlots'];
  /** Returns the cluster's feature level (level.ts). Check it before proposing a newer command. */
  readonly level: ShardOptions['level'];
  private isBootstrapping = false;
  private writesWithoutJournal = 0;
  /**
   * True once this leader has initialized its log time, which is slightly after `group.isLeader`.
   */
  private leading = false;
  private leadershipCount = 0;
  /**
   * The latest `leadershipCount` for which all entries of earlier leaders were known to be applied.
   */
  private caughtUpLeadership = 0;

  constructor({ group, machine, clock, log, onFatal, initialSlots, ...options }: ShardOptions) {
    const { level, random = Math.random } = options;
    this.initialSlots = initialSlots;
    this.level = level;
    this.group = group;
    this.machine = machine;
    this.clock = clock;
    this.readGate = new ReadGate({ group, machine, clock });
    this.slotLoad = new SlotLoad(clock);
    this.writeBatcher = new WriteBatcher(group, clock, () => this.logTime.now(machine.logTimeMs));
    const sources = {
      machine,
      gate: this.readGate,
      load: this.slotLoad,
      atEndOfTick: clock.atEndOfTick.bind(clock),
      nowMs: () => this.nowMs,
      onFatal,
    };
    this.reads = new ShardReads(sources);
    this.scans = new ShardScans(sources, clock);
    this.history = machine.history;
    this.exports = new ShardExports(
      machine,
      clock,
      () => this.leadershipCount * (this.leading ? 1 : -1),
    );
    this.views = new ShardViews({ group, machine, gate: this.readGate, clock, onFatal });
    const shardLog: Log = (severity, fields, message) => {
      log(severity, { group: group.id, ...fields }, message);
    };
    this.logTime = new LogTime(clock, shardLog);
    this.expirySweep = new ExpirySweep({
      group,
      machine,
      clock,
      log: shardLog,
      onFatal,
      nowMs: () => this.logTime.now(machine.logTimeMs),
      proposeBootstrap: () => {
        this.proposeBootstrap();
      },
    });
    this.leaseTimers = new LeaseTimers({ machine, clock, onFatal, shard: this });
    const commitBatcher = new CommitBatcher(group, () => this.logTime.now(machine.logTimeMs));
    this.executor = new OptimisticExecutor({
      machine,
      random,
      clock,
      level,
      commit: (run) => commitBatcher.submit(run),
      drainWrites: () => this.drainWrites(),
      now: () => this.logTime.read(machine.logTimeMs),
    });
    this.readOnlyExecutor = new ReadOnlyExecutor({
      machine,
      random,
      gate: this.readGate,
      now: () => (this.leading ? this.logTime.read(machine.logTimeMs) : undefined),
      wallMs: () => clock.wallMs(),
      commitLogTime: () => this.proposeCommand(encodeTimeCommand).then(() => undefined),
    });
    this.listenToMachine();
  }

  private listenToMachine(): void {
    const { machine } = this;
    machine.onSlotsMoved = () => {
      this.executor.onSlotsMoved();
    };
    machine.onLogTime = (logTimeMs) => {
      this.logTime.observeAppliedTime(logTimeMs);
    };
    this.logTime.observeAppliedTime(machine.logTimeMs);
    machine.onLeading = (leadership) => {
      this.onLeadershipChange(leadership);
    };
  }

  private onLeadershipChange({ leading, readClocks, proposeFirstCommand }: Leadership): void {
    const { machine } = this;
    if (leading) {
      this.logTime.startLeading(machine.logTimeMs, readClocks);
      // Log the time first, so that no read sees keys that expired while there was no leader (D22).
      proposeFirstCommand?.(encodeTimeCommand(this.logTime.now(machine.logTimeMs)));
    }
    this.leading = leading;
    if (leading) this.leadershipCount++;
    else {
      this.logTime.stop();
      this.writeBatcher.onLeadershipLost();
      this.executor.onLeadershipLost();
    }
    this.expirySweep.setLeading(leading);
    this.leaseTimers.setLeading(leading);
  }

  get id(): GroupId {
    return this.group.id;
  }

  get isLeader(): boolean {
    return this.group.isLeader;
  }

  /** A number that changes each time this replica is elected. Only meaningful while it leads. */
  get leadership(): number {
    return this.leadershipCount;
  }

  get leaderNode(): NodeId | undefined {
    return this.group.leaderNode;
  }

  /** The number of stored keys. */
  get keys(): number {
    return this.machine.keys;
  }

  /** The number of hash slots that this shard serves. */
  get slots(): number {
    return this.machine.ownedSlots;
  }

  /**
   * The shard's current log time, or 0 on a follower. Clients derive their write deadlines
   * (`notAfterMs`) from it (rule D21). A follower cannot estimate it: its applied log time stops
   * while the shard is idle, so writes would expire at once, and its clock may be ahead, so the
   * leader would reject them.
   */
  get nowMs(): number {
    return this.leading ? this.logTime.now(this.machine.logTimeMs) : 0;
  }

  /** True if some record of this shard may have an expiry. */
  get hasExpiring(): boolean {
    return this.machine.dueTimes.earliestMs < Number.POSITIVE_INFINITY;
  }

  /** The clock skew and expiry lag that are shown to operators, or undefined on a follower. */
  get timeSample(): ShardTimeSample | undefined {
    if (!this.leading) return undefined;
    const { logMs, wallMs } = this.logTime.read(this.machine.logTimeMs);
    return {
      shard: this.id,
      aheadMs: logMs - wallMs,
      expiryLagMs: this.expirySweep.lagMs,
      leases: this.leaseTimers.count,
    };
  }

  close(): void {
    this.logTime.stop();
    this.expirySweep.close();
    this.history.close();
    this.leaseTimers.setLeading(false);
  }

  // ---- Writes

  /**
   * Executes a job on the leader and commits its writes. Its keys must lie in one slot. Requires
   * cluster level 4. Rejects with KvError, or with the job's own error.
   */
  async execute<T>(job: Job<T>, call: JobCall): Promise<T> {
    const { leadershipCount } = this;
    const { blocking } = job;
    // Only later writes wake a blocked job, so first apply those of earlier leaders.
    if (blocking && this.caughtUpLeadership !== leadershipCount)
      await this.confirmLeadership(leadershipCount);
    if (!this.leading) throw writeError({ kind: 'notApplied', reason: 'notLeader' });
    if (!this.machine.isInitialized) throw notBootstrappedError();
    const refusal = checkClusterLevel('this command', { has: this.level(), needs: 4 });
    if (refusal !== undefined) throw refusal;
    this.recordJobLoad(job);
    this.maybeEnableJournal(1);
    const result = await this.executor.submit(job, call);
    // No commit validates a timeout, and a deposed leader would have missed the element.
    if (blocking?.isEmpty(result) === true && blocking.signal?.aborted !== true)
      await this.confirmLeadership(leadershipCount);
    return result;
  }

  /** Waits for a read index, and rejects with KvError if that leadership has ended. */
  private async confirmLeadership(leadershipCount: number): Promise<void> {
    await this.readOnlyExecutor.whenReadable();
    if (!this.leading || this.leadershipCount !== leadershipCount)
      throw writeError({ kind: 'notApplied', reason: 'notLeader' });
    this.caughtUpLeadership = leadershipCount;
  }

  /** Executes a read-only job on any replica. Rejects like `execute`. */
  async executeReadOnly<T>(job: Job<T>): Promise<T> {
    if (!this.machine.isInitialized) throw notBootstrappedError();
    this.recordJobLoad(job);
    return this.readOnlyExecutor.execute(job);
  }

  /**
   * Waits until all writes in flight are applied or lost, by committing a time entry after them if
   * needed.
   */
  private async drainWrites(): Promise<void> {
    const { leading, leadershipCount } = this;
    if (leading && this.writeBatcher.isIdle && this.caughtUpLeadership === leadershipCount) return;
    this.writeBatcher.flush();
    try {
      await this.proposeCommand(encodeTimeCommand);
    } catch (error) {
      // Even if this entry's outcome is unknown, the jobs that wait for it have had no effect.
      const isUnknown = toKvError(error).outcome === 'unknown';
      throw isUnknown ? writeError({ kind: 'notApplied', reason: 'notLeader' }) : error;
    }
    this.caughtUpLeadership = leadershipCount;
  }

  private recordJobLoad({ keys }: Job<unknown>): void {
    this.slotLoad.rotateWindow();
    for (const key of keys) this.slotLoad.count(this.machine.findSlot(key));
  }

  /** Proposes the writes in one command. Each write gets its own result. */
  write(writes: readonly Write[], call: ShardCall, done: WriteCallback): void {
    if (!this.leading) {
      // A new leader also rejects writes until it has set its log time, which may be years behind.
      done(writeError({ kind: 'notApplied', reason: 'notLeader' }), undefined);
      return;
    }
    if (!this.machine.isInitialized) {
      done(notBootstrappedError(), undefined);
      return;
    }
    if (this.executor.hasLockedSlots && this.deferIfLocked(writes, call, done)) return;
    const hasSessions = writes.some(({ session }) => session !== undefined);
    const stamped = hasSessions ? fillSessionDeadlines(writes, this.nowMs) : writes;
    if (stamped instanceof KvError) {
      done(stamped, undefined);
      return;
    }
    if (this.writeBatcher.isEmpty) this.slotLoad.rotateWindow();
    const rejections = this.findRoutingRejections(writes);
    if (rejections !== undefined) {
      done(undefined, this.toAppliedWrites({ logTimeMs: this.nowMs, results: rejections }));
      return;
    }
    this.maybeEnableJournal(writes.length);
    call.mayHaveApplied = true;
    const { replyBudget: replyBudget = { bytesMax: Infinity, bytes: 0 } } = call;
    this.writeBatcher.add(stamped, replyBudget, (outcome) => {
      if (outcome.kind === 'applied') {
        done(undefined, this.toAppliedWrites(outcome));
        return;
      }
      if (outcome.kind === 'notApplied') call.mayHaveApplied = false;
      done(writeError(outcome), undefined);
    });
  }

  private toAppliedWrites({ logTimeMs, results }: CommandResult): AppliedWrites {
    return {
      logTimeMs,
      results,
      getPositions: (key) => this.readGate.getPositions(this.machine.findSlot(key), logTimeMs),
    };
  }

  /** Defers the writes and returns true if the executor has locked one of their slots. */
  private deferIfLocked(writes: readonly Write[], call: ShardCall, done: WriteCallback): boolean {
    const slots = writes.map((write) => resolveWriteSlot(write, this.machine.live).slot);
    return this.executor.deferIfLocked(slots, () => {
      // The caller was already told that nothing was applied.
      if (call.ended === true) return;
      try {
        this.write(writes, call, done);
      } catch (error) {
        done(toKvError(error), undefined);
      }
    });
  }

  /**
   * Proposes enabling the slot journal (slot-journal.ts) once the cluster's feature level allows
   * it. If that entry is lost, it is proposed again after more writes.
   */
  private maybeEnableJournal(writes: number): void {
    if (this.machine.hasJournal || this.level() < 4) return;
    this.writesWithoutJournal += writes;
    if (this.writesWithoutJournal < writesBeforeJournal) return;
    this.writesWithoutJournal = Number.NEGATIVE_INFINITY;
    this.group.propose(encodeEnableJournalCommand(this.nowMs), () => {
      this.writesWithoutJournal = 0;
    });
  }

  /**
   * Returns the rejections if this shard serves none of the writes, so that they need not be
   * logged. If the local slot states are outdated, a retry succeeds once they have caught up.
   */
  private findRoutingRejections(writes: readonly Write[]): readonly WriteResult[] | undefined {
    const results: WriteResult[] = [];
    let isServed = false;
    for (const write of writes) {
      const { slot, rejection } = resolveWriteSlot(write, this.machine.live);
      this.slotLoad.count(slot);
      if (rejection === undefined || rejection.refusal === 'tooManySlots') isServed = true;
      else results.push(rejection);
    }
    return isServed ? undefined : results;
  }

  /**
   * Proposes a migration step, and resolves when it is applied; an outdated step has no effect. The
   * result's `mismatchedSlots` lists the slots that were not handed over. Rejects with KvError.
   */
  proposeMigrationStep(step: MigrationStep): Promise<CommandResult> {
    return this.proposeCommand((logTimeMs) => encodeMigrationStep(step, logTimeMs));
  }

  /**
   * Proposes a step that moves keys to or from a pin (pin-step.ts), like `proposeMigrationStep`.
   */
  proposePinStep(step: PinStep): Promise<CommandResult> {
    return this.proposeCommand((logTimeMs) => encodePinCommand(step, logTimeMs));
  }

  /** Deletes all keys of these hash slots, except those in a migration (apply-flush.ts). */
  async flush(slots: readonly SlotSpan[], scope = 0): Promise<readonly SlotSpan[]> {
    const encode = (ms: number): Uint8Array => encodeFlushCommand(slots, ms, scope);
    return this.level() < 5 ? [] : ((await this.proposeCommand(encode)).emptiedSlots ?? []);
  }

  /** Advances the served slots and pins, except `skipped`, and returns them (apply-advance.ts). */
  async advanceRevisions(skipped: readonly SlotSpan[]): Promise<readonly SlotSpan[]> {
    const refusal = checkClusterLevel('recover advance', { has: this.level(), needs: leaseLevel });
    if (refusal !== undefined) throw refusal;
    const served = new Set(iterateSlots([{ first: 0, last: slotCount - 1 }]));
    for (const [slot] of this.machine.servedSlots()) served.add(slot);
    for (const slot of iterateSlots(skipped)) served.delete(slot);
    const slots = [...served].filter((slot) => isServing(this.machine.live.slotState(slot)));
    const advanced: SlotSpan[] = [];
    while (slots.length > 0) {
      const spans = slotsToSpans(slots.splice(0, slotsPerAdvanceMax));
      const result = await this.proposeCommand((ms) => encodeAdvanceCommand(spans, ms));
      advanced.push(...(result.advancedSlots ?? []));
    }
    return mergeSpans(advanced);
  }

  private proposeCommand(encode: (logTimeMs: number) => Uint8Array): Promise<CommandResult> {
    return new Promise((resolve, reject) => {
      if (!this.leading) {
        reject(writeError({ kind: 'notApplied', reason: 'notLeader' }));
        return;
      }
      if (!this.machine.isInitialized) {
        reject(notBootstrappedError());
        return;
      }
      const logTimeMs = this.logTime.now(this.machine.logTimeMs);
      this.group.propose(encode(logTimeMs), (outcome) => {
        if (outcome.kind === 'applied') resolve(outcome.result);
        else reject(writeError(outcome));
      });
    });
  }

  // ---- Migration support

  slotState(slot: Slot): SlotState {
    return this.machine.slotState(slot);
  }

  /** Yields each served slot with its state and its operations per second. */
  *slotStats(): Generator<{ slot: Slot; state: SlotState; operationsPerSecond: number }> {
    this.slotLoad.rotateWindow();
    for (const [slot, state] of this.machine.servedSlots())
      yield { slot, state, operationsPerSecond: this.slotLoad.getRate(slot) };
  }

  /** The number of reads and writes that this replica has received since it was opened. */
  get operations(): number {
    return this.slotLoad.total;
  }

  get slotsInMigration(): ReadonlySet<Slot> {
    return this.machine.slotsInMigration;
  }

  /**
   * Proposes a hash request, and calls `done` with the index at which every replica hashes its
   * state.
   */
  proposeHash(done: (error: KvError | undefined, index: LogIndex) => void): void {
    if (!this.leading) {
      done(writeError({ kind: 'notApplied', reason: 'notLeader' }), 0);
      return;
    }
    this.group.propose(encodeHashCommand(this.logTime.now(this.machine.logTimeMs)), (outcome) => {
      if (outcome.kind === 'applied') done(undefined, outcome.index);
      else done(writeError(outcome), 0);
    });
  }

  // ---- Reads

  read(
    keys: readonly Uint8Array[],
    level: ReadLevel,
    { replyBudget }: ShardCall,
    done: ReadCallback,
  ): void {
    this.reads.read({ keys, level, budget: replyBudget, done });
  }

  scan(request: ScanPageRequest, _call: ShardCall, done: ScanCallback): void {
    this.scans.scan(request, done);
  }

  /** Opens a snapshot for a backup; see `BackupSnapshot.open`. */
  openBackupSnapshot(): Promise<BackupSnapshot> {
    const { group, machine, clock } = this;
    return BackupSnapshot.open({ group, machine, clock });
  }

  // ---- Bootstrap

  /**
   * Proposes the shard's initial slots. Any leader may do so; only the first such entry counts
   * (rule D30).
   */
  private proposeBootstrap(): void {
    const slots = this.initialSlots();
    if (slots === undefined || this.isBootstrapping) return;
    this.isBootstrapping = true;
    this.group.propose(encodeBootstrap(slots, this.logTime.now(this.machine.logTimeMs)), () => {
      this.isBootstrapping = false;
    });
  }
}
