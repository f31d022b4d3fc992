/**
 * What the cluster knows about its scheduled backups. `quorate backup run` reports to the metadata
 * group, so that the cluster notices when that process fails or disappears.
 */
import { z } from 'zod';

const millisecondsSchema = z.number().int().nonnegative();

/** The fields of a report, which RecordBackupRequest in backup.proto describes. */
export const backupReportFields = {
  name: z.string().regex(/^[\w.-]{0,100}$/),
  takenMs: millisecondsSchema.max(Date.UTC(9999, 0)),
  intervalMs: millisecondsSchema,
  // Terminals display this text, so it must not contain control characters.
  failure: z.string().regex(/^\P{Cc}{0,1000}$/u),
};

export const backupScheduleSchema = z.strictObject({
  ...backupReportFields,
  /**
   * The start of the wait for the next backup, by the cluster's clock. It is the time at which the
   * backup `name` was first reported, or that of the first report if there is no backup yet.
   */
  sinceMs: millisecondsSchema,
});

export type BackupSchedule = Readonly<z.output<typeof backupScheduleSchema>>;
