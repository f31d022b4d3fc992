/** Assembles the two roles that a replica has in transactions: coordinator and participant. */
import type { Group } from '../../group/group.js';
import type { Clock } from '../../observe/clock.js';
import type { Log } from '../../observe/log.js';
import type { CommandResult } from '../apply/command.js';
import type { ShardMachine } from '../apply/shard-machine.js';
import type { ShardTime } from '../time-scale.js';
import type { TransactionLink } from './calls.js';
import type { RoundRunner } from './job.js';

export interface ShardTransactionsOptions {
  readonly group: Group<CommandResult>;
  readonly machine: ShardMachine;
  readonly clock: Clock;
  readonly log: Log;
  readonly link: TransactionLink;
  readonly level: () => number;
  /** Returns the leader's current log time, with which each command is stamped. */
  readonly nowMs: () => number;
  readonly now: () => ShardTime;
  /** Returns true once this leader has initialized its log time. */
  readonly isLeading: () => boolean;
  /** Returns true if too few replicas of the shard have free disk space. */
  readonly isDiskFull: () => boolean;
}

export class ShardTransactions {
  readonly options: ShardTransactionsOptions;

  constructor(options: ShardTransactionsOptions) {
    this.options = options;
  }

  readonly submit: RoundRunner['submit'] = rejectCall;
  readonly reserve = rejectCall;
  readonly read = rejectCall;
  readonly prepare = rejectCall;
  readonly finish = rejectCall;
  readonly status = rejectCall;
  readonly check = rejectCall;
  readonly awaitChange = rejectCall;
}

function rejectCall(): never {
  throw new Error('this shard has no link to other shards');
}

/** The link of a shard that runs alone, and so takes part in no transaction. */
export const noLink: TransactionLink = {
  locate: () => undefined,
  leaderOf: rejectCall,
  nearestOf: rejectCall,
};
