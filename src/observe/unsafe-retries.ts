/**
 * Reports the writes that a node has refused because a gRPC library retried them without a session.
 * Their client sees only an unknown outcome, and its operator should learn of the cause too.
 */
import type { Clock } from '../runtime/clock.js';
import { limitLogRate, type Log } from './log.js';
import type { Meters } from './meters.js';

const warningRate = { perSecond: 1 / 60, burst: 1 };

/** Reports one such write. `user` is undefined if access control is off. */
export type UnsafeRetryReporter = (user: string | undefined) => void;

/** Returns a reporter that counts every write, and logs at most one warning a minute. */
export function createUnsafeRetryReporter(
  meters: Meters,
  log: Log,
  clock: Clock,
): UnsafeRetryReporter {
  const limitedLog = limitLogRate(log, clock, warningRate);
  return (user) => {
    meters.retriedWritesWithoutSession.inc();
    limitedLog(
      'warn',
      { user },
      'a gRPC client has retried a write that has no session, which is refused: give every write a session',
    );
  };
}
