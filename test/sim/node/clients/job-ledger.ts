/** Checks the job queues of a simulated run: blocking pops neither lose a job nor deliver it twice. */

export type PushOutcome = 'ok' | 'fail' | 'unknown';

/** Records the pushes and pops that clients observed on one queue. Each job has a unique name. */
export class JobLedger {
  readonly pushes = new Map<string, PushOutcome>();
  /** Jobs that a pop has returned. */
  readonly delivered: string[] = [];
  /** Each pop with an unknown outcome may have taken one job. */
  unknownPops = 0;

  /** Called at the end of a run, with the jobs that are still in the queue. Throws if the history is wrong. */
  check(key: string, remaining: readonly string[]): void {
    const seen = new Set<string>();
    for (const job of [...this.delivered, ...remaining]) {
      if (seen.has(job)) throw new Error(`${key}: job ${job} was delivered twice`);
      if ((this.pushes.get(job) ?? 'fail') === 'fail')
        throw new Error(`${key}: job ${job} exists, although no push added it`);
      seen.add(job);
    }
    const lost = [...this.pushes].filter(([job, outcome]) => outcome === 'ok' && !seen.has(job));
    if (lost.length > this.unknownPops)
      throw new Error(
        `${key}: jobs ${lost.map(([job]) => job).join(', ')} are lost, and only ${this.unknownPops} pops have an unknown outcome`,
      );
  }
}
