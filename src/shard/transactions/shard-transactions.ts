/** Assembles the two roles that a replica has in transactions: coordinator and participant. */
import { noPins } from '../../slots/covering-keys.js';
import { unavailableError } from '../../runtime/errors.js';
import type { LocalTransactionCalls, TransactionCalls, TransactionLink } from './calls.js';
import { Coordinator, type CoordinatorOptions } from './coordinator/coordinator.js';
import type { RoundRunner } from './job.js';
import { Participant, type ParticipantOptions } from './participant/participant.js';

export class ShardTransactions implements LocalTransactionCalls, RoundRunner {
  private readonly participant: Participant;
  private readonly coordinator: Coordinator;

  constructor(options: ParticipantOptions & Pick<CoordinatorOptions, 'limits' | 'getSlotsMax'>) {
    this.participant = new Participant(options);
    this.coordinator = new Coordinator({
      ...options,
      commit: (commit) => this.participant.commit(commit),
      decide: (decide) => this.participant.decide(decide),
    });
  }

  /** Called once a new leader has set its log time, and when it steps down or closes. */
  setLeading(leading: boolean): void {
    this.participant.setLeading(leading);
    this.coordinator.setLeading(leading);
  }

  readonly submit: RoundRunner['submit'] = (job, executor) => {
    this.coordinator.submit(job, executor);
  };
  readonly status: TransactionCalls['status'] = (round) => this.coordinator.status(round);
  readonly reserve: TransactionCalls['reserve'] = (request) => this.participant.reserve(request);
  readonly read: TransactionCalls['read'] = (request) => this.participant.read(request);
  readonly prepare: TransactionCalls['prepare'] = (request) => this.participant.prepare(request);
  readonly stage: TransactionCalls['stage'] = (request) => this.participant.stage(request);
  readonly probe: TransactionCalls['probe'] = (request) => this.participant.probe(request);
  readonly finish: TransactionCalls['finish'] = (request) => this.participant.finish(request);
  readonly check: TransactionCalls['check'] = (request) => this.participant.check(request);
  readonly awaitChange: TransactionCalls['awaitChange'] = (request) =>
    this.participant.awaitChange(request);
  readonly openView: LocalTransactionCalls['openView'] = () => this.participant.views.open();
}

/** The link of a shard that runs alone, and so takes part in no transaction. */
export const noLink: TransactionLink = {
  locate: () => undefined,
  listPins: () => noPins,
  leaderOf: () => {
    throw unavailableError('this shard has no link to other shards');
  },
  nearestOf: (shard) => noLink.leaderOf(shard),
  openView: () => Promise.resolve(undefined),
};
