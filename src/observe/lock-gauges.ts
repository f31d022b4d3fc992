/** Defines the metrics of the locks and decision records of transactions. */
import type { MetricFamily } from './metric-family.js';

/** The unfinished transactions of a shard. */
export interface LockSample {
  readonly lockedSlots: number;
  /** The age of the oldest lock, and the shard that decides its round. Both are 0 without a lock. */
  readonly oldestLockMs: number;
  readonly oldestLockCoordinator: number;
  /** The number of decision records. */
  readonly decisions: number;
}

export function listLockGauges(
  readSamples: () => ReadonlyMap<number, LockSample>,
): readonly MetricFamily[] {
  const gauge = (name: string, help: string, count: 'lockedSlots' | 'decisions'): MetricFamily => ({
    name,
    help: `${help}; only the leader reports it`,
    labels: ['shard'],
    read: (add) => {
      for (const [shard, sample] of readSamples()) add({ shard: String(shard) }, sample[count]);
    },
  });
  return [
    gauge('shard_locked_slots', 'Slots that prepared transactions have locked', 'lockedSlots'),
    gauge(
      'shard_decision_records',
      'Commits of this shard that another shard may not have applied yet',
      'decisions',
    ),
    {
      name: 'shard_oldest_lock_seconds',
      help: 'Age of the oldest lock, with the shard whose decision it waits for, or 0 without a lock; only the leader reports it',
      labels: ['shard', 'coordinator'],
      read: (add) => {
        for (const [shard, { lockedSlots, oldestLockMs, oldestLockCoordinator }] of readSamples()) {
          const coordinator = lockedSlots === 0 ? '' : String(oldestLockCoordinator);
          add({ shard: String(shard), coordinator }, oldestLockMs / 1000);
        }
      },
    },
  ];
}
