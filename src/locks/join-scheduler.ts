/**
 * Limits the joins that a node runs at once. A join adds a contender to a lock's queue, by granting
 * its lease and writing its ticket. Lock calls bypass the admission queue, so a burst of them could
 * otherwise delay the renewals of other clients until their leases expire. The queues are
 * served round-robin, and each may use half of the node's limit.
 */
import { MiB, toMapKey } from '../runtime/bytes.js';
import type { Clock } from '../runtime/clock.js';
import type { Waiter } from './waiter.js';

const nodeBytesMax = 2 * MiB;
const queueBytesMax = nodeBytesMax / 2;
/**
 * At most this many contenders join one lock's queue at once. The queue's byte limit enforces this,
 * because every join counts as at least `joinBytesMin`.
 */
export const runningJoinsPerLockMax = 64;
const joinBytesMin = queueBytesMax / runningJoinsPerLockMax;
/**
 * A join that has run for this long stops counting toward the node's limit, so that an unavailable
 * shard does not block the locks on other shards.
 */
export const stalledJoinMs = 1000;

interface WaitingJoin {
  readonly bytes: number;
  readonly start: () => Promise<void>;
}

interface QueueJoins {
  readonly name: string;
  readonly waiting: Set<WaitingJoin>;
  runningBytes: number;
}

export class JoinScheduler {
  private readonly clock: Clock;
  private readonly queues = new Map<string, QueueJoins>();
  /** These queues may be able to start a join, and are tried in insertion order. */
  private readonly turns = new Set<QueueJoins>();
  private runningBytes = 0;

  constructor(clock: Clock) {
    this.clock = clock;
  }

  /**
   * Runs `join` once the limits allow it. Rejects with the waiter's error if the waiter fails
   * before that.
   */
  runInTurn<T>(
    waiter: Waiter,
    { prefix, value }: { readonly prefix: Uint8Array; readonly value: Uint8Array },
    join: () => Promise<T>,
  ): Promise<T> {
    const name = toMapKey(prefix);
    const queue: QueueJoins = this.queues.get(name) ?? {
      name,
      waiting: new Set(),
      runningBytes: 0,
    };
    this.queues.set(name, queue);
    const bytes = Math.min(Math.max(value.length, joinBytesMin), queueBytesMax);
    return new Promise((resolve, reject) => {
      const waiting: WaitingJoin = { bytes, start: () => join().then(resolve, reject) };
      queue.waiting.add(waiting);
      void waiter.failure.then((error) => {
        if (!queue.waiting.delete(waiting)) return;
        reject(error);
        this.onQueueChanged(queue);
      });
      this.onQueueChanged(queue);
    });
  }

  private onQueueChanged(queue: QueueJoins): void {
    if (queue.waiting.size > 0) this.turns.add(queue);
    else {
      this.turns.delete(queue);
      if (queue.runningBytes === 0) this.queues.delete(queue.name);
    }
    this.startJoins();
  }

  private startJoins(): void {
    for (const queue of this.turns) {
      if (this.runningBytes >= nodeBytesMax) return;
      this.turns.delete(queue);
      const [next] = queue.waiting;
      if (next === undefined || queue.runningBytes + next.bytes > queueBytesMax) continue;
      queue.waiting.delete(next);
      this.turns.add(queue);
      void this.runJoin(queue, next);
    }
  }

  private async runJoin(queue: QueueJoins, { bytes, start }: WaitingJoin): Promise<void> {
    let nodeBytes = bytes;
    queue.runningBytes += bytes;
    this.runningBytes += nodeBytes;
    const cancelTimer = this.clock.after(stalledJoinMs, () => {
      this.runningBytes -= nodeBytes;
      nodeBytes = 0;
      this.startJoins();
    });
    await start();
    cancelTimer();
    queue.runningBytes -= bytes;
    this.runningBytes -= nodeBytes;
    this.onQueueChanged(queue);
  }
}
