/**
 * The record of a standby cluster, which imports the restore points of another cluster and serves
 * nothing until its promotion. StandbyInfo in admin.proto describes the fields.
 */
import { z } from 'zod';
import { backupReportFields } from './backup-schedule.js';

const uintSchema = z.number().int().nonnegative();
const { name: nameSchema, takenMs: timeSchema, failure: lineSchema } = backupReportFields;

export const standbySourceSchema = lineSchema.min(1);

export const standbyTargetSchema = z.strictObject({
  id: uintSchema,
  point: uintSchema,
  basePoint: uintSchema,
  backup: nameSchema,
  takenMs: timeSchema,
  hash: lineSchema,
});

export const standbyReportSchema = z.strictObject({
  intervalMs: uintSchema,
  delayMs: uintSchema,
  failure: lineSchema,
});

export const standbySchema = z.strictObject({
  source: standbySourceSchema,
  state: z.enum(['following', 'promoting', 'promoted']),
  target: standbyTargetSchema.exactOptional(),
  applied: standbyTargetSchema.exactOptional(),
  ...standbyReportSchema.shape,
  divergence: lineSchema,
  /** The id of the target that was current at the divergence. Only a later backup repairs it. */
  divergedId: uintSchema,
  sinceMs: uintSchema,
  reportedMs: uintSchema,
  // The remaining fields are absent unless they are set, so that a replayed log reaches the same state.
  limit: lineSchema.min(1).exactOptional(),
  isPlanned: z.literal(true).exactOptional(),
  isExact: z.literal(true).exactOptional(),
  isDataOnly: z.literal(true).exactOptional(),
  cancelCount: uintSchema.exactOptional(),
});

export type StandbyRecord = Readonly<z.output<typeof standbySchema>>;

/** Returns true if the cluster is a standby whose promotion has not finished. */
export function isStandby({ standby }: { readonly standby?: StandbyRecord }): boolean {
  return standby !== undefined && standby.state !== 'promoted';
}

export function createStandbyRecord(source: string, nowMs: number): StandbyRecord {
  return {
    source,
    state: 'following',
    intervalMs: 0,
    delayMs: 0,
    failure: '',
    divergence: '',
    divergedId: 0,
    sinceMs: nowMs,
    reportedMs: nowMs,
  };
}
