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
import { servedSlotOf } from './apply/write-slot.js';
import {
  encodeFound,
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
import { carriedPart, type CarriedPart } from './pin-records.js';
import type { PinStep } from './migration/pin-step.js';
import { Moment } from './backup-snapshot.js';
import { ReadGate, type ReadLevel } from './read-gate.js';
import { notFounded, sessionMsMax, tooFarAhead, writeError } from './shard-errors.js';
import type { ShardMachine } from './apply/shard-machine.js';
import { ShardReads, type ReadDone } from './shard-reads.js';
import type { ValueRoom } from './reply-budget.js';
import { ShardScans, type ScanDone, type ScanPageRequest } from './shard-scans.js';
import { changesPart, scanPart, type ChunkRoom, type ExportSource } from './slot-export.js';
import { SlotLoad } from './slot-load.js';
import type { SlotPosition } from './slot-position.js';
import type { SlotState } from './migration/slot-state.js';
import { PlannedReads } from './executor/read-only-executor.js';
import { Planner, type Work, type WorkCall } from './executor/optimistic-executor.js';
import { TurnRuns } from './executor/commit-batcher.js';
import { TurnWrites } from './write-batcher.js';

export type { ReadLevel } from './read-gate.js';
export type { ReadDone, ReadResult } from './shard-reads.js';
export type { ValueRoom } from './reply-budget.js';
export type { ScanPage, ScanPageRequest } from './shard-scans.js';
export type { Work, WorkCall } from './executor/optimistic-executor.js';

/** A command's results, and how far its slots have come with it. */
export interface Written extends CommandResult {
  /** Asked in the callback: later it may tell of more than the command has seen. */
  readonly positionsOf: (key: Uint8Array) => readonly SlotPosition[];
}

type WrittenDone = (error: KvError | undefined, result: Written | undefined) => void;

/** The little a shard needs of the call it works for. */
export interface ShardCall {
  readonly deadlineMs: number;
  /** Its caller has gone, or was told that its time is over. */
  readonly ended?: boolean;
  /** Set before the command is proposed: from then on a deadline has an unknown outcome. */
  mayHaveApplied: boolean;
  /** For the values that the whole call brings; undefined: there is one. */
  readonly room?: ValueRoom;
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
  private readonly turnWrites: TurnWrites;
  private readonly reads: ShardReads;
  private readonly scans: ShardScans;
  /** One time slice for all exports, because a chunk is read from many slots. */
  private readonly exportPause: Pause;
  private readonly expiry: ExpirySweep;
  private readonly planner: Planner;
  private readonly plannedReads: PlannedReads;
  private readonly initialSlots: ShardOptions['initialSlots'];
  /** Asked before a code is proposed that came with a later cluster level than the first (level.ts). */
  readonly level: ShardOptions['level'];
  private founding = false;
  private writesWithoutJournal = 0;
  /** From when log time has begun: an elected leader is told so a little later. */
  private leading = false;
  private leaderships = 0;
  /** The last leadership in which the entries of earlier leaders were known to be applied. */
  private caughtUpIn = 0;

  constructor({ group, machine, clock, log, onFatal, initialSlots, ...options }: ShardOptions) {
    const { level, random = Math.random } = options;
    this.initialSlots = initialSlots;
    this.level = level;
    this.group = group;
    this.machine = machine;
    this.clock = clock;
    this.gate = new ReadGate({ group, machine, clock });
    this.load = new SlotLoad(clock);
    this.turnWrites = new TurnWrites(group, clock, () => this.time.now(machine.logTimeMs));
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
    const logOfShard: Log = (severity, fields, message) => {
      log(severity, { group: group.id, ...fields }, message);
    };
    this.time = new LogTime(clock, logOfShard);
    this.expiry = new ExpirySweep({
      group,
      machine,
      clock,
      log: logOfShard,
      onFatal,
      nowMs: () => this.time.now(machine.logTimeMs),
      found: () => {
        this.found();
      },
    });
    const runs = new TurnRuns(group, () => this.time.now(machine.logTimeMs));
    this.planner = new Planner({
      ...{ machine, random, clock, level },
      log: (run) => runs.log(run),
      whenWritesEnded: () => this.whenWritesEnded(),
      now: () => this.time.read(machine.logTimeMs),
    });
    this.plannedReads = new PlannedReads({
      ...{ machine, random, gate: this.gate },
      now: () => (this.leading ? this.time.read(machine.logTimeMs) : undefined),
      logTime: () => this.control(encodeTime).then(() => undefined),
    });
    machine.onMoves = () => {
      this.planner.letGoOfGone();
    };
    machine.onLogTime = (logTimeMs) => {
      this.time.observe(logTimeMs);
    };
    this.time.observe(machine.logTimeMs);
    machine.onLeading = (leadership) => {
      this.onLeading(leadership);
    };
  }

  private onLeading({ leading, readClocks, open }: Leadership): void {
    const { machine } = this;
    if (leading) {
      this.time.lead(machine.logTimeMs, readClocks);
      // Keys that expired without a leader are hidden from the first read on (D22).
      open?.(encodeTime(this.time.now(machine.logTimeMs)));
    }
    this.leading = leading;
    if (leading) this.leaderships++;
    else {
      this.time.stop();
      this.turnWrites.letGo();
      this.planner.letGo();
    }
    this.expiry.lead(leading);
  }

  get id(): GroupId {
    return this.group.id;
  }

  get isLeader(): boolean {
    return this.group.isLeader;
  }

  /** Another number each time that this replica is elected; only meaningful while it leads. */
  get leadership(): number {
    return this.leaderships;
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
    return this.machine.due.earliestMs < Number.POSITIVE_INFINITY;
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
  async perform<T>(work: Work<T>, call: WorkCall): Promise<T> {
    const { leaderships } = this;
    // Who finds no value is woken by later writes alone: all earlier ones must be applied here, those of others, too.
    if (work.patience !== undefined) await this.plannedReads.whenReadable();
    if (!this.leading || this.leaderships !== leaderships)
      throw writeError({ kind: 'notApplied', reason: 'notLeader' });
    if (!this.machine.isInitialized) throw notFounded();
    const refusal = checkClusterLevel('this command', { has: this.level(), needs: 4 });
    if (refusal !== undefined) throw refusal;
    this.count(work);
    this.considerJournal(1);
    return this.planner.perform(work, call);
  }

  /** Work that changes nothing, on any replica. Rejects as `perform` does. */
  async look<T>(work: Work<T>): Promise<T> {
    if (!this.machine.isInitialized) throw notFounded();
    this.count(work);
    return this.plannedReads.perform(work);
  }

  /** Waits behind an entry of its own, unless no write can be under way. */
  private async whenWritesEnded(): Promise<void> {
    const { leading, leaderships } = this;
    if (leading && this.turnWrites.isIdle && this.caughtUpIn === leaderships) return;
    this.turnWrites.flush();
    try {
      await this.control(encodeTime);
    } catch (error) {
      // Whatever became of this entry, the work that waits for it has had no effect.
      const isUnknown = toKvError(error).outcome === 'unknown';
      throw isUnknown ? writeError({ kind: 'notApplied', reason: 'notLeader' }) : error;
    }
    this.caughtUpIn = leaderships;
  }

  private count({ keys }: Work<unknown>): void {
    this.load.turn();
    for (const key of keys) this.load.count(this.machine.slotOf(key));
  }

  /** All of them in one command, each with a result of its own. */
  write(writes: readonly Write[], call: ShardCall, done: WrittenDone): void {
    if (!this.leading) {
      // Elected, but without a time of its own yet: a stamp of the old log time could be years late.
      done(writeError({ kind: 'notApplied', reason: 'notLeader' }), undefined);
      return;
    }
    if (!this.machine.isInitialized) {
      done(notFounded(), undefined);
      return;
    }
    if (this.planner.isHolding && this.defer(writes, call, done)) return;
    const hasSessions = writes.some(({ session }) => session !== undefined);
    const stamped = hasSessions ? this.stampSessions(writes) : writes;
    if (stamped instanceof KvError) {
      done(stamped, undefined);
      return;
    }
    if (this.turnWrites.isEmpty) this.load.turn();
    const refusals = this.refusalsOf(writes);
    if (refusals !== undefined) {
      done(undefined, this.written({ logTimeMs: this.nowMs, results: refusals }));
      return;
    }
    this.considerJournal(writes.length);
    call.mayHaveApplied = true;
    const { room = { bytesMax: Infinity, bytes: 0 } } = call;
    this.turnWrites.add(stamped, room, (outcome) => {
      if (outcome.kind === 'applied') {
        done(undefined, this.written(outcome));
        return;
      }
      if (outcome.kind === 'notApplied') call.mayHaveApplied = false;
      done(writeError(outcome), undefined);
    });
  }

  private written({ logTimeMs, results }: CommandResult): Written {
    return {
      logTimeMs,
      results,
      positionsOf: (key) => this.gate.positionsOf(this.machine.slotOf(key), logTimeMs),
    };
  }

  /** Lets writes wait for the planner, if it holds one of their slots. */
  private defer(writes: readonly Write[], call: ShardCall, done: WrittenDone): boolean {
    const slots = writes.map((write) => servedSlotOf(write, this.machine.live).slot);
    return this.planner.defer(slots, () => {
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
  private considerJournal(writes: number): void {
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
  private refusalsOf(writes: readonly Write[]): readonly WriteResult[] | undefined {
    const results: WriteResult[] = [];
    let isServed = false;
    for (const write of writes) {
      const { slot, refused } = servedSlotOf(write, this.machine.live);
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
  step(step: MigrationStep): Promise<CommandResult> {
    return this.control((logTimeMs) => encodeMigrationStep(step, logTimeMs));
  }

  /** A step of a pin; as one of a migration. */
  pinStep(step: PinStep): Promise<CommandResult> {
    return this.control((logTimeMs) => encodePinCommand(step, logTimeMs));
  }

  private control(encoded: (logTimeMs: number) => Uint8Array): Promise<CommandResult> {
    return new Promise((resolve, reject) => {
      if (!this.leading) {
        reject(writeError({ kind: 'notApplied', reason: 'notLeader' }));
        return;
      }
      if (!this.machine.isInitialized) {
        reject(notFounded());
        return;
      }
      const logTimeMs = this.time.now(this.machine.logTimeMs);
      this.group.propose(encoded(logTimeMs), (outcome) => {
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
  *slotFigures(): Generator<{ slot: Slot; state: SlotState; operationsPerSecond: number }> {
    this.load.turn();
    for (const [slot, state] of this.machine.servedSlots())
      yield { slot, state, operationsPerSecond: this.load.rateOf(slot) };
  }

  /** Reads and writes that this replica was asked for since it was opened. */
  get operations(): number {
    return this.load.total;
  }

  get slotsInMigration(): ReadonlySet<Slot> {
    return this.machine.slotsInMigration;
  }

  /** As in slot-export.ts; of the slot as it is applied here. */
  scanPart(slot: Slot, cursor: Uint8Array, room: ChunkRoom): Promise<ChunkPart> {
    return scanPart(this.exportSource(slot), cursor, room);
  }

  changesPart(
    slot: Slot,
    from: { readonly migration: number; readonly after: number },
    room: ChunkRoom,
  ): Promise<ChunkPart | undefined> {
    return changesPart(this.exportSource(slot), from, room);
  }

  /** As in pin-records.ts: of the slot that the pin's records are to leave, as it is applied here. */
  carriedPart(
    slot: Slot,
    rule: PinRule,
    cursor: Uint8Array,
    room: ChunkRoom,
  ): Promise<CarriedPart> {
    return carriedPart(this.exportSource(slot), rule, cursor, room);
  }

  private exportSource(slot: Slot): ExportSource {
    const { engine, prefix } = this.machine;
    const { leading, leaderships } = this;
    const pause = async (): Promise<void> => {
      await this.exportPause();
      // A follower's data may be replaced by a snapshot, and a part of it must not pass for the slot.
      if (this.leading !== leading || this.leaderships !== leaderships)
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
        return tooFarAhead(session, logTimeMs);
    return writes.map((write) => {
      const { operation, session } = write;
      return session?.notAfterMs === 0 ? { operation, session: { ...session, notAfterMs } } : write;
    });
  }

  /** Calls back with the index at which every replica takes the hash of its state. */
  takeHash(done: (error: KvError | undefined, index: LogIndex) => void): void {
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

  read(keys: readonly Uint8Array[], level: ReadLevel, { room }: ShardCall, done: ReadDone): void {
    this.reads.read({ keys, level, room, done });
  }

  scan(request: ScanPageRequest, _call: ShardCall, done: ScanDone): void {
    this.scans.scan(request, done);
  }

  /** As in backup-snapshot.ts. */
  openMoment(): Promise<Moment> {
    const { group, machine, clock } = this;
    return Moment.open({ group, machine, clock });
  }

  // ---- birth

  /** Whichever leader comes first says it; the first entry counts (rule D30). */
  private found(): void {
    const slots = this.initialSlots();
    if (slots === undefined || this.founding) return;
    this.founding = true;
    this.group.propose(encodeFound(slots, this.time.now(this.machine.logTimeMs)), () => {
      this.founding = false;
    });
  }
}
