/**
 * Backpressure from the storage engine. When compaction lags, RocksDB stalls inside a write, which
 * blocks the event loop and all heartbeats. To prevent that, writers wait on a timer as the backlog
 * grows: first bulk work, then leaders' proposals, and last the apply loop, which is the only way
 * to slow a follower.
 *
 * At its threshold a writer gets 64 MiB/s, halved for each further 0.05 of backlog (one file in
 * level 0). For example, proposals get 16 MiB/s at a backlog of 0.8. The rate therefore settles
 * near the speed of compaction, without measuring the disk.
 */
import type { Engine } from '../../storage/index.js';
import { MiB } from '../runtime/bytes.js';
import type { Clock } from '../runtime/clock.js';
import { sleep } from '../runtime/waits.js';
import { WriteBarrier } from './write-barrier.js';

/**
 * The compaction backlog at which each kind of writer is throttled. At 1 the engine itself stalls.
 */
const backlogThresholds = { bulk: 0.5, proposal: 0.7, apply: 0.9 } as const;
export type WriterKind = keyof typeof backlogThresholds;

/** The write rate that is allowed when the backlog is exactly at a writer's threshold. */
const initialBytesPerMs = (64 * MiB) / 1000;
const backlogStepThatHalvesRate = 0.05;
/** The maximum delay of one write. It must stay below the 2 s timeout of a slot migration step. */
const delayMsMax = 1000;
/** The backlog is cached for this long, because reading it takes the engine's lock. */
const backlogSampleIntervalMs = 50;
/** Delays below this minimum are not worth a timer. */
const delayMsMin = 2;
/** The interval at which a delayed writer reports progress through `onStep`. */
const progressIntervalMs = 100;

export class WriteThrottle {
  private readonly engine: Pick<Engine, 'backlog'>;
  private readonly clock: Pick<Clock, 'monotonicMs' | 'after'>;
  /** The last sample of the compaction backlog, from 0 (none) to 1 (the engine stalls). */
  private backlog = 0;
  private backlogSampledAtMs = Number.NEGATIVE_INFINITY;

  constructor(engine: WriteThrottle['engine'], clock: WriteThrottle['clock']) {
    this.engine = engine;
    this.clock = clock;
  }

  isThrottling(kind: WriterKind): boolean {
    const nowMs = this.clock.monotonicMs();
    if (nowMs - this.backlogSampledAtMs >= backlogSampleIntervalMs) {
      this.backlogSampledAtMs = nowMs;
      this.backlog = this.engine.backlog();
    }
    return this.backlog >= backlogThresholds[kind];
  }

  /** Returns the delay for a write of `bytes`, which is 0 while compaction keeps up. */
  delayMs(kind: WriterKind, bytes: number): number {
    if (!this.isThrottling(kind)) return 0;
    const halvings = (this.backlog - backlogThresholds[kind]) / backlogStepThatHalvesRate;
    return Math.min(delayMsMax, (bytes / initialBytesPerMs) * 2 ** halvings);
  }

  /**
   * Waits for `delayMs`, or until the backlog drops below the threshold. Rejects if `onStep`
   * throws.
   */
  async wait(kind: WriterKind, bytes: number, onStep?: () => void): Promise<void> {
    let remainingMs = this.delayMs(kind, bytes);
    for (
      ;
      remainingMs >= delayMsMin && this.isThrottling(kind);
      remainingMs -= progressIntervalMs
    ) {
      await sleep(this.clock, Math.min(remainingMs, progressIntervalMs));
      onStep?.();
    }
  }
}

/**
 * Throttles one leader's proposals while compaction lags. Each appended command adds a delay, and
 * later proposals queue in order until that delay has passed.
 */
export class ProposalThrottle {
  /** Queues the delayed proposals. The driver ends this barrier early when leadership changes. */
  barrier: WriteBarrier | undefined;
  private accumulatedDelayMs = 0;
  private readonly node: { readonly throttle: WriteThrottle; readonly clock: Pick<Clock, 'after'> };
  private readonly waitingBytesMax: number;

  constructor(node: ProposalThrottle['node'], waitingBytesMax: number) {
    this.node = node;
    this.waitingBytesMax = waitingBytesMax;
  }

  /**
   * Adds the delay for an appended command of `bytes`. Once the accumulated delay is worth a timer,
   * a write barrier holds back further proposals for that long.
   */
  recordAppendedBytes(bytes: number): void {
    this.accumulatedDelayMs += this.node.throttle.delayMs('proposal', bytes);
    if (this.accumulatedDelayMs < delayMsMin) return;
    const barrier = new WriteBarrier(this.waitingBytesMax, () => {
      cancel();
      this.barrier = undefined;
    });
    const cancel = this.node.clock.after(this.accumulatedDelayMs, () => {
      barrier.end();
    });
    this.barrier = barrier;
    this.accumulatedDelayMs = 0;
  }
}
