/**
 * Decides whether new writes linger in the client for a larger batch. Callers usually write again
 * as soon as they get a reply, and those writes scatter over all shards. Sent at once, they would
 * make many batches of two or three, and the nodes would spend their time on the fixed costs.
 *
 * Writes linger only behind many others of this client, so a lightly loaded client never waits.
 * Simply allowing one batch in flight per shard would cost 64 writers 15 % of their rate.
 */
import { inspect } from 'node:util';
import type { Cancel, Clock } from '../../runtime/clock.js';
import type { Operation } from './operation.js';

/**
 * Replies normally end the wait, so this limit is for a stalled shard. It must exceed the latency of
 * a write under load, because each early expiry splits the writers into smaller batches.
 */
export const lingerMsDefault = 20;
export const lingerRange = 'a whole number of milliseconds from 0 to 1000';
/**
 * New writes wait for a larger batch only while more than this many writes are in flight. With 64
 * writers, a lower limit gains nothing, and a limit of 28 loses 5 %.
 */
const writesInFlightMax = 16;
/** The queued writes are sent without further waiting once there are this many. */
const lengthMax = 128;
/** Large writes are sent without further waiting once they have this total size. */
const bytesMax = 64 * 1024;

type Queued = Pick<Operation, 'isWrite' | 'bytes' | 'deadline'>;

export class WriteLinger {
  private readonly clock: Clock;
  private readonly lingerMs: number;
  private readonly send: () => void;
  private inFlight = { writes: 0 };
  private cancelTimer: Cancel | undefined;

  /** `send` is called when writes have lingered for `lingerMs`. A time of 0 disables lingering. */
  constructor(clock: Clock, lingerMs: number, send: () => void) {
    this.clock = clock;
    this.lingerMs = lingerMs;
    this.send = send;
  }

  /** Counts the writes of a batch as in flight, until the returned function is called. */
  beginBatch(batch: readonly Queued[]): () => void {
    const { inFlight } = this;
    const writes = batch.reduce((count, { isWrite }) => count + Number(isWrite), 0);
    inFlight.writes += writes;
    return () => {
      inFlight.writes -= writes;
    };
  }

  /**
   * Returns true if the queued operations must wait. A queued read makes all of them be sent at
   * once. The caller must ask again after each new operation and each reply.
   */
  holds(queued: readonly Queued[]): boolean {
    const isBusy = this.lingerMs > 0 && this.inFlight.writes > writesInFlightMax;
    if (isBusy && this.canWait(queued))
      this.cancelTimer ??= this.clock.after(this.lingerMs, this.expire);
    else this.cancel();
    return this.cancelTimer !== undefined;
  }

  cancel(): void {
    this.cancelTimer?.();
    this.cancelTimer = undefined;
  }

  private canWait(queued: readonly Queued[]): boolean {
    // Lingering may use up at most half of the time that a write has left.
    const deadlineMin = this.clock.wallMs() + 2 * this.lingerMs;
    return (
      queued.length > 0 &&
      queued.length < lengthMax &&
      queued.every(({ isWrite, deadline }) => isWrite && deadline >= deadlineMin) &&
      queued.reduce((sum, { bytes }) => sum + bytes, 0) < bytesMax
    );
  }

  private readonly expire = (): void => {
    this.cancelTimer = undefined;
    // The writes in flight stop counting. Otherwise a stalled shard would delay every later write.
    this.inFlight = { writes: 0 };
    this.send();
  };
}

export function isLingerMs(value: unknown): boolean {
  return typeof value === 'number' && Number.isInteger(value) && value >= 0 && value <= 1000;
}

/** Throws RangeError for an invalid `lingerMs` option. */
export function checkLingerMs(value: unknown): void {
  if (!isLingerMs(value))
    throw new RangeError(`lingerMs must be ${lingerRange}, got ${inspect(value)}`);
}
