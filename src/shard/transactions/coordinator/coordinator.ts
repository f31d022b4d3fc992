/**
 * Coordinates the transactions whose first key this shard serves. The leader runs one round at a
 * time (round.ts), with the jobs that have queued up meanwhile. It repeats a round that fails, so
 * clients never see a conflict.
 *
 * Invariant: an abort is never stored. A round has aborted if it has no decision record and can no
 * longer get one, which is known as presumed abort (T5).
 */
import { checkClusterLevel, features } from '../../../config/level.js';
import type { KvError } from '../../../errors.js';
import type { Group, ReadOutcome } from '../../../group/group.js';
import type { Cancel } from '../../../observe/clock.js';
import type { Log } from '../../../observe/log.js';
import { transactionCounts } from '../../../observe/transaction-counts.js';
import { noKey } from '../../../slots/slot.js';
import { toKvError } from '../../../wire/status.js';
import type { CommandResult } from '../../apply/command.js';
import type { ShardMachine } from '../../apply/shard-machine.js';
import { formatRoundId, type Decision, type RoundId } from '../../apply/transactions/part.js';
import { findRoutingError } from '../../executor/optimistic-executor.js';
import { isServing } from '../../migration/slot-state.js';
import { notBootstrappedError, readError } from '../../base/shard-errors.js';
import type { TransactionLink } from '../calls.js';
import type { RoundExecutor, RoundJob, RoundRunner } from '../job.js';
import { Decisions } from './decisions.js';
import { JobQueue, type QueuedJob } from './job-queue.js';
import { coordinatorFullError, jobTooLargeError, notLeadingError } from './round-errors.js';
import { Round, type RoundOptions, type RoundOutcome } from './round.js';
import { jobKeysMax } from './coordinator-reader.js';

export interface CoordinatorOptions extends RoundOptions {
  readonly group: Group<CommandResult>;
  readonly machine: ShardMachine;
  readonly log: Log;
  readonly level: () => number;
}

export const waitingJobsMax = 10_000;
const decisionRecordsMax = 10_000;
/** After a round with at least 64 slots, the next one is delayed by up to 10 ms; see `awaitClients`. */
const [wideRoundSlotsMin, clientWaitMsMax] = [64, 10];

export class Coordinator implements RoundRunner {
  private readonly options: CoordinatorOptions;
  private readonly queue: JobQueue;
  private readonly decisions: Decisions;
  private running: { readonly round: Round; readonly entries: readonly QueuedJob[] } | undefined;
  private isLeading = false;
  private isScheduled = false;
  private rounds = 0;
  /** Set while the next round waits for the queue to reach a length. */
  private pause: { readonly queueLength: number; readonly cancel: Cancel } | undefined;

  constructor(options: CoordinatorOptions) {
    const { machine, clock } = options;
    this.options = { ...options, link: preferOwnShard(options) };
    this.decisions = new Decisions(options);
    this.queue = new JobQueue({
      clock,
      link: this.options.link,
      checkOwnership: ({ keys: [first = noKey] }) => findRoutingError(machine, [first]),
      onChange: () => {
        this.scheduleRound();
      },
    });
  }

  /** Called once a new leader has set its log time, and when it steps down or closes. */
  setLeading(isLeading: boolean): void {
    this.isLeading = isLeading;
    this.decisions.setLeading(isLeading);
    if (isLeading) return;
    this.endPause();
    this.running?.round.abort(notLeadingError());
    this.queue.rejectWaiting(notLeadingError(), this.running?.entries ?? []);
  }

  submit<J extends RoundJob>(job: J, executor: RoundExecutor<J>): void {
    const refusal = this.findRefusal(job);
    if (refusal !== undefined) {
      job.reject(refusal);
      return;
    }
    this.queue.add(job, executor);
    this.scheduleRound();
  }

  /** Answers a participant that holds a lock of `round` (T5). Rejects with KvError. */
  async status(round: RoundId): Promise<Decision | 'pending'> {
    const { group, machine, log } = this.options;
    const { term } = group;
    const name = formatRoundId(round);
    // Apply the entries of earlier leaders first, because one of them may be the round's commit.
    const barrier = await new Promise<ReadOutcome>((resolve) => {
      group.readIndex({ lease: false }, resolve);
    });
    if (barrier.kind !== 'ready') throw readError(barrier.reason);
    // A read index also succeeds on a follower, which does not know what the leader is running.
    if (!group.isLeader || group.term !== term) throw notLeadingError();
    const isRunning = this.running !== undefined && formatRoundId(this.running.round.id) === name;
    const isCommitted = machine.decisions.has(name);
    if (!isCommitted && (isRunning || round.generation > group.generation)) return 'pending';
    const decision = isCommitted ? 'committed' : 'aborted';
    if (round.generation < group.generation)
      log(
        'warn',
        { round: name, decision },
        'resolved a transaction from before a forced recovery',
      );
    return decision;
  }

  private findRefusal({ keys }: RoundJob): KvError | undefined {
    const { group, machine, level } = this.options;
    if (!this.isLeading) return notLeadingError();
    if (!machine.isInitialized) return notBootstrappedError();
    if (keys.length > jobKeysMax) return jobTooLargeError('keys', keys.length, jobKeysMax);
    if (this.queue.length >= waitingJobsMax)
      return coordinatorFullError(group.id, 'waiting transactions', waitingJobsMax);
    if (machine.decisions.size >= decisionRecordsMax)
      return coordinatorFullError(group.id, 'unfinished transactions', decisionRecordsMax);
    const levels = { has: level(), needs: features.transactions.level };
    return checkClusterLevel('a transaction over several slots', levels);
  }

  /** Starts a round at the end of this event-loop tick, so that it takes all the tick's jobs. */
  private scheduleRound(): void {
    if (this.isScheduled || this.running !== undefined) return;
    if (this.queue.length < (this.pause?.queueLength ?? 1)) return;
    this.endPause();
    this.isScheduled = true;
    this.options.clock.atEndOfTick(() => {
      this.isScheduled = false;
      // A round's id includes the term, so only that term's leader may start one, or ids could collide.
      if (this.isLeading && this.options.group.isLeader) void this.runRound();
      else this.queue.rejectWaiting(notLeadingError(), []);
    });
  }

  private async runRound(): Promise<void> {
    const { id: shard, generation, term } = this.options.group;
    const entries = this.queue.selectJobs();
    const [first] = entries;
    if (first === undefined) return;
    const round = new Round(this.options, {
      claim: {
        round: { shard, generation, term, counter: ++this.rounds },
        arrivedAtMs: Math.min(...entries.map(({ arrivedAtMs }) => arrivedAtMs)),
      },
      jobs: entries.map(({ job }) => job),
      executor: first.executor,
      isPatient: entries.some(({ isPatient }) => isPatient),
      findBlockage: (keys) => this.queue.findBlockage(keys),
    });
    this.running = { round, entries };
    const outcome = await round.run();
    this.running = undefined;
    if (outcome.kind === 'validated' && round.reader.slotCount >= wideRoundSlotsMin)
      this.awaitClients();
    this.settle(round, entries, outcome);
    this.scheduleRound();
  }

  /**
   * Delays the next round so that the clients about to be answered can join it. It would probably wait
   * for this round's locks anyway. Otherwise the clients would split into two alternating groups.
   */
  private awaitClients(): void {
    const cancel = this.options.clock.after(clientWaitMsMax, () => {
      this.pause = undefined;
      this.scheduleRound();
    });
    this.pause = { queueLength: this.queue.length, cancel };
  }

  private endPause(): void {
    this.pause?.cancel();
    this.pause = undefined;
  }

  /** Answers the jobs that a round has ended. The others stay in the queue. */
  private settle(round: Round, entries: readonly QueuedJob[], outcome: RoundOutcome): void {
    const { queue } = this;
    transactionCounts.rounds++;
    // The jobs that a full round has left for the next one were not attempted.
    transactionCounts.attempts +=
      outcome.kind === 'validated' ? outcome.finished.size : entries.length;
    switch (outcome.kind) {
      case 'validated':
        for (const entry of entries) if (outcome.finished.has(entry.job)) queue.remove(entry);
        transactionCounts.jobs += outcome.finished.size;
        for (const [job, deliver] of outcome.finished) {
          try {
            deliver(outcome.position);
          } catch (error) {
            job.reject(toKvError(error));
          }
        }
        break;
      case 'unknown':
        for (const entry of entries)
          if (outcome.finished.has(entry.job) && !entry.job.isReadOnly)
            queue.reject(entry, outcome.error);
        break;
      case 'conflict':
        transactionCounts.conflicts++;
        queue.regroupAfterConflict(entries);
        break;
      case 'wounded':
        transactionCounts.wounds++;
        break;
      case 'blocked':
        queue.block(entries, outcome, (job) => round.reader.listUndeclaredKeys(job));
        break;
      case 'failed':
        queue.splitOrReject(entries, outcome.error);
    }
  }
}

/**
 * Returns a link that finds this shard's keys here even if the node's slot map is outdated. So the
 * first key of a job, whose slot holds the session record, is always in one of the commit's parts.
 */
function preferOwnShard({ group, machine, link }: CoordinatorOptions): RoundOptions['link'] {
  const locate: TransactionLink['locate'] = (key) => {
    const slot = machine.findSlot(key);
    return isServing(machine.slotState(slot)) ? { slot, shard: group.id } : link.locate(key);
  };
  return { locate, leaderOf: (shard) => link.leaderOf(shard) };
}
