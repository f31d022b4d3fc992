/** Bounds the deadlines of exactly-once writes before they are proposed. */
import type { KvError } from '../../runtime/errors.js';
import type { Write } from '../apply/command.js';
import { sessionDeadlineError, sessionDeadlineMsMax } from '../base/shard-errors.js';

const sessionDeadlineToleranceMs = 10_000;

/**
 * Fills in the default `notAfterMs` of each session. Returns an error if a given one is too far
 * ahead.
 */
export function fillSessionDeadlines(
  writes: readonly Write[],
  logTimeMs: number,
): readonly Write[] | KvError {
  const notAfterMs = logTimeMs + sessionDeadlineMsMax;
  for (const { session } of writes)
    if (session !== undefined && session.notAfterMs > notAfterMs + sessionDeadlineToleranceMs)
      return sessionDeadlineError(session, logTimeMs);
  return writes.map((write) => {
    const { operation, session } = write;
    return session?.notAfterMs === 0 ? { operation, session: { ...session, notAfterMs } } : write;
  });
}
