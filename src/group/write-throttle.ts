/**
 * Flow control for the engine. When compaction lags, RocksDB sleeps inside a write, which stops the event loop and with
 * it all heartbeats. So writers wait on a timer before it comes to that: bulk work first, then the proposals of leaders,
 * and last the apply loop, which is all that slows a follower.
 *
 * From its threshold on, each writer gets 64 MiB/s, halved for each further 0.05 of backlog (one file in level 0). The
 * rate therefore settles near what compaction achieves, and needs no measurement of the disk.
 */
import type { Engine } from '../../storage/index.js';
import { MiB } from '../bytes.js';
import type { Clock } from '../observe/clock.js';
import { WriteBarrier } from './write-barrier.js';

/** The engine's backlog from which each kind of writer is slowed; at 1 the engine itself stalls. */
const thresholds = { bulk: 0.5, proposal: 0.7, apply: 0.9 } as const;
export type WriterKind = keyof typeof thresholds;

const initialBytesPerMs = (64 * MiB) / 1000;
const backlogPerHalving = 0.05;
/** The longest wait for one write. A step of a migration must be answered within 2 s. */
const delayMsMax = 1000;
/** Asking the engine takes its lock, so the answer is used for this long. */
const sampleEveryMs = 50;
/** Shorter delays are not worth a timer. */
const delayMsMin = 2;
/** A waiting writer shows that it is alive this often. */
const waitStepMs = 100;

export class WriteThrottle {
  private readonly engine: Pick<Engine, 'backlog'>;
  private readonly clock: Pick<Clock, 'monotonicMs' | 'after'>;
  private backlog = 0;
  private sampledMs = Number.NEGATIVE_INFINITY;

  constructor(engine: WriteThrottle['engine'], clock: WriteThrottle['clock']) {
    this.engine = engine;
    this.clock = clock;
  }

  isThrottling(kind: WriterKind): boolean {
    const nowMs = this.clock.monotonicMs();
    if (nowMs - this.sampledMs >= sampleEveryMs) {
      this.sampledMs = nowMs;
      this.backlog = this.engine.backlog();
    }
    return this.backlog >= thresholds[kind];
  }

  /** Returns how long a writer must wait for so many bytes: 0 while compaction keeps up. */
  delayMs(kind: WriterKind, bytes: number): number {
    if (!this.isThrottling(kind)) return 0;
    const halvings = (this.backlog - thresholds[kind]) / backlogPerHalving;
    return Math.min(delayMsMax, (bytes / initialBytesPerMs) * 2 ** halvings);
  }

  /** Waits for `delayMs`, or until the backlog is gone. If `onStep` throws, this rejects. */
  async wait(kind: WriterKind, bytes: number, onStep?: () => void): Promise<void> {
    let remainingMs = this.delayMs(kind, bytes);
    for (; remainingMs >= delayMsMin && this.isThrottling(kind); remainingMs -= waitStepMs) {
      await new Promise<void>((resolve) => {
        this.clock.after(Math.min(remainingMs, waitStepMs), resolve);
      });
      onStep?.();
    }
  }
}

/** The throttle of one leader: after a proposal, the next ones wait in their order until its delay is over (R49). */
export class ProposalThrottle {
  /** Takes the proposals that must wait. The driver ends it early when leadership changes. */
  barrier: WriteBarrier | undefined;
  private owedMs = 0;
  private readonly node: { readonly throttle: WriteThrottle; readonly clock: Pick<Clock, 'after'> };
  private readonly waitingBytesMax: number;

  constructor(node: ProposalThrottle['node'], waitingBytesMax: number) {
    this.node = node;
    this.waitingBytesMax = waitingBytesMax;
  }

  /** Called after a command of this size was appended. */
  charge(bytes: number): void {
    this.owedMs += this.node.throttle.delayMs('proposal', bytes);
    if (this.owedMs < delayMsMin) return;
    const barrier = new WriteBarrier(this.waitingBytesMax, () => {
      cancel();
      this.barrier = undefined;
    });
    const cancel = this.node.clock.after(this.owedMs, () => {
      barrier.end();
    });
    this.barrier = barrier;
    this.owedMs = 0;
  }
}
