/**
 * The last two steps of a committed round. Finish: each participant applies its parts and unlocks.
 * Forget: the coordinator deletes its decision record.
 *
 * Invariant: a record is deleted only after every participant has applied `finish`, because a round
 * without a record counts as aborted. Every leader takes over the records that it finds.
 */
import type { GroupId } from '../../../../raft/index.js';
import type { Group } from '../../../group/group.js';
import type { Clock } from '../../../runtime/clock.js';
import { PeriodicTask } from '../../../runtime/tasks.js';
import { TransientMap } from '../../../runtime/transient-map.js';
import type { CommandResult } from '../../apply/command.js';
import type { ShardMachine } from '../../apply/shard-machine.js';
import { encodeForgetCommand } from '../../apply/transactions/commands.js';
import { formatRoundId, type Commit, type RoundId } from '../../apply/transactions/part.js';
import type { ShardTime } from '../../base/time-scale.js';
import type { TransactionLink } from '../calls.js';

export interface DecisionsOptions {
  readonly group: Pick<Group<CommandResult>, 'propose'>;
  readonly machine: Pick<ShardMachine, 'decisions' | 'onRoundEvent'>;
  readonly clock: Clock;
  readonly link: Pick<TransactionLink, 'leaderOf'>;
  readonly now: () => ShardTime;
}

interface Delivery {
  readonly round: RoundId;
  /** The participants that have not confirmed `finish`, each with whether a call is in flight. */
  readonly unfinished: Map<GroupId, boolean>;
}

/** While there are records, failed calls are repeated and finished rounds forgotten this often. */
const intervalMs = 100;

export class Decisions {
  private readonly options: DecisionsOptions;
  private readonly deliveries = new TransientMap<string, Delivery>();
  private isLeading = false;
  private isForgetting = false;
  private readonly ticks: PeriodicTask;

  constructor(options: DecisionsOptions) {
    this.options = options;
    this.ticks = new PeriodicTask(options.clock, intervalMs, () => {
      for (const each of this.deliveries.values()) this.finish(each);
      this.forget();
    });
    options.machine.onRoundEvent((event) => {
      if (!this.isLeading) return;
      // The commit may have been proposed by an earlier leader.
      if (event.kind === 'committed' && event.decided !== undefined) this.add(event.decided);
      else if (event.kind === 'forgotten') this.remove(formatRoundId(event.round));
      else if (event.kind === 'loaded') this.setLeading(true);
    });
  }

  setLeading(isLeading: boolean): void {
    this.isLeading = isLeading;
    for (const name of this.deliveries.keys()) this.remove(name);
    if (isLeading) for (const record of this.options.machine.decisions.values()) this.add(record);
  }

  /** Sends `finish` at once, because the client's next request would find the slots locked. */
  private add({ round, participants }: Pick<Commit, 'round' | 'participants'>): void {
    const delivery = { round, unfinished: new Map(participants.map((shard) => [shard, false])) };
    this.deliveries.set(formatRoundId(round), delivery);
    this.finish(delivery);
    this.ticks.start();
  }

  private remove(name: string): void {
    this.deliveries.delete(name);
    if (this.deliveries.size === 0) this.ticks.stop();
  }

  private finish({ round, unfinished }: Delivery): void {
    for (const [shard, isInFlight] of unfinished) {
      if (isInFlight) continue;
      unfinished.set(shard, true);
      const call = this.options.link.leaderOf(shard).finish({ round, decision: 'committed' });
      call.then(
        () => unfinished.delete(shard),
        () => unfinished.set(shard, false),
      );
    }
  }

  /** Deletes the records of all finished rounds in one log entry. If that is lost, the next tick retries. */
  private forget(): void {
    const { group, now } = this.options;
    const finished = [...this.deliveries.values()].filter(
      ({ unfinished }) => unfinished.size === 0,
    );
    if (finished.length === 0 || this.isForgetting) return;
    this.isForgetting = true;
    const rounds = finished.map(({ round }) => round);
    group.propose(encodeForgetCommand(rounds, now().logMs), () => {
      this.isForgetting = false;
    });
  }
}
