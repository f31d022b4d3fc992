/**
 * Checks that no job is repeated without bound, neither because of the other jobs of its rounds
 * nor because its keys expire. It also counts how the rounds use the two lanes.
 */
import { isHeavyRound } from '../../../src/shard/apply/transactions/part.js';
import { sharedConflictsMax } from '../../../src/shard/transactions/coordinator/job-queue.js';
import { Round, type RoundOutcome } from '../../../src/shard/transactions/coordinator/round.js';
import { conflictsBeforeLock } from '../../../src/shard/transactions/coordinator/settlement.js';
import { Staging } from '../../../src/shard/transactions/coordinator/staging.js';
import type { RoundJob } from '../../../src/shard/transactions/job.js';
import type { TxnWorld } from './txn-world.js';

/** Once a job locks its keys first, only a migration or a new leader still causes a conflict. */
const ownConflictsMax = conflictsBeforeLock + 3;
/** Limits the rounds of one job whatever ends them, which reveals a retry that does not wait. */
const attemptsMax = 100;
/** Local reads may cost a job one round in each lane. */
const unconfirmedMax = 2;

interface Conflicts {
  /** The number of conflicts that the job has had in rounds with other jobs. */
  readonly shared: number;
  /** The jobs of its last round with a conflict. */
  readonly companions: readonly RoundJob[];
}

/** Observes all rounds of this process until the returned function is called. */
export function boundAttempts({ sim, coverage }: TxnWorld): () => void {
  const outcomesByJob = new WeakMap<RoundJob, readonly string[]>();
  const running = new Set<Round>();
  const { adoptLockTime } = Staging.prototype;
  Staging.prototype.adoptLockTime = async function (this: Staging): Promise<boolean> {
    const hasMoved = await adoptLockTime.call(this);
    if (hasMoved) coverage.count('job executed again under locks');
    return hasMoved;
  };
  const conflictsByJob = new WeakMap<RoundJob, Conflicts>();
  const { run } = Round.prototype;
  Round.prototype.run = async function (this: Round): Promise<RoundOutcome> {
    if ([...running].some(({ id }) => id.shard === this.id.shard && id.term === this.id.term))
      coverage.count('both lanes running');
    running.add(this);
    const outcome = await run.call(this);
    running.delete(this);
    if (outcome.kind === 'heavy') coverage.count('job restarted as heavy');
    if (outcome.kind === 'occupied' && !isHeavyRound(this.id))
      coverage.count('light round turned away');
    if (this.batch.jobs[0]?.isHeavy === true && this.reader.slotCount === 1)
      coverage.count('heavy job of one slot');
    if (this.batch.mustLock) coverage.count('job locked after conflicts');
    const { jobs } = this.batch;
    for (const job of jobs) {
      const outcomes = [
        ...(outcomesByJob.get(job) ?? []),
        outcome.kind + (jobs.length > 1 ? '' : ' alone'),
      ];
      outcomesByJob.set(job, outcomes);
      if (
        outcomes.length > attemptsMax ||
        outcomes.filter((each) => each.startsWith('unconfirmed')).length > unconfirmedMax ||
        outcomes.filter((each) => each === 'conflict alone').length > ownConflictsMax
      )
        sim.fail(new Error(`a job makes no progress: ${outcomes.join(', ')}`));
      const { shared, companions } = conflictsByJob.get(job) ?? { shared: 0, companions: jobs };
      if (!jobs.every((other) => companions.includes(other)))
        sim.fail(new Error('a round has taken a new job after a conflict'));
      if (jobs.length > 1 && shared >= sharedConflictsMax)
        sim.fail(new Error(`a job still shares a round after ${shared} conflicts`));
      if (outcome.kind === 'conflict')
        conflictsByJob.set(job, { shared: shared + Number(jobs.length > 1), companions: jobs });
    }
    return outcome;
  };
  return () => {
    Round.prototype.run = run;
    Staging.prototype.adoptLockTime = adoptLockTime;
  };
}
