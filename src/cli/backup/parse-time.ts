/** Parses the times that operators give with `--at`. */
import { z } from 'zod';
import { UsageError } from '../output.js';

/**
 * The formats that `--at` accepts. They require a time zone, because a wrong guess could select a
 * backup that was taken after the data was lost.
 */
const timeSchema = z.union([
  z.iso.datetime({ offset: true }),
  z.iso.datetime({ offset: true, precision: z.TimePrecision.Minute }),
]);

/** Parses the value of `--at` into Unix milliseconds. */
export function parseTime(at: string): number {
  if (!timeSchema.safeParse(at).success)
    throw new UsageError(
      `--at must be an ISO 8601 time with its zone, such as 2026-05-04T13:30Z or 2026-05-04T15:30:00+02:00, got '${at}'`,
    );
  return Date.parse(at);
}
