/** Validates the arguments of `quorate/testing`, whose callers may have no type checker. */
import { z } from 'zod';

export const keySchema = z.union(
  [z.string(), z.custom<Uint8Array>((key) => ArrayBuffer.isView(key))],
  'the key must be a string or a Uint8Array',
);

/** Returns the parsed value, or throws a TypeError that names the function and each problem. */
export function parseArgument<T>(functionName: string, schema: z.ZodType<T>, value: unknown): T {
  const parsed = schema.safeParse(value);
  if (parsed.success) return parsed.data;
  const problems = parsed.error.issues
    .slice(0, 5)
    .map(({ path, message }) => (path.length === 0 ? message : `${path.join('.')}: ${message}`));
  throw new TypeError(`${functionName}: ${problems.join('; ')}`);
}
