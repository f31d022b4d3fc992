/**
 * A shard as a service: its birth, and writes stamped with log time and proposed. Reads and scans
 * have files of their own.
 */
import type { GroupId, LogIndex, NodeId } from '../../raft/index.js';
import { toKvError } from '../wire/status.js';
import { checkClusterLevel } from '../config/level.js';
import { KvError } from '../errors.js';
import type { Group } from '../group/group.js';
import type { Leadership } from '../group/state-machine.js';
import type { Clock } from '../observe/clock.js';
import type { Log } from '../observe/log.js';
import type { ShardTimeSample } from '../observe/metrics.js';
import { timeSlice, type Pause } from '../observe/time-slice.js';
import type { PinRule } from '../slots/pins.js';
import type { Slot } from '../slots/slot.js';
import type { SlotSpan } from '../slots/slot-spans.js';
import { resolveWriteSlot } from './apply/write-slot.js';
import {
  encodeBootstrap,
  encodeHash,
  encodeJournal,
  encodeMigrationStep,
  encodePinCommand,
  encodeTime,
} from './apply/command-codec.js';
import type { CommandResult, Write, WriteResult } from './apply/command.js';
import { ExpirySweep } from './expiry-sweep.js';
import { LogTime } from './log-time.js';
import type { ChunkPart, MigrationStep } from './migration/migration-step.js';
import { readPinTransferPart, type PinTransferPart } from './pin-records.js';
import type { PinStep } from './migration/pin-step.js';
import { BackupSnapshot } from './backup-snapshot.js';
import { ReadGate, type ReadLevel } from './read-gate.js';
import {
  notBootstrappedError,
  sessionMsMax,
  sessionDeadlineError,
  writeError,
} from './shard-errors.js';
import type { ShardMachine } from './apply/shard-machine.js';
import { ShardReads, type ReadDone } from './shard-reads.js';
import type { ReplyBudget } from './reply-budget.js';
import { ShardScans, type ScanDone, type ScanPageRequest } from './shard-scans.js';
import {
  readChangesPart,
  readScanPart,
  type ChunkLimits,
  type ExportSource,
} from './slot-export.js';
import { SlotLoad } from './slot-load.js';
import type { SlotPosition } from './slot-position.js';
import type { SlotState } from './migration/slot-state.js';
import { ReadOnlyExecutor } from './executor/read-only-executor.js';
import { OptimisticExecutor, type Job, type JobCall } from './executor/optimistic-executor.js';
import { CommitBatcher } from './executor/commit-batcher.js';
import { WriteBatcher } from './write-batcher.js';

export type { ReadLevel } from './read-gate.js';
export type { ReadDone, ReadResult } from './shard-reads.js';
export type { ReplyBudget } from './reply-budget.js';
export type { ScanPage, ScanPageRequest } from './shard-scans.js';
export type { Job, JobCall } from './executor/optimistic-executor.js';

/** A command's results, and how far its slots have come with it. */
export interface AppliedWrites extends CommandResult {
  /** Asked in the callback: later it may tell of more than the command has seen. */
  readonly getPositions: (key: Uint8Array) => readonly SlotPosition[];
}

type WriteCallback = (error: KvError | undefined, result: AppliedWrites | undefined) => void;

/** The little a shard needs of the call it works for. */
export interface ShardCall {
  readonly deadlineMs: number;
  /** Its caller has gone, or was told that its time is over. */
  readonly ended?: boolean;
  /** Set before the command is proposed: from then on a deadline has an unknown outcome. */
  mayHaveApplied: boolean;
  /** For the values that the whole call brings; undefined: there is one. */
  readonly replyBudget?: ReplyBudget;
}

export interface ShardOptions {
  readonly group: Group<CommandResult>;
  readonly machine: ShardMachine;
  readonly clock: Clock;
  readonly log: Log;
  readonly onFatal: (error: Error) => void;
  /** The slots the shard is to be born with; undefined: this node has not heard of them yet. */
  readonly initialSlots: () => readonly SlotSpan[] | undefined;
  /** The cluster's, as far as this node knows. */
  readonly level: () => number;
  /** From 0 to below 1; for Redis commands that choose by chance. */
  readonly random?: () => number;
}

const sessionSlackMs = 10_000;
/** Writes after which a leader begins the slot journal: a shard that is hardly written needs none. */
const writesBeforeJournal = 64;

export class Shard {
  private readonly group: Group<CommandResult>;
  private readonly machine: ShardMachine;
  private readonly clock: Clock;
  private readonly time: LogTime;
  private readonly gate: ReadGate;
  private readonly load: SlotLoad;
  private readonly writeBatcher: WriteBatcher;
  private readonly reads: ShardReads;
  private readonly scans: ShardScans;
  /** One time slice for all exports, because a chunk is read from many slots. */
  private readonly exportPause: Pause;
  private readonly expiry: ExpirySweep;
  private readonly executor: OptimisticExecutor;
  private readonly readOnlyExecutor: ReadOnlyExecutor;
  private readonly initialSlots: ShardOptions['initialSlots'];
  /** Asked before a code is proposed that came with a later cluster level than the first (level.ts). */
  readonly level: ShardOptions['level'];
  private isBootstrapping = false;
  private writesWithoutJournal = 0;
  /** From when log time has begun: an elected leader is told so a little later. */
  private leading = false;
  private leadershipCount = 0;
  /** The last leadership in which the entries of earlier leaders were known to be applied. */
  private caughtUpLeadership = 0;

  constructor({ group, machine, clock, log, onFatal, initialSlots, ...options }: ShardOptions) {
    const { level, random = Math.random } = options;
    this.initialSlots = initialSlots;
    this.level = level;
    this.group = group;
    this.machine = machine;
    this.clock = clock;
    this.gate = new ReadGate({ group, machine, clock });
    this.load = new SlotLoad(clock);
    this.writeBatcher = new WriteBatcher(group, clock, () => this.time.now(machine.logTimeMs));
    const sources = {
      machine,
      gate: this.gate,
      load: this.load,
      atEndOfTick: clock.atEndOfTick.bind(clock),
      nowMs: () => this.nowMs,
      onFatal,
    };
    this.reads = new ShardReads(sources);
    this.scans = new ShardScans(sources, clock);
    this.exportPause = timeSlice(clock);
    const shardLog: Log = (severity, fields, message) => {
      log(severity, { group: group.id, ...fields }, message);
    };
    this.time = new LogTime(clock, shardLog);
    this.expiry = new ExpirySweep({
      group,
      machine,
      clock,
      log: shardLog,
      onFatal,
      nowMs: () => this.time.now(machine.logTimeMs),
      proposeBootstrap: () => {
        this.proposeBootstrap();
      },
    });
    const commitBatcher = new CommitBatcher(group, () => this.time.now(machine.logTimeMs));
    this.executor = new OptimisticExecutor({
      machine,
      random,
      clock,
      level,
      commit: (run) => commitBatcher.submit(run),
      drainWrites: () => this.drainWrites(),
      now: () => this.time.read(machine.logTimeMs),
    });
    this.readOnlyExecutor = new ReadOnlyExecutor({
      machine,
      random,
      gate: this.gate,
      now: () => (this.leading ? this.time.read(machine.logTimeMs) : undefined),
      commitLogTime: () => this.proposeControl(encodeTime).then(() => undefined),
    });
    machine.onSlotsMoved = () => {
      this.executor.onSlotsMoved();
    };
    machine.onLogTime = (logTimeMs) => {
      this.time.observe(logTimeMs);
    };
    this.time.observe(machine.logTimeMs);
    machine.onLeading = (leadership) => {
      this.onLeading(leadership);
    };
  }

  private onLeading({ leading, readClocks, proposeFirstCommand: open }: Leadership): void {
    const { machine } = this;
    if (leading) {
      this.time.startLeading(machine.logTimeMs, readClocks);
      // Keys that expired without a leader are hidden from the first read on (D22).
      open?.(encodeTime(this.time.now(machine.logTimeMs)));
    }
    this.leading = leading;
    if (leading) this.leadershipCount++;
    else {
      this.time.stop();
      this.writeBatcher.onLeadershipLost();
      this.executor.onLeadershipLost();
    }
    this.expiry.setLeading(leading);
  }

  get id(): GroupId {
    return this.group.id;
  }

  get isLeader(): boolean {
    return this.group.isLeader;
  }

  /** Another number each time that this replica is elected; only meaningful while it leads. */
  get leadership(): number {
    return this.leadershipCount;
  }

  get leaderNode(): NodeId | undefined {
    return this.group.leaderNode;
  }

  get keys(): number {
    return this.machine.keys;
  }

  get slots(): number {
    return this.machine.ownedSlots;
  }

  /**
   * The shard's time now; 0 unless this replica leads. Clients reckon the last moment of their writes
   * from it (rule D21). A follower knows no better: applied log time stops while there are no writes,
   * and would make writes expire at once; its own clock may be ahead, and would make leaders refuse them.
   */
  get nowMs(): number {
    return this.leading ? this.time.now(this.machine.logTimeMs) : 0;
  }

  /** Some record here may be waiting for its expiry. */
  get hasExpiring(): boolean {
    return this.machine.dueTimes.earliestMs < Number.POSITIVE_INFINITY;
  }

  /** What operators see of the shard's time; undefined unless this replica leads. */
  get timeSample(): ShardTimeSample | undefined {
    if (!this.leading) return undefined;
    const { logMs, wallMs } = this.time.read(this.machine.logTimeMs);
    return { shard: this.id, aheadMs: logMs - wallMs, expiryLagMs: this.expiry.lagMs };
  }

  close(): void {
    this.time.stop();
    this.expiry.close();
  }

  // ---- writes

  /**
   * Work that the leader plans and logs; all its keys in one slot. Rejects with KvError, or as the work does. Needs
   * cluster level 4.
   */
  async execute<T>(job: Job<T>, call: JobCall): Promise<T> {
    const { leadershipCount } = this;
    // Who finds no value is woken by later writes alone: all earlier ones must be applied here, those of others, too.
    if (job.blocking !== undefined) await this.readOnlyExecutor.whenReadable();
    if (!this.leading || this.leadershipCount !== leadershipCount)
      throw writeError({ kind: 'notApplied', reason: 'notLeader' });
    if (!this.machine.isInitialized) throw notBootstrappedError();
    const refusal = checkClusterLevel('this command', { has: this.level(), needs: 4 });
    if (refusal !== undefined) throw refusal;
    this.countLoad(job);
    this.maybeEnableJournal(1);
    return this.executor.submit(job, call);
  }

  /** Work that changes nothing, on any replica. Rejects as `perform` does. */
  async executeReadOnly<T>(job: Job<T>): Promise<T> {
    if (!this.machine.isInitialized) throw notBootstrappedError();
    this.countLoad(job);
    return this.readOnlyExecutor.execute(job);
  }

  /** Waits behind an entry of its own, unless no write can be under way. */
  private async drainWrites(): Promise<void> {
    const { leading, leadershipCount } = this;
    if (leading && this.writeBatcher.isIdle && this.caughtUpLeadership === leadershipCount) return;
    this.writeBatcher.flush();
    try {
      await this.proposeControl(encodeTime);
    } catch (error) {
      // Whatever became of this entry, the work that waits for it has had no effect.
      const isUnknown = toKvError(error).outcome === 'unknown';
      throw isUnknown ? writeError({ kind: 'notApplied', reason: 'notLeader' }) : error;
    }
    this.caughtUpLeadership = leadershipCount;
  }

  private countLoad({ keys }: Job<unknown>): void {
    this.load.rotateWindow();
    for (const key of keys) this.load.count(this.machine.findSlot(key));
  }

  /** All of them in one command, each with a result of its own. */
  write(writes: readonly Write[], call: ShardCall, done: WriteCallback): void {
    if (!this.leading) {
      // Elected, but without a time of its own yet: a stamp of the old log time could be years late.
      done(writeError({ kind: 'notApplied', reason: 'notLeader' }), undefined);
      return;
    }
    if (!this.machine.isInitialized) {
      done(notBootstrappedError(), undefined);
      return;
    }
    if (this.executor.hasLockedSlots && this.deferIfLocked(writes, call, done)) return;
    const hasSessions = writes.some(({ session }) => session !== undefined);
    const stamped = hasSessions ? this.stampSessions(writes) : writes;
    if (stamped instanceof KvError) {
      done(stamped, undefined);
      return;
    }
    if (this.writeBatcher.isEmpty) this.load.rotateWindow();
    const rejections = this.findRoutingRejections(writes);
    if (rejections !== undefined) {
      done(undefined, this.toAppliedWrites({ logTimeMs: this.nowMs, results: rejections }));
      return;
    }
    this.maybeEnableJournal(writes.length);
    call.mayHaveApplied = true;
    const { replyBudget: room = { bytesMax: Infinity, bytes: 0 } } = call;
    this.writeBatcher.add(stamped, room, (outcome) => {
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
      getPositions: (key) => this.gate.getPositions(this.machine.findSlot(key), logTimeMs),
    };
  }

  /** Lets writes wait for the planner, if it holds one of their slots. */
  private deferIfLocked(writes: readonly Write[], call: ShardCall, done: WriteCallback): boolean {
    const slots = writes.map((write) => resolveWriteSlot(write, this.machine.live).slot);
    return this.executor.deferIfLocked(slots, () => {
      // Its caller was told that nothing was applied.
      if (call.ended === true) return;
      try {
        this.write(writes, call, done);
      } catch (error) {
        done(toKvError(error), undefined);
      }
    });
  }

  /** Proposes the slot journal once the cluster's level allows it, and again after more writes if that entry is lost. */
  private maybeEnableJournal(writes: number): void {
    if (this.machine.hasJournal || this.level() < 4) return;
    this.writesWithoutJournal += writes;
    if (this.writesWithoutJournal < writesBeforeJournal) return;
    this.writesWithoutJournal = Number.NEGATIVE_INFINITY;
    this.group.propose(encodeJournal(this.nowMs), () => {
      this.writesWithoutJournal = 0;
    });
  }

  /**
   * Not served here, all of them, as far as this replica knows: then they need not go into the log.
   * It cannot be wrong forever: a slot that serves again is seen as soon as that is applied here.
   */
  private findRoutingRejections(writes: readonly Write[]): readonly WriteResult[] | undefined {
    const results: WriteResult[] = [];
    let isServed = false;
    for (const write of writes) {
      const { slot, rejection: refused } = resolveWriteSlot(write, this.machine.live);
      this.load.count(slot);
      if (refused === undefined || refused.refusal === 'tooManySlots') isServed = true;
      else results.push(refused);
    }
    return isServed ? undefined : results;
  }

  /**
   * A step of a migration. Resolves when it is applied; what it changed is seen in the slots' states (a
   * step that came late changed nothing). `differing`: slots that were not handed over. Rejects with
   * KvError, as a write does.
   */
  proposeMigrationStep(proposeMigrationStep: MigrationStep): Promise<CommandResult> {
    return this.proposeControl((logTimeMs) => encodeMigrationStep(proposeMigrationStep, logTimeMs));
  }

  /** A step of a pin; as one of a migration. */
  proposePinStep(proposeMigrationStep: PinStep): Promise<CommandResult> {
    return this.proposeControl((logTimeMs) => encodePinCommand(proposeMigrationStep, logTimeMs));
  }

  private proposeControl(encode: (logTimeMs: number) => Uint8Array): Promise<CommandResult> {
    return new Promise((resolve, reject) => {
      if (!this.leading) {
        reject(writeError({ kind: 'notApplied', reason: 'notLeader' }));
        return;
      }
      if (!this.machine.isInitialized) {
        reject(notBootstrappedError());
        return;
      }
      const logTimeMs = this.time.now(this.machine.logTimeMs);
      this.group.propose(encode(logTimeMs), (outcome) => {
        if (outcome.kind === 'applied') resolve(outcome.result);
        else reject(writeError(outcome));
      });
    });
  }

  // ---- what drives a migration

  slotState(slot: Slot): SlotState {
    return this.machine.slotState(slot);
  }

  /** Slots that are served here, with how often they are asked for, per second. */
  *slotStats(): Generator<{ slot: Slot; state: SlotState; operationsPerSecond: number }> {
    this.load.rotateWindow();
    for (const [slot, state] of this.machine.servedSlots())
      yield { slot, state, operationsPerSecond: this.load.getRate(slot) };
  }

  /** Reads and writes that this replica was asked for since it was opened. */
  get operations(): number {
    return this.load.total;
  }

  get slotsInMigration(): ReadonlySet<Slot> {
    return this.machine.slotsInMigration;
  }

  /** As in slot-export.ts; of the slot as it is applied here. */
  exportScanPart(slot: Slot, cursor: Uint8Array, room: ChunkLimits): Promise<ChunkPart> {
    return readScanPart(this.exportSource(slot), cursor, room);
  }

  exportChangesPart(
    slot: Slot,
    from: { readonly migration: number; readonly after: number },
    room: ChunkLimits,
  ): Promise<ChunkPart | undefined> {
    return readChangesPart(this.exportSource(slot), from, room);
  }

  /** As in pin-records.ts: of the slot that the pin's records are to leave, as it is applied here. */
  readPinTransferPart(
    slot: Slot,
    rule: PinRule,
    cursor: Uint8Array,
    room: ChunkLimits,
  ): Promise<PinTransferPart> {
    return readPinTransferPart(this.exportSource(slot), rule, cursor, room);
  }

  private exportSource(slot: Slot): ExportSource {
    const { engine, prefix } = this.machine;
    const { leading, leadershipCount } = this;
    const pause = async (): Promise<void> => {
      await this.exportPause();
      // A follower's data may be replaced by a snapshot, and a part of it must not pass for the slot.
      if (this.leading !== leading || this.leadershipCount !== leadershipCount)
        throw writeError({ kind: 'notApplied', reason: 'notLeader' });
    };
    return { engine, prefix, slot, pause, instance: this.machine.slotState(slot).instance };
  }

  /** Gives each session without a last moment the latest one, and refuses one that lies too far ahead. */
  private stampSessions(writes: readonly Write[]): readonly Write[] | KvError {
    const logTimeMs = this.nowMs;
    const notAfterMs = logTimeMs + sessionMsMax;
    for (const { session } of writes)
      if (session !== undefined && session.notAfterMs > notAfterMs + sessionSlackMs)
        return sessionDeadlineError(session, logTimeMs);
    return writes.map((write) => {
      const { operation, session } = write;
      return session?.notAfterMs === 0 ? { operation, session: { ...session, notAfterMs } } : write;
    });
  }

  /** Calls back with the index at which every replica takes the hash of its state. */
  proposeHash(done: (error: KvError | undefined, index: LogIndex) => void): void {
    if (!this.leading) {
      done(writeError({ kind: 'notApplied', reason: 'notLeader' }), 0);
      return;
    }
    this.group.propose(encodeHash(this.time.now(this.machine.logTimeMs)), (outcome) => {
      if (outcome.kind === 'applied') done(undefined, outcome.index);
      else done(writeError(outcome), 0);
    });
  }

  // ---- reads

  read(
    keys: readonly Uint8Array[],
    level: ReadLevel,
    { replyBudget: room }: ShardCall,
    done: ReadDone,
  ): void {
    this.reads.read({ keys, level, budget: room, done });
  }

  scan(request: ScanPageRequest, _call: ShardCall, done: ScanDone): void {
    this.scans.scan(request, done);
  }

  /** As in backup-snapshot.ts. */
  openBackupSnapshot(): Promise<BackupSnapshot> {
    const { group, machine, clock } = this;
    return BackupSnapshot.open({ group, machine, clock });
  }

  // ---- birth

  /** Whichever leader comes first says it; the first entry counts (rule D30). */
  private proposeBootstrap(): void {
    const slots = this.initialSlots();
    if (slots === undefined || this.isBootstrapping) return;
    this.isBootstrapping = true;
    this.group.propose(encodeBootstrap(slots, this.time.now(this.machine.logTimeMs)), () => {
      this.isBootstrapping = false;
    });
  }
}
