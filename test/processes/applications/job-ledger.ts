/** Compares the jobs that a queue acknowledged with those that its workers performed. */

export interface JobLedger {
  readonly acknowledged: number;
  /** The producer's reports of jobs that it could not enqueue. Such a job may or may not run. */
  readonly failures: readonly string[];
  /** The acknowledged jobs that no worker has performed. */
  readonly missing: readonly string[];
  /** The number of times that a job was performed again. */
  readonly duplicates: number;
}

export function balanceLedger(reports: readonly string[], performed: readonly string[]): JobLedger {
  const acknowledged = reports.flatMap((line) => /^acknowledged (\d+)$/.exec(line)?.[1] ?? []);
  const distinct = new Set(performed);
  return {
    acknowledged: acknowledged.length,
    failures: reports.filter((line) => !line.startsWith('acknowledged ')),
    missing: acknowledged.filter((job) => !distinct.has(job)),
    duplicates: performed.length - distinct.size,
  };
}
