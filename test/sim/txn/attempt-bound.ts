/** Checks that no job is repeated without bound because of the other jobs of its rounds (D241). */
import { sharedConflictsMax } from '../../../src/shard/transactions/coordinator/job-queue.js';
import { Round, type RoundOutcome } from '../../../src/shard/transactions/coordinator/round.js';
import type { RoundJob } from '../../../src/shard/transactions/job.js';

interface Conflicts {
  /** The number of conflicts that the job has had in rounds with other jobs. */
  readonly shared: number;
  /** The jobs of its last round with a conflict. */
  readonly companions: readonly RoundJob[];
}

/** Observes all rounds of this process until the returned function is called. */
export function boundAttempts(fail: (error: Error) => void): () => void {
  const conflictsByJob = new WeakMap<RoundJob, Conflicts>();
  const { run } = Round.prototype;
  Round.prototype.run = async function (this: Round): Promise<RoundOutcome> {
    const outcome = await run.call(this);
    const { jobs } = this.batch;
    for (const job of jobs) {
      const { shared, companions } = conflictsByJob.get(job) ?? { shared: 0, companions: jobs };
      if (!jobs.every((other) => companions.includes(other)))
        fail(new Error('a round has taken a new job after a conflict'));
      if (jobs.length > 1 && shared >= sharedConflictsMax)
        fail(new Error(`a job still shares a round after ${shared} conflicts`));
      if (outcome.kind === 'conflict')
        conflictsByJob.set(job, { shared: shared + Number(jobs.length > 1), companions: jobs });
    }
    return outcome;
  };
  return () => {
    Round.prototype.run = run;
  };
}
