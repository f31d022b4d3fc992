/**
 * The run queue of a node's jobs (rule R48). One ReadIndex round or commit can make hundreds of jobs
 * ready at once. Each is short, but together they would block the event loop for longer than the
 * election timeout. So they run in arrival order, for one time slice per tick.
 */
import { timeSliceMs, type SliceClock } from './time-slice.js';

/** More jobs than this rarely fit into a slice, and each scheduled callback costs time. */
const jobsPerTickMax = 256;

export class RunQueue {
  private static readonly byClock = new WeakMap<SliceClock, RunQueue>();
  private readonly clock: SliceClock;
  private readonly waiting: (() => void)[] = [];
  private scheduledCount = 0;
  /** The end of this tick's time slice, or undefined if no job has run in this tick. */
  private sliceEndMs: number | undefined;

  private constructor(clock: SliceClock) {
    this.clock = clock;
  }

  /** Returns the queue that all users of this clock share, because they share an event loop. */
  static of(clock: SliceClock): RunQueue {
    const queue = RunQueue.byClock.get(clock) ?? new RunQueue(clock);
    RunQueue.byClock.set(clock, queue);
    return queue;
  }

  /** Calls `run` at the end of this tick, or of a later one if earlier jobs use up the slice. */
  readonly add = (run: () => void): void => {
    this.waiting.push(run);
    this.schedule();
  };

  /** Works like `add`, for a job that continues after an `await`. */
  wait(): Promise<void> {
    return new Promise(this.add);
  }

  /**
   * Each job gets its own callback, because Node.js finishes a callback's microtasks before the next
   * callback. The clock then shows the time that the earlier jobs took, including their awaits.
   */
  private schedule(): void {
    while (this.scheduledCount < Math.min(this.waiting.length, jobsPerTickMax)) {
      this.scheduledCount++;
      this.clock.atEndOfTick(this.runNext);
    }
  }

  private readonly runNext = (): void => {
    this.scheduledCount--;
    const nowMs = this.clock.monotonicMs();
    if (nowMs < (this.sliceEndMs ?? this.startSlice(nowMs))) this.waiting.shift()?.();
    this.schedule();
  };

  private startSlice(nowMs: number): number {
    this.sliceEndMs = nowMs + timeSliceMs;
    this.clock.atEndOfTick(() => {
      this.sliceEndMs = undefined;
    });
    return nowMs + timeSliceMs;
  }
}
