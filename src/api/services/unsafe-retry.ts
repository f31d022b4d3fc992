/** Refuses a write that could take effect twice. */
import { invalid, KvError } from '../../runtime/errors.js';
import type { Write } from '../../shard/apply/command.js';
import type { Call } from '../../shard/base/call.js';

/**
 * Throws KV_INVALID if a client's session has no deadline, because a late retry would be applied again.
 * A node may omit it, since it ends its own retries before the shard forgets their result.
 */
export function requireSessionDeadline({ session }: Write, call: Call): void {
  if (session?.notAfterMs !== 0 || call.forwarded) return;
  throw invalid(
    'session.not_after_ms is missing: set it to 45 s from now, in Unix milliseconds, and keep it for every retry ' +
      '(upgrade step "Session deadlines" of 0.7.0 in the changelog)',
  );
}

/**
 * Returns the error for a write that a gRPC library has sent before, and that has no session by which
 * the shard could recognise it. The code is one that libraries do not retry.
 */
export function unsafeRetryError(): KvError {
  return new KvError(
    'a write without a session was retried automatically, and an earlier attempt may have been applied: ' +
      'give every write a session, or remove the retry policy',
    { code: 'KV_INVALID', outcome: 'unknown' },
  );
}
