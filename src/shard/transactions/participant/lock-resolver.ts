/**
 * Asks coordinators for the decisions that have not arrived.
 *
 * Invariant: a participant never decides alone. For example, if the coordinator's shard has no
 * leader for a minute, the slots stay locked for that minute. No timer runs without a lock.
 */
import { KvError } from '../../../runtime/errors.js';
import type { Cancel, Clock } from '../../../runtime/clock.js';
import type { Log } from '../../../observe/log.js';
import type { ShardMachine } from '../../apply/shard-machine.js';
import type { PreparedRound } from '../../apply/transactions/lock-table.js';
import { formatRoundId, type Decision, type Finish } from '../../apply/transactions/part.js';
import type { TransactionLink } from '../calls.js';

export const statusIntervalMs = 200;

export interface LockResolverOptions {
  readonly group: { readonly generation: number };
  readonly machine: ShardMachine;
  readonly clock: Clock;
  readonly log: Log;
  readonly link: TransactionLink;
  readonly nowMs: () => number;
  readonly finish: (finish: Finish) => Promise<void>;
  readonly onFatal: (error: Error) => void;
}

/** A heavy round has thousands of slots, which would flood the log. */
const loggedSlotsMax = 16;

export class LockResolver {
  private readonly options: LockResolverOptions;
  /** The rounds whose coordinator is being asked. */
  private readonly asked = new Set<PreparedRound>();
  private isLeading = false;
  /** The log time at which this replica became the leader, or 0 on a follower. */
  private electedAtMs = 0;
  private cancelTimer: Cancel | undefined;

  constructor(options: LockResolverOptions) {
    this.options = options;
    options.machine.onRoundEvent((event) => {
      if (event.kind === 'finished') this.logIfInherited(event.prepared, event.decision);
      if (event.kind === 'prepared' || event.kind === 'advanced') this.noteProgress(event.prepared);
      this.schedule();
    });
  }

  setLeading(isLeading: boolean): void {
    this.isLeading = isLeading;
    this.electedAtMs = isLeading ? this.options.nowMs() : 0;
    if (isLeading) for (const each of this.options.machine.locks.rounds()) this.noteProgress(each);
    this.cancelTimer?.();
    this.cancelTimer = undefined;
    this.schedule();
  }

  private noteProgress({ round }: PreparedRound): void {
    this.options.machine.locks.noteProgress(round, this.options.clock.monotonicMs());
  }

  /**
   * Logs the end of a round that an earlier leader prepared. This covers every round that spans a
   * forced recovery of either shard and may have lost a part, because a recovery restarts all
   * nodes. A recovered shard logs it as a warning.
   */
  private logIfInherited({ round, slots, preparedAtMs }: PreparedRound, decision: Decision): void {
    if (preparedAtMs >= this.electedAtMs) return;
    this.options.log(
      this.options.group.generation > 0 ? 'warn' : 'info',
      { round: formatRoundId(round), decision, slots: slots.join() },
      'finished a transaction that an earlier leader had prepared',
    );
  }

  /** Sets a timer for the current locks, unless one is set. */
  private schedule(): void {
    const { machine, clock, onFatal } = this.options;
    if (this.cancelTimer !== undefined || machine.locks.size === 0 || !this.isLeading) return;
    const rounds = [...machine.locks.rounds()];
    this.cancelTimer = clock.after(statusIntervalMs, () => {
      this.cancelTimer = undefined;
      for (const prepared of rounds)
        if (machine.locks.find(prepared.round) !== undefined && !this.asked.has(prepared))
          this.resolve(prepared).catch(onFatal);
      this.schedule();
    });
  }

  private async resolve(prepared: PreparedRound): Promise<void> {
    const { machine, link, log, finish } = this.options;
    const { round, slots } = prepared;
    this.asked.add(prepared);
    try {
      if (prepared.isFinishing) {
        // The first piece has stored the decision here, so the rest needs no coordinator.
        await finish({ round, decision: 'committed' });
        return;
      }
      const decision = await link.leaderOf(round.shard).status(round);
      if (decision === 'pending') this.noteProgress(prepared);
      if (decision === 'pending' || machine.locks.find(round) === undefined) return;
      await finish({ round, decision });
      log(
        'info',
        { round: formatRoundId(round), decision, slots: slots.slice(0, loggedSlotsMax).join() },
        'resolved a transaction whose coordinator had not sent its decision',
      );
    } catch (error) {
      // One of the two shards has no leader. The lock stays, so the next timer asks again.
      if (!(error instanceof KvError)) throw error;
    } finally {
      this.asked.delete(prepared);
    }
  }
}
