/**
 * A weighted semaphore that serves its waiters in the order of arrival. It admits the next one whenever
 * the holders weigh less than the capacity. So the last holder may exceed the capacity, and no weight is
 * too large to be admitted. With a capacity of 1, it is a mutex:
 *
 *     const mutex = new Semaphore(1);
 *     await mutex.run(() => rewriteFile());
 *
 * The owner limits the queue, by checking `waitingCount` or by counting the waiters' memory.
 */
import type { Cancel } from './clock.js';
import { TransientSet } from './transient-map.js';

interface Waiter {
  readonly weight: number;
  readonly onAcquired: () => void;
}

export class Semaphore {
  /** The owner may change the capacity. Waiters benefit from an increase at the next `release`. */
  capacity: number;
  private readonly waiters = new TransientSet<Waiter>();
  private heldWeight = 0;
  private isAdmitting = false;

  constructor(capacity: number) {
    this.capacity = capacity;
  }

  get waitingCount(): number {
    return this.waiters.size;
  }

  /** Acquires the weight if that needs no wait. */
  tryAcquire(weight = 1): boolean {
    if (this.heldWeight >= this.capacity || this.waiters.size > 0) return false;
    this.heldWeight += weight;
    return true;
  }

  /**
   * Calls `onAcquired` when the caller holds the weight, possibly before returning. The result cancels
   * the wait, and has no effect once the wait is over.
   */
  enqueue(onAcquired: () => void, weight = 1): Cancel {
    const waiter = { weight, onAcquired };
    this.waiters.add(waiter);
    this.admitWaiters();
    return () => void this.waiters.delete(waiter);
  }

  acquire(weight = 1): Promise<void> {
    return new Promise((resolve) => void this.enqueue(resolve, weight));
  }

  release(weight = 1): void {
    this.heldWeight -= weight;
    this.admitWaiters();
  }

  /** Holds a weight of 1 while `task` runs. The task never starts synchronously. */
  async run<T>(task: () => Promise<T>): Promise<T> {
    await this.acquire();
    try {
      return await task();
    } finally {
      this.release();
    }
  }

  private admitWaiters(): void {
    // A waiter may release at once. With recursion, thousands of those would overflow the stack.
    if (this.isAdmitting) return;
    this.isAdmitting = true;
    try {
      for (const waiter of this.waiters) {
        if (this.heldWeight >= this.capacity) break;
        this.waiters.delete(waiter);
        this.heldWeight += waiter.weight;
        waiter.onAcquired();
      }
    } finally {
      this.isAdmitting = false;
    }
  }
}
