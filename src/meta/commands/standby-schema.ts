/** The metadata commands of a standby cluster. Their requests in admin.proto describe the fields. */
import { z } from 'zod';
import { standbyReportSchema, standbySchema, standbyTargetSchema } from '../topology/standby.js';

const uintSchema = z.number().int().nonnegative();

export const standbyCommandSchemas = [
  z.strictObject({
    kind: z.literal('updateStandby'),
    targetId: uintSchema,
    completed: z.boolean().exactOptional(),
    divergence: standbySchema.shape.divergence.exactOptional(),
    next: standbyTargetSchema.omit({ id: true }).exactOptional(),
    report: standbyReportSchema.exactOptional(),
    newLimit: z.union([z.literal(''), standbySchema.shape.limit.unwrap()]).exactOptional(),
    limit: standbySchema.shape.limit,
    details: z.string().exactOptional(),
    configuration: z.string().exactOptional(),
    nowMs: uintSchema,
  }),
  z.strictObject({
    kind: z.literal('promoteStandby'),
    targetId: uintSchema,
    finished: z.boolean(),
    isPlanned: z.boolean().exactOptional(),
    isExact: z.boolean().exactOptional(),
    isDataOnly: z.boolean().exactOptional(),
    nowMs: uintSchema,
  }),
] as const;
