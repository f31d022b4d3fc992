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

/** A closure that a shard has logged. */
interface LoggedClosure {
  readonly standby: string;
  readonly mapVersion: number;
}

/** Returns true if the topology knows neither of this closure nor of its end, which only a forced recovery causes. */
export function lacksClosure(
  {
    closure,
    reopenedVersion = 0,
  }: { readonly closure?: ClosureRecord; readonly reopenedVersion?: number },
  { standby, mapVersion }: LoggedClosure,
): boolean {
  if (mapVersion < reopenedVersion) return false;
  return closure === undefined || (closure.standby !== standby && closure.lastVersion < mapVersion);
}
