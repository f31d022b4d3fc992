/**
 * What the cluster knows about its scheduled backups. `quorate backup run` reports to the metadata
 * group, so that the cluster notices when that process fails or disappears.
 */
import { z } from 'zod';
import type { RecordBackupRequest } from '../../../proto/messages.js';

const millisecondsSchema = z.number().int().nonnegative();
const dateSchema = millisecondsSchema.max(Date.UTC(9999, 0));
/** Terminals display the text of a failure, so it must not contain control characters. */
const failureSchema = z.string().regex(/^\P{Cc}{0,1000}$/u);

/** The fields of a report, which RecordBackupRequest in backup.proto describes. */
export const backupReportFields = {
  name: z.string().regex(/^[\w.-]{0,100}$/),
  takenMs: dateSchema,
  intervalMs: millisecondsSchema,
  failure: failureSchema,
  // The remaining fields are absent while restore points are off, so that a replayed log reaches the same state.
  pointIntervalMs: millisecondsSchema.positive().exactOptional(),
  pointNumber: z.number().int().nonnegative().exactOptional(),
  pointTakenMs: dateSchema.exactOptional(),
  pointFailure: failureSchema.exactOptional(),
};

export const backupScheduleSchema = z.strictObject({
  ...backupReportFields,
  /**
   * The start of the wait for the next backup, by the cluster's clock. It is the time at which the
   * backup `name` was first reported, or that of the first report if there is no backup yet.
   */
  sinceMs: millisecondsSchema,
  /** The start of the wait for the next restore point, by the cluster's clock. */
  pointSinceMs: millisecondsSchema.exactOptional(),
});

export type BackupSchedule = Readonly<z.output<typeof backupScheduleSchema>>;

/** Returns true if restore points are on, and the report changes only the state of those points. */
export function isPointProgress(
  schedule: BackupSchedule | undefined,
  report: RecordBackupRequest,
): boolean {
  return (
    schedule?.pointIntervalMs !== undefined &&
    report.pointIntervalMs === schedule.pointIntervalMs &&
    report.intervalMs === schedule.intervalMs &&
    report.failure === schedule.failure &&
    (report.name === '' || report.name === schedule.name)
  );
}
