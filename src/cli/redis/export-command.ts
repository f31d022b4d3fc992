/** Implements `quorate redis export`, which writes a cluster's keys, or a backup's, to an RDB file. */
import type { QuorateClient } from '../../client/index.js';
import { DumpFile } from '../kv/dump-file.js';
import { printJson, UsageError } from '../output.js';
import type { ExportCounts, ExportOutput } from './export/output.js';
import { exportScan } from './export/scan-export.js';
import { exportBackup, exportCut, type BackupChoice } from './export/snapshot-export.js';
import { formatKeyCount } from './report.js';

export interface ExportRequest {
  readonly path: string;
  readonly isForValkey: boolean;
  readonly isJson: boolean;
  /** If true, the keys are scanned, and no snapshot is taken. */
  readonly scans?: boolean;
}

const scanWarning =
  'so a key or element that an application moves meanwhile may be lost or doubled';

export async function runExport(client: QuorateClient, request: ExportRequest): Promise<void> {
  const output = prepareOutput(request);
  if (request.scans !== true) return printResult(await exportCut(client, output), request);
  console.error(
    `warning: this export is no snapshot, ${scanWarning}: stop the writers, or leave out --scan`,
  );
  printResult(await exportScan(client, output), request);
}

export async function runBackupExport(choice: BackupChoice, request: ExportRequest): Promise<void> {
  printResult(await exportBackup(choice, prepareOutput(request)), request);
}

function prepareOutput({ path, isForValkey }: ExportRequest): ExportOutput {
  const file = new DumpFile(path);
  if (!file.isResumable || path === '-') throw new UsageError(`${path} is not a regular file`);
  return { file, isForValkey };
}

function printResult(counts: ExportCounts, { path, isJson }: ExportRequest): void {
  const { keys, leasedKeys, version, isSnapshot } = counts;
  if (isJson)
    return printJson({
      keys,
      leased_keys: leasedKeys,
      rdb_version: version.number,
      snapshot: isSnapshot,
    });
  console.log(
    `${formatKeyCount(keys)} exported to ${path}, which needs at least ${version.servers}`,
  );
  if (leasedKeys > 0) console.log(`${formatKeyCount(leasedKeys)} omitted: Redis has no leases`);
}
