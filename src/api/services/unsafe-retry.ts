/** Refuses a write that could take effect twice. */
import { KvError } from '../../runtime/errors.js';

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
