/**
 * Writes the timestamp and size of the last successful backup to a file for the textfile collector
 * of the Prometheus node exporter.
 */
import { rename, writeFile } from 'node:fs/promises';

export interface BackupStats {
  readonly clusterId: string;
  /** The backup's timestamp in ISO 8601 format. */
  readonly taken: string;
  readonly keys: number;
  readonly bytes: number;
}

/** Writes the metrics file atomically, so that the collector never reads a partial file. */
export async function writeMetricsFile(path: string, stats: BackupStats): Promise<void> {
  const { clusterId, taken, keys, bytes } = stats;
  const metrics = [
    ['taken_timestamp_seconds', 'Timestamp of the last verified backup.', Date.parse(taken) / 1000],
    ['keys', 'Number of keys in the last verified backup.', keys],
    ['bytes', 'Size of the keys and values in the last verified backup.', bytes],
  ] as const;
  const text = metrics.map(([name, help, value]) =>
    [
      `# HELP quorate_backup_${name} ${help}`,
      `# TYPE quorate_backup_${name} gauge`,
      `quorate_backup_${name}{cluster="${clusterId}"} ${value}\n`,
    ].join('\n'),
  );
  await writeFile(`${path}.part`, text.join(''));
  await rename(`${path}.part`, path);
}
