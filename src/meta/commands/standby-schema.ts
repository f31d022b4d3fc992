/** The metadata commands of a standby cluster and of its primary. The requests in admin.proto describe the fields. */
import { z } from 'zod';
import {
  standbyReportSchema,
  standbySchema,
  standbySourceSchema,
  standbyTargetSchema,
} from '../topology/standby.js';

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
    cancelCount: uintSchema.exactOptional(),
    nowMs: uintSchema,
  }),
  z.strictObject({ kind: z.literal('cancelPromotion') }),
  z.strictObject({
    kind: z.literal('closeCluster'),
    standby: standbySourceSchema,
    /** A shard sets this to the map version of its closure, if the topology has lost that. */
    loggedVersion: uintSchema.exactOptional(),
    nowMs: uintSchema,
  }),
  z.strictObject({ kind: z.literal('reopenCluster'), lastVersion: uintSchema }),
] as const;

export type StandbyCommand = Readonly<z.output<(typeof standbyCommandSchemas)[number]>>;

const standbyCommandKinds: ReadonlySet<string> = new Set(
  standbyCommandSchemas.map(({ shape }) => shape.kind.value),
);

export function isStandbyCommand(command: { readonly kind: string }): command is StandbyCommand {
  return standbyCommandKinds.has(command.kind);
}
