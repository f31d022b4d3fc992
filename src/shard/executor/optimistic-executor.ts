/**
 * Work on the values of one slot that the leader plans: it is done on the state as it is applied here, and its effects
 * go into the log, with the revisions of all keys that it has read. If one of them has changed by then, the work is
 * planned anew. So it is atomic, and the log needs no code of its own for each kind of work.
 *
 * The work that waits for a slot is planned together, one after the other on the same values, and logged as one run.
 */
import type { KvError } from '../../errors.js';
import type { Clock } from '../../observe/clock.js';
import { noKey, type Slot } from '../../slots/slot.js';
import { keysPerTurn } from '../apply/incremental-apply.js';
import { servedSlotOfKeys } from '../apply/write-slot.js';
import type { RunResult } from '../apply/command.js';
import type { Run } from '../apply/optimistic-commit.js';
import type { ShardMachine } from '../apply/shard-machine.js';
import { NamedValues } from './key-snapshot.js';
import { acrossSlots, notServed, writeError } from '../shard-errors.js';
import type { ShardTime } from '../time-scale.js';
import type { RunOutcome } from './commit-batcher.js';
import type { Keyspace } from '../values/keyspace.js';
import { typeOf } from '../values/value.js';
import { waitEnded, WaitingJobs, type Patience } from './blocked-jobs.js';

export interface Work<T> {
  /** All keys that it may read or change, in one slot. */
  readonly keys: readonly Uint8Array[];
  /** May be called several times over: what counts is the last one. If it rejects, nothing of it counts. */
  readonly act: (keyspace: Keyspace) => Promise<T>;
  /** Undefined: it does not wait for a value. */
  readonly patience?: Patience<T> | undefined;
  /**
   * It relies on a key staying absent. `apply` cannot check that, because all absences have revision 0, so no other write
   * to the slot may come between its plan and its run (rule D67).
   */
  readonly isExclusive?: boolean;
}

/** The little that is needed of the call behind the work. */
export interface WorkCall {
  readonly ended?: boolean;
  mayHaveApplied: boolean;
}

interface Job extends Work<unknown> {
  readonly beganMs: number;
  /** How often the leader or the shard's slots had changed before it began. */
  readonly era: number;
  readonly call: WorkCall;
  readonly resolve: (result: unknown) => void;
  readonly reject: (error: Error) => void;
}

/** One plan on the values of a slot. */
interface Round {
  readonly keyspace: Keyspace;
  readonly results: Map<Job, unknown>;
  /** Has found no value, and waits from now on: for nothing, should this plan not be carried out. */
  readonly asleep: Set<Job>;
  /** Waits for a value that is there, but its keys were not read for this plan. */
  readonly missed: Set<Job>;
  /** Has waited before the plan, and gets this if its time ends without a value. */
  readonly woken: Map<Job, unknown>;
  /** These were rejected without an effect, and are not planned again. */
  readonly refused: Set<Job>;
  /** The plan has become large without them. */
  later: readonly Job[];
}

function newRound(keyspace: Keyspace): Round {
  return {
    ...{ keyspace, results: new Map(), asleep: new Set(), missed: new Set() },
    ...{ woken: new Map(), refused: new Set(), later: [] },
  };
}

interface Planned extends Round {
  /** Throws KvError when the work changes too much at once. */
  readonly runOf: () => Run;
  /** Closes what the work has read. */
  readonly close: () => void;
  /** True if exclusive work may have been overtaken, under another leader or in another slot. */
  readonly isOutdated: () => boolean;
}

export interface PlannerOptions {
  readonly clock: Clock;
  readonly machine: ShardMachine;
  readonly log: (run: Run) => Promise<RunOutcome>;
  readonly now: () => ShardTime;
  readonly random: () => number;
  /** Returns the cluster level. */
  readonly level: () => number;
  /** Resolves when all writes that any leader has accepted so far are applied or lost. Rejects with KvError. */
  readonly whenWritesEnded: () => Promise<void>;
}

/** Planned together: more would hold up the event loop. */
const jobsMax = 256;
const keysMax = 10_000;
/** Changes to elements of collections that are planned together, but for those of one piece of work. */
const changesMax = 10_000;
/** After so many runs that came too late, other writes to the slot wait for one round. */
const patience = 3;

export class Planner {
  private readonly options: PlannerOptions;
  /** Work that waits for its turn. A slot is here while a round of it is under way. */
  private readonly queues = new Map<Slot, Job[]>();
  /** Other writes, of slots whose planned work is exclusive or would starve. */
  private readonly held = new Map<Slot, (() => void)[]>();
  private readonly waiting: WaitingJobs<Job>;
  /** Rises when the leader or the shard's slots change. */
  private era = 0;

  constructor(options: PlannerOptions) {
    this.options = options;
    this.waiting = new WaitingJobs(options.clock);
  }

  /** Rejects with KvError, or as `act` does. */
  perform<T>(work: Work<T>, call: WorkCall): Promise<T> {
    return new Promise<unknown>((resolve, reject) => {
      const beganMs = this.options.clock.monotonicMs();
      this.enqueue({ call, beganMs, era: this.era, resolve, reject, ...work });
    }) as Promise<T>;
  }

  private enqueue(job: Job): void {
    const slot = this.slotOf(job);
    const queue = this.queues.get(slot);
    if (queue !== undefined) queue.push(job);
    else {
      this.queues.set(slot, [job]);
      void this.rounds(slot);
    }
  }

  /** Ends the work that waits for values: another node leads now. */
  letGo(): void {
    this.era++;
    this.waiting.letGo(notLeading);
  }

  /** Slots have come or gone, or keys were pinned: ends the work that waits for a value which comes elsewhere now. */
  letGoOfGone(): void {
    this.era++;
    this.waiting.letGo(({ keys }) => {
      const refusal = refusalOfKeys(this.options.machine, keys);
      // Nothing is written while a slot is handed over, and perhaps it stays.
      return refusal?.code === 'KV_MOVING' ? undefined : refusal;
    });
  }

  /** Slots whose planned work starves, because other writes come first each time: those have to wait. */
  get isHolding(): boolean {
    return this.held.size > 0;
  }

  /** Calls `run` behind the round of a slot that is held. Returns whether there is one. */
  defer(slots: Iterable<Slot>, run: () => void): boolean {
    for (const slot of slots) {
      const waiting = this.held.get(slot);
      if (waiting === undefined) continue;
      waiting.push(run);
      return true;
    }
    return false;
  }

  private hold(slot: Slot): void {
    if (!this.held.has(slot)) this.held.set(slot, []);
  }

  private slotOf({ keys: [key = noKey] }: Job): Slot {
    return this.options.machine.slotOf(key);
  }

  private async rounds(slot: Slot): Promise<void> {
    // What comes in the same turn belongs to the first round.
    await Promise.resolve();
    const queue = this.queues.get(slot) ?? [];
    while (queue.length > 0) {
      let left = nextOf(queue);
      for (let tries = 1; left.length > 0; tries++) {
        if (tries > patience) this.hold(slot);
        left = await this.attempt(slot, left);
      }
      const others = this.held.get(slot) ?? [];
      this.held.delete(slot);
      for (const run of others) run();
    }
    this.queues.delete(slot);
  }

  /** Returns what is to be planned anew. */
  private async attempt(slot: Slot, jobs: readonly Job[]): Promise<readonly Job[]> {
    const served = jobs.filter((job) => this.isServed(job));
    const here = served.filter((job) => this.slotOf(job) === slot);
    // Their keys were pinned, or unpinned, while they waited: each slot has one plan at a time.
    for (const job of served) if (!here.includes(job)) this.enqueue(job);
    if (here.length === 0) return [];
    let planned: Planned | undefined;
    try {
      planned = await this.plan(slot, here);
    } catch (error) {
      // The values of each of them may be small enough.
      if (here.length > 1) return this.inHalves(slot, here);
      for (const { reject } of here) reject(asError(error));
    }
    if (planned === undefined) return [];
    const { asleep, missed, later } = planned;
    const left = await this.carryOut(slot, planned);
    if (left !== 'done') return [...left, ...this.wake(asleep), ...later];
    this.waiting.start(asleep);
    this.queues.get(slot)?.unshift(...this.wake(missed), ...later);
    return [];
  }

  /** Those of them that wait for a value; they do not any more. */
  private wake(jobs: Iterable<Job>): readonly Job[] {
    return [...jobs].filter((job) => this.waiting.delete(job));
  }

  /** Returns what is to be planned anew if the run has not been applied. */
  private async carryOut(
    slot: Slot,
    { runOf, results, close, isOutdated }: Planned,
  ): Promise<readonly Job[] | 'done'> {
    const left = [...results.keys()].filter(({ call }) => call.ended !== true);
    // Who was told meanwhile that nothing was applied must be right (D04).
    if (left.length < results.size) {
      close();
      return left;
    }
    if (isOutdated()) {
      close();
      return this.settle(results, 'changed');
    }
    for (const { call } of results.keys()) call.mayHaveApplied = true;
    let outcome: RunOutcome;
    try {
      const run = runOf();
      close();
      outcome = await this.options.log(run);
    } catch (error) {
      close();
      for (const { call } of results.keys()) call.mayHaveApplied = false;
      if (results.size > 1) return this.inHalves(slot, results.keys());
      for (const { reject } of results.keys()) reject(asError(error));
      return [];
    }
    if (outcome.kind === 'applied') return this.settle(results, outcome.result);
    if (outcome.kind === 'notApplied') {
      for (const { call } of results.keys()) call.mayHaveApplied = false;
      // Each of them may be small enough alone.
      if (outcome.reason === 'tooLarge' && results.size > 1)
        return this.inHalves(slot, results.keys());
    }
    for (const { reject } of results.keys()) reject(writeError(outcome));
    return [];
  }

  private settle(results: Planned['results'], result: RunResult): readonly Job[] | 'done' {
    if (result === 'applied') {
      for (const [{ resolve }, value] of results) resolve(value);
      return 'done';
    }
    for (const { call } of results.keys()) call.mayHaveApplied = false;
    // Where the slot is not served any more, the next attempt says so to each.
    return [...results.keys()];
  }

  /** Less at once may do. */
  private async inHalves(slot: Slot, jobs: Iterable<Job>): Promise<readonly Job[]> {
    const all = [...jobs];
    const middle = Math.ceil(all.length / 2);
    const first = await this.attempt(slot, all.slice(0, middle));
    return [...first, ...(await this.attempt(slot, all.slice(middle)))];
  }

  /** Refuses work whose keys are not here, or not in one slot. */
  private isServed({ keys, call, reject }: Job): boolean {
    // Its caller has gone.
    if (call.ended === true) return false;
    const error = refusalOfKeys(this.options.machine, keys);
    if (error !== undefined) reject(error);
    return error === undefined;
  }

  /** Undefined: there is nothing to log. */
  private async plan(slot: Slot, jobs: readonly Job[]): Promise<Planned | undefined> {
    const { machine, now, random } = this.options;
    const isExclusive = jobs.some((job) => job.isExclusive === true);
    if (isExclusive) {
      this.hold(slot);
      await this.options.whenWritesEnded();
    }
    const { era } = this;
    const named = jobs.flatMap((job) => job.keys);
    await pause(machine, named);
    const waiting = firstOf(this.waiting.behind(named)).filter((job) => this.isIn(slot, job));
    const read = (keys: readonly Uint8Array[]): Promise<NamedValues> =>
      NamedValues.read(machine, { slot, keys, now: now() });
    // Who waits may have named more than can be read: that must not stop the work itself.
    const values = await read([...named, ...waiting.flatMap((job) => job.keys)]).catch(
      (error: unknown) => {
        if (waiting.length === 0) throw error;
        return read(named);
      },
    );
    let round: Round | undefined;
    try {
      await pause(machine, named);
      round = await this.actWithoutFailed(slot, jobs, () => values.keyspace(random));
      await pause(machine, named);
    } finally {
      if (round === undefined) values.close();
    }
    if (round === undefined) return undefined;
    const { keyspace } = round;
    return {
      ...round,
      isOutdated: () =>
        isExclusive && (this.era !== era || !jobs.every((job) => this.isIn(slot, job))),
      runOf: () => values.runOf(keyspace, this.options.level()),
      close: () => {
        values.close();
      },
    };
  }

  /** Undefined: no work has a result. */
  private async actWithoutFailed(
    slot: Slot,
    jobs: readonly Job[],
    fresh: () => Keyspace,
  ): Promise<Round | undefined> {
    for (let left = jobs; left.length > 0;) {
      const round = newRound(fresh());
      const { results, asleep, woken, refused } = round;
      const failed = await this.actAll(slot, left, round);
      if (failed === undefined) {
        if (results.size > 0) return round;
        this.waiting.start(asleep);
        return undefined;
      }
      // It may have changed something before it failed: the others are done without it.
      const awake = new Set(this.wake(asleep));
      left = left.filter(
        (job) => job !== failed && !refused.has(job) && (!asleep.has(job) || awake.has(job)),
      );
      for (const [job, result] of woken) {
        if (job === failed || refused.has(job) || (asleep.has(job) && !awake.has(job))) continue;
        job.call.mayHaveApplied = false;
        this.waiting.add(job, result);
        this.waiting.start([job]);
      }
    }
    return undefined;
  }

  /** Returns the first work that failed; what comes behind it was not done then. */
  private async actAll(slot: Slot, jobs: readonly Job[], round: Round): Promise<Job | undefined> {
    let changes = 0;
    for (const [at, job] of jobs.entries()) {
      const before = round.keyspace.changesOf(job.keys);
      if (!(await this.act(job, round))) return job;
      changes += Math.max(0, round.keyspace.changesOf(job.keys) - before);
      const ready = round.results.has(job) ? [...job.keys] : [];
      // Who has waited for a value gets it before any work that comes later.
      for (const key of ready)
        for (const next of this.waiting.on(key)) {
          const value = round.keyspace.get(key);
          if (value === undefined) break;
          const isReady = typeOf(value) === next.patience?.type && next.call.ended !== true;
          if (!isReady || !this.isIn(slot, next)) continue;
          if (!round.keyspace.hasAll(next.keys)) {
            round.missed.add(next);
            continue;
          }
          if (!(await this.act(next, round))) return next;
          if (round.results.has(next)) ready.push(...next.keys);
        }
      if (round.results.size > 0 && (changes >= changesMax || round.keyspace.isFull)) {
        round.later = jobs.slice(at + 1);
        break;
      }
    }
    return undefined;
  }

  /** Returns false when the work failed. It has a result then, or waits for a value. */
  private async act(
    job: Job,
    { keyspace, results, asleep, woken, refused }: Round,
  ): Promise<boolean> {
    // Its time cannot end while it may get a value.
    const waited = this.waiting.take(job);
    if (job.patience?.signal?.aborted === true) {
      refused.add(job);
      job.reject(waitEnded());
      return true;
    }
    if (waited !== undefined && !asleep.has(job)) woken.set(job, waited.result);
    try {
      keyspace.begin();
      const result = await job.act(keyspace);
      const isWaiting = job.patience?.isEmpty(result) === true;
      // Its client must not leave without a value that it has been given.
      if (job.patience !== undefined) job.call.mayHaveApplied = !isWaiting;
      if (!isWaiting) results.set(job, result);
      else if (job.era === this.era) {
        this.waiting.add(job, result);
        asleep.add(job);
      } else {
        // Perhaps the value comes elsewhere, or has come since it looked: it begins anew.
        refused.add(job);
        job.reject(notLeading());
      }
      return true;
    } catch (error) {
      job.reject(asError(error));
      return false;
    }
  }

  private isIn(slot: Slot, { keys }: Job): boolean {
    return keys.every((key) => this.options.machine.slotOf(key) === slot);
  }
}

/** Others get their turn between the steps of work on many keys. */
export function pause(
  machine: Pick<ShardMachine, 'atEndOfTick'>,
  { length }: readonly Uint8Array[],
): Promise<void> | undefined {
  if (length <= keysPerTurn) return undefined;
  return new Promise((resolve) => {
    machine.atEndOfTick(resolve);
  });
}

/** Why keys are not read or written here now; undefined: they are. */
export function refusalOfKeys(
  machine: ShardMachine,
  keys: readonly Uint8Array[],
): KvError | undefined {
  const { slot, refused } = servedSlotOfKeys(keys, machine);
  if (refused === undefined) return undefined;
  return refused.refusal === 'tooManySlots'
    ? acrossSlots()
    : notServed(machine.slotState(slot), slot);
}

function notLeading(): KvError {
  return writeError({ kind: 'notApplied', reason: 'notLeader' });
}

function asError(thrown: unknown): Error {
  return thrown instanceof Error ? thrown : new Error(String(thrown));
}

/** Takes what is planned together out of the queue: one piece of work at least. */
function nextOf(queue: Job[]): readonly Job[] {
  return queue.splice(0, firstOf(queue).length);
}

/** One at least, and no more than may be planned together. */
function firstOf(jobs: readonly Job[]): readonly Job[] {
  let [count, keys] = [0, 0];
  for (const job of jobs) {
    keys += job.keys.length;
    if (count > 0 && (count === jobsMax || keys > keysMax)) break;
    count++;
  }
  return jobs.slice(0, count);
}
