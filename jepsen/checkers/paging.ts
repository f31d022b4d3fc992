/**
 * Checks the paging workload. Each queue has one producer at a time, whose `append` creates the jobs
 * with the ascending numbers in its value. A `scan` has a PageRequest as its value, and outputs numbers.
 */
import { buildVerdict, describeOperation, groupByKey } from '../../src/testing/history/findings.js';
import type { Operation, Verdict } from '../../src/testing/history/history.js';

export interface PageRequest {
  /** The last job that the consumer has seen, or 0. */
  readonly after: number;
  /** The maximum number of jobs, or 0 for all. */
  readonly limit: number;
}

/** Checks that no page skips an acknowledged job, ends too early, or has a job that it must not have. */
export function checkPaging(operations: readonly Operation[]): Verdict {
  return buildVerdict('paging', operations, (findings) => {
    for (const [queue, ofQueue] of groupByKey(operations)) {
      const appends = new Map<number, Operation>();
      for (const append of ofQueue.filter(({ op }) => op === 'append'))
        for (const job of append.value as readonly number[]) appends.set(job, append);
      const pages = ofQueue.filter(({ op, status }) => op === 'scan' && status === 'ok');
      if (pages.length === 0) findings.addUndecided(`${queue} was never read`);
      for (const page of pages) {
        const anomaly = findWrongJob(page, appends) ?? findMissingJob(page, appends);
        if (anomaly !== undefined)
          findings.addAnomaly([`${queue}: ${anomaly}`, `  ${describeOperation(page)}`]);
      }
    }
  });
}

type AppendsByJob = ReadonlyMap<number, Operation>;

function findWrongJob(page: Operation, appends: AppendsByJob): string | undefined {
  const { after, limit } = page.value as PageRequest;
  const jobs = page.output as readonly number[];
  if (limit > 0 && jobs.length > limit) return 'the page exceeds its limit';
  for (const [at, job] of jobs.entries()) {
    if (job <= (jobs[at - 1] ?? after)) return `job ${job} is out of order`;
    const append = appends.get(job);
    if (append === undefined || append.status === 'fail' || append.callNs > page.returnNs)
      return `job ${job} was not written`;
  }
  return undefined;
}

function findMissingJob(page: Operation, appends: AppendsByJob): string | undefined {
  const { after, limit } = page.value as PageRequest;
  const jobs = new Set(page.output as readonly number[]);
  const last = Math.max(after, ...jobs);
  const isFull = limit > 0 && jobs.size === limit;
  for (const [job, { status, returnNs }] of appends) {
    // A write with an unknown outcome may commit after later ones, so a consumer may skip it.
    if (status !== 'ok' || job <= after || jobs.has(job)) continue;
    if (job < last) return `job ${job} was skipped`;
    if (!isFull && returnNs < page.callNs) return `the page ends before job ${job}`;
  }
  return undefined;
}
