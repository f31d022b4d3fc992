/** Describes a shard's locks and decision records for metrics and status. */
import type { Clock } from '../../runtime/clock.js';
import type { LockSample } from '../../observe/lock-gauges.js';
import type { ShardMachine } from '../apply/shard-machine.js';

/**
 * Summarizes a shard's locks and decision records at its current log time `nowMs`. The search for
 * the oldest lock skips the heavy rounds that are making progress.
 */
export function sampleLocks(
  { locks, decisions }: Pick<ShardMachine, 'locks' | 'decisions'>,
  nowMs: number,
  clock: Clock,
): LockSample {
  const oldest = [...locks.rounds()].find(
    (each) => !locks.isMakingProgress(each, clock.monotonicMs()),
  );
  return {
    lockedSlots: locks.size,
    oldestLockMs: oldest === undefined ? 0 : Math.max(0, Math.round(nowMs - oldest.preparedAtMs)),
    oldestLockCoordinator: oldest?.round.shard ?? 0,
    decisions: decisions.size,
  };
}
