/**
 * Starts the independent operations of a long request in groups, called *waves*. If all
 * started at once, decoding, applying and answering them would each block a node's event loop.
 *
 * A wave starts when all earlier operations are answered, but at the latest after `waitMsMax`, so that
 * a locked slot or a dead shard cannot hold up the others. No wave starts after the request has ended.
 */
import type { Cancel, Clock } from '../../runtime/clock.js';

export interface WaveLimits {
  /** The number of operations in a wave. */
  readonly length: number;
  readonly waitMsMax: number;
}

/** A wave of puts takes each node about 10 ms. */
export const batchWaves: WaveLimits = { length: 500, waitMsMax: 200 };
/**
 * These waves are smaller, because each renewal is routed separately. They follow sooner, because a
 * delayed renewal can lose its lease.
 */
export const renewalWaves: WaveLimits = { length: 250, waitMsMax: 10 };

export interface WaveRequest {
  readonly operationCount: number;
  hasEnded(): boolean;
  /** Starts the operations from index `start` up to, but not including, `end`. */
  startOperations(start: number, end: number): void;
}

export class Waves {
  private readonly clock: Clock;
  private readonly limits: WaveLimits;
  private readonly request: WaveRequest;
  private startedCount = 0;
  private answeredCount = 0;
  /** Set while the next wave waits for the answers to earlier operations. */
  private cancelTimer: Cancel | undefined;

  constructor(clock: Clock, limits: WaveLimits, request: WaveRequest) {
    this.clock = clock;
    this.limits = limits;
    this.request = request;
  }

  /** Starts the next wave. The caller starts only the first, and the others are scheduled automatically. */
  startWave(): void {
    const { request, limits, startedCount: start } = this;
    this.startedCount = Math.min(start + limits.length, request.operationCount);
    if (this.startedCount < request.operationCount)
      this.cancelTimer = this.clock.after(limits.waitMsMax, () => this.scheduleWave());
    request.startOperations(start, this.startedCount);
  }

  /** Called when an operation is answered, which may happen synchronously within `startOperations`. */
  onAnswer(): void {
    if (++this.answeredCount === this.startedCount) this.scheduleWave();
  }

  private scheduleWave(): void {
    if (this.cancelTimer === undefined) return;
    this.cancelTimer();
    this.cancelTimer = undefined;
    this.clock.atEndOfTick(() => {
      if (!this.request.hasEnded()) this.startWave();
    });
  }
}
