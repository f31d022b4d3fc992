/** Gives a deadline to a request that this node makes itself, because no endpoint enforces one for it. */
import type { Clock } from '../../runtime/clock.js';
import type { KvError } from '../../runtime/errors.js';
import { withTimeout } from '../../runtime/waits.js';
import { Call } from '../../shard/base/call.js';
import { missingResultError } from '../messages/convert.js';

interface Timeout {
  readonly timeoutMs: number;
  readonly createError: () => KvError;
  /** The request on whose behalf this one is made. */
  readonly parent?: Call;
}

/** Runs `send` with a new call. The call ends with its answer, or at the timeout, which rejects. */
export function runTimedCall<T>(
  clock: Clock,
  { timeoutMs, createError, parent }: Timeout,
  send: (call: Call, done: (error: KvError | undefined, result: T | undefined) => void) => void,
): Promise<T> {
  const call = new Call(clock.monotonicMs() + timeoutMs, parent);
  const answer = new Promise<T>((resolve, reject) => {
    send(call, (error, result) => {
      call.end();
      if (error === undefined && result !== undefined) resolve(result);
      else reject(error ?? missingResultError());
    });
  });
  return withTimeout(clock, timeoutMs, answer, () => {
    call.end();
    throw createError();
  });
}
