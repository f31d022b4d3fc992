/**
 * The run queue of a node's jobs (rule R48). One ReadIndex round or commit can make hundreds of jobs
 * ready at once. Each is short, but together they would block the event loop for longer than the
 * election timeout. So they share one time slice per tick.
 *
 * Jobs that may write have their own lane, because they keep other writers out of their slot while
 * they wait. The two lanes alternate, and each is served in arrival order.
 */
import { timeSliceMs, type SliceClock } from './time-slice.js';

/** Limits the callbacks that one tick schedules, because those that miss the slice are wasted. */
const callbacksPerTickMax = 256;

export interface Lane {
  /** Calls `run` at the end of this tick, or of a later one if other jobs use up the slice. */
  readonly add: (run: () => void) => void;
  /** Works like `add`, for a job that continues after an `await`. */
  readonly wait: () => Promise<void>;
}

type Waiting = (() => void)[];

export class RunQueue {
  private static readonly byClock = new WeakMap<SliceClock, RunQueue>();
  readonly reads: Lane;
  readonly writes: Lane;
  private readonly clock: SliceClock;
  /** The waiting jobs of both lanes. The first lane is served next. */
  private readonly lanes: [Waiting, Waiting] = [[], []];
  private scheduledCount = 0;
  /** The end of this tick's time slice, or undefined if no job has run in this tick. */
  private sliceEndMs: number | undefined;

  private constructor(clock: SliceClock) {
    this.clock = clock;
    this.writes = this.createLane(this.lanes[0]);
    this.reads = this.createLane(this.lanes[1]);
  }

  /** Returns the queue that all users of this clock share, because they share an event loop. */
  static of(clock: SliceClock): RunQueue {
    const queue = RunQueue.byClock.get(clock) ?? new RunQueue(clock);
    RunQueue.byClock.set(clock, queue);
    return queue;
  }

  private createLane(waiting: Waiting): Lane {
    const add = (run: () => void): void => {
      waiting.push(run);
      this.schedule();
    };
    return { add, wait: () => new Promise(add) };
  }

  /**
   * Each job gets its own callback, because Node.js finishes a callback's microtasks before the next
   * callback. The clock then shows the time that the earlier jobs took, including their awaits.
   */
  private schedule(): void {
    const [one, other] = this.lanes;
    while (this.scheduledCount < Math.min(one.length + other.length, callbacksPerTickMax)) {
      this.scheduledCount++;
      this.clock.atEndOfTick(this.runNext);
    }
  }

  private readonly runNext = (): void => {
    this.scheduledCount--;
    const nowMs = this.clock.monotonicMs();
    if (nowMs < (this.sliceEndMs ?? this.startSlice(nowMs))) this.takeNext()?.();
    this.schedule();
  };

  private takeNext(): (() => void) | undefined {
    const [next, other] = this.lanes;
    if (next.length === 0) return other.shift();
    this.lanes.reverse();
    return next.shift();
  }

  private startSlice(nowMs: number): number {
    this.sliceEndMs = nowMs + timeSliceMs;
    this.clock.atEndOfTick(() => {
      this.sliceEndMs = undefined;
    });
    return nowMs + timeSliceMs;
  }
}
