/**
 * One attempt to commit a batch of jobs with two-phase commit:
 *
 * 1. Reserve the slots of the declared keys, and read the keys. Nothing is logged.
 * 2. Execute the jobs. The result is one part for each slot.
 * 3. Prepare: every other shard validates its parts, logs them and locks their slots.
 * 4. Commit: this shard validates and applies its own parts, and stores a decision record.
 *
 * decisions.ts then finishes the round at the participants, and forgets it. A round that writes
 * nothing replaces steps 3 and 4 with a check of its reads (T8).
 *
 * Invariant: `commit` is proposed only after every participant has prepared. From then on, only the
 * log decides (T3).
 */
import type { GroupId } from '../../../../raft/index.js';
import type { KvError } from '../../../errors.js';
import type { ProposeOutcome } from '../../../group/group.js';
import type { Clock } from '../../../observe/clock.js';
import { noKey } from '../../../slots/slot.js';
import type { ShardMachine } from '../../apply/shard-machine.js';
import {
  listMutations,
  type Commit,
  type Decision,
  type Part,
  type RoundId,
} from '../../apply/transactions/part.js';
import { asError } from '../../executor/optimistic-executor.js';
import { checkWriteSetSize } from '../../executor/write-set.js';
import { writeError } from '../../base/shard-errors.js';
import type { ShardTime } from '../../base/time-scale.js';
import type { Claim, RoundVote, TransactionLink } from '../calls.js';
import {
  isAbandonedWait,
  type Execution,
  type RoundExecutor,
  type RoundJob,
  type RoundPosition,
} from '../job.js';
import {
  classifyRefusal,
  RoundCalls,
  roundTickMs,
  type Blockage,
  type Setback,
} from './round-calls.js';
import { CoordinatorReader } from './coordinator-reader.js';

export interface RoundOptions {
  readonly machine: Pick<ShardMachine, 'logTimeMs'>;
  readonly clock: Clock;
  readonly link: Pick<TransactionLink, 'locate' | 'leaderOf'>;
  readonly now: () => ShardTime;
  /**
   * Proposes the commit, unless the round has lost a reservation here. That is also how a backup
   * aborts a round (T9). Rejects only if the commit cannot be encoded.
   */
  readonly commit: (commit: Commit) => Promise<ProposeOutcome<RoundVote>>;
}

export interface Batch {
  readonly claim: Claim;
  readonly jobs: readonly RoundJob[];
  readonly executor: RoundExecutor<RoundJob>;
  /** True if the round waits for each call's own timeout, instead of giving up early on a slow shard. */
  readonly isPatient: boolean;
  readonly findBlockage: (keys: readonly Uint8Array[]) => Blockage | undefined;
}

type FinishedJobs = Execution<RoundJob>['finished'];

export type RoundOutcome =
  | {
      readonly kind: 'validated';
      readonly finished: FinishedJobs;
      readonly position: RoundPosition | undefined;
    }
  /** Leadership was lost after `commit` was proposed. The next leader knows the decision. */
  | { readonly kind: 'unknown'; readonly finished: FinishedJobs; readonly error: KvError }
  | Setback;

/** Reservations are renewed at every third tick, because they expire after 1 s. */
const ticksPerRenewal = 3;

export class Round {
  readonly id: RoundId;
  readonly reader: CoordinatorReader;
  readonly batch: Batch;
  private readonly options: RoundOptions;
  private readonly calls: RoundCalls;
  private isProposed = false;
  private ticks = 0;

  constructor(options: RoundOptions, batch: Batch) {
    const { clock, link, now } = options;
    this.id = batch.claim.round;
    this.options = options;
    this.batch = batch;
    this.calls = new RoundCalls((shard) => {
      // A read that no job awaits may fail after the commit is proposed, and must not abort it (T3).
      if (!this.isProposed) this.release(shard, 'aborted');
    });
    this.reader = new CoordinatorReader({
      clock,
      now,
      calls: this.calls,
      claim: batch.claim,
      findBlockage: batch.findBlockage,
      locate: (key) => link.locate(key),
      reach: (shard) => link.leaderOf(shard),
    });
  }

  /** Runs the round. It never rejects, and leaves it to the caller to answer the jobs. */
  async run(): Promise<RoundOutcome> {
    const { jobs } = this.batch;
    // From here on a timeout has an unknown outcome, so the round need not abort for it (D240).
    for (const { call, isReadOnly, isBlocking = false } of jobs)
      if (!isReadOnly && !isBlocking) call.mayHaveApplied = true;
    const outcome = await this.attempt();
    const mayHaveCommitted =
      this.isProposed && (outcome.kind === 'validated' || outcome.kind === 'unknown');
    for (const job of jobs)
      if (!mayHaveCommitted || !outcome.finished.has(job)) job.call.mayHaveApplied = false;
    return outcome;
  }

  private async attempt(): Promise<RoundOutcome> {
    const { jobs, executor } = this.batch;
    const stopTicks = this.options.clock.every(roundTickMs, () => {
      this.tick();
    });
    try {
      await this.reader.loadDeclared(jobs);
      const { parts, finished } = await executor.execute(jobs, this.reader);
      this.calls.throwIfInterrupted();
      if (finished.size === 0) throw new Error('the executor has finished no job');
      if (parts.every(({ changes }) => changes.length === 0))
        return await this.check(parts, finished);
      return await this.commit(await this.prepare(parts), finished);
    } catch (thrown) {
      return this.calls.interrupt({ kind: 'failed', error: asError(thrown) });
    } finally {
      stopTicks();
    }
  }

  /** Aborts the round, unless its commit is proposed. */
  abort(error: KvError): void {
    this.calls.interrupt({ kind: 'failed', error });
  }

  private async check(parts: readonly Part[], finished: FinishedJobs): Promise<RoundOutcome> {
    const partsByShard = this.reader.groupByShard(parts);
    await this.reader.check(partsByShard, this.id);
    this.releaseExcept([...partsByShard.keys()], 'committed');
    return { kind: 'validated', finished, position: undefined };
  }

  /** Prepares the parts of other shards, and returns the commit of this shard's parts. */
  private async prepare(allParts: readonly Part[]): Promise<Commit> {
    const { calls, id: round } = this;
    const { link } = this.options;
    checkWriteSetSize(listMutations(allParts), 0);
    const partsByShard = this.reader.groupByShard(allParts);
    const ownParts = partsByShard.get(round.shard) ?? [this.buildAnchorPart()];
    partsByShard.delete(round.shard);
    const prepares = [...partsByShard].map(async ([shard, parts]) => {
      const send = (): Promise<RoundVote> => link.leaderOf(shard).prepare({ round, parts });
      const vote = await calls.ask({ shard, send });
      if (vote !== 'valid') calls.fail(classifyRefusal(vote));
    });
    await Promise.all(prepares);
    return { round, parts: ownParts, participants: [...partsByShard.keys()] };
  }

  /**
   * Builds a part that only requires this shard to serve the first key's slot. Without one, a shard
   * could store a decision record after it was found empty and ready for removal (T6).
   */
  private buildAnchorPart(): Part {
    const loaded = this.reader.find(this.batch.jobs[0]?.keys[0] ?? noKey);
    if (loaded === undefined) throw new Error('the round has not read its first key');
    return { slot: loaded.slot.slot, change: loaded.slot.change, readSet: [], changes: [] };
  }

  private async commit(commit: Commit, finished: FinishedJobs): Promise<RoundOutcome> {
    const writers = [...finished.keys()].filter(({ isReadOnly }) => !isReadOnly);
    this.calls.throwIfInterrupted();
    // An element that is popped for a client that has stopped waiting would be lost (D66).
    if (writers.some(isAbandonedWait)) this.calls.fail({ kind: 'conflict' });
    for (const { call } of writers) call.mayHaveApplied = true;
    this.isProposed = true;
    const abort = (setback: Setback): Setback => {
      this.releaseExcept([], 'aborted');
      return setback;
    };
    const outcome = await this.options.commit(commit).catch(asError);
    if (outcome instanceof Error) return abort({ kind: 'failed', error: outcome });
    // The entry may still be committed, so the participants must keep their locks (T3).
    if (outcome.kind === 'unknown')
      return { kind: 'unknown', finished, error: writeError(outcome) };
    if (outcome.kind === 'notApplied') return abort({ kind: 'failed', error: writeError(outcome) });
    if (outcome.result !== 'valid') return abort(classifyRefusal(outcome.result));
    this.releaseExcept([this.id.shard, ...commit.participants], 'committed');
    const position = { index: outcome.index, logTimeMs: this.options.machine.logTimeMs };
    return { kind: 'validated', finished, position };
  }

  /** Sends `finish` to the shards that the round has called, except those in `informed`. */
  private releaseExcept(informed: readonly GroupId[], decision: Decision): void {
    for (const shard of this.calls.shards)
      if (!informed.includes(shard)) this.release(shard, decision);
  }

  /**
   * Sends one `finish`. If it is lost, the reservations expire, and a participant that holds a lock
   * asks for the decision (T4).
   */
  private release(shard: GroupId, decision: Decision): void {
    const finished = this.options.link.leaderOf(shard).finish({ round: this.id, decision });
    finished.catch(() => undefined);
  }

  /** Times out unanswered calls, and renews the reservations of a long round. */
  private tick(): void {
    const { claim, isPatient } = this.batch;
    if (!isPatient) this.calls.tick();
    const isReserving = !this.isProposed && this.calls.setback === undefined;
    if (++this.ticks % ticksPerRenewal !== 0 || !isReserving) return;
    for (const shard of this.calls.shards) {
      // If a renewal is lost, the shard refuses the prepare.
      const renewal = this.options.link.leaderOf(shard).reserve({ claim, keys: [] });
      renewal.catch(() => undefined);
    }
  }
}
