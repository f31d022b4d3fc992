/**
 * The record of a primary that a planned promotion has closed. It is no setting, so no backup has it.
 * ClosureInfo in admin.proto describes the fields.
 */
import { z } from 'zod';
import { standbySourceSchema } from './standby.js';

const uintSchema = z.number().int().nonnegative();

export const closureSchema = z.strictObject({
  standby: standbySourceSchema,
  sinceMs: uintSchema,
  firstVersion: uintSchema,
  lastVersion: uintSchema,
});

export type ClosureRecord = Readonly<z.output<typeof closureSchema>>;
