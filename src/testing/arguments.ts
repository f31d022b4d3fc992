/** Validates the arguments of `quorate/testing`, whose callers may have no type checker. */
import type { z } from 'zod';

/** Returns the parsed value, or throws a TypeError that names the function and each problem. */
export function parseArgument<T>(functionName: string, schema: z.ZodType<T>, value: unknown): T {
  const parsed = schema.safeParse(value);
  if (parsed.success) return parsed.data;
  const problems = parsed.error.issues
    .slice(0, 5)
    .map(({ path, message }) => (path.length === 0 ? message : `${path.join('.')}: ${message}`));
  throw new TypeError(`${functionName}: ${problems.join('; ')}`);
}
