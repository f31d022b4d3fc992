/**
 * The run queue of a node's jobs (rule R48). A job is a Redis command, pipeline or script. One
 * ReadIndex round or commit can make hundreds of jobs ready at once. Each is short, but together they
 * would block the event loop for longer than the election timeout. So they share one time slice of
 * 5 ms per event-loop tick.
 *
 * Readers and writers wait in two FIFO queues, called lanes, which are served in turn. A waiting
 * writer blocks other writers of its slot, so it must not wait behind a backlog of readers.
 */
import { timeSliceMs, type SliceClock } from './time-slice.js';

/** Limits the `setImmediate` callbacks per tick. Those that run after the time slice start no job. */
const callbacksPerTickMax = 256;
/**
 * Short jobs start in groups, so that their replies are written together: one at a time, HGET is a
 * third slower. This limit bounds the stall when long jobs suddenly follow short ones.
 */
const groupLengthMax = 32;

export interface Lane {
  /** Calls `run` at the end of this tick, or of a later one if other jobs use up the slice. */
  readonly add: (run: () => void) => void;
  /** Works like `add`, for a job that continues after an `await`. */
  readonly wait: () => Promise<void>;
}

type Waiting = (() => void)[];

interface Slice {
  readonly startMs: number;
  jobCount: number;
}

export class RunQueue {
  private static readonly byClock = new WeakMap<SliceClock, RunQueue>();
  readonly reads: Lane;
  readonly writes: Lane;
  private readonly clock: SliceClock;
  /** The waiting jobs of both lanes. The first lane is served next. */
  private readonly lanes: [Waiting, Waiting] = [[], []];
  private scheduledCount = 0;
  private groupLength = 1;
  /** This tick's time slice, or undefined if no job has run in this tick. */
  private slice: Slice | undefined;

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
   * Each group of jobs gets its own callback, because Node.js finishes a callback's microtasks before
   * the next callback. The clock then shows the time that earlier jobs took, including their awaits.
   */
  private schedule(): void {
    const [one, other] = this.lanes;
    while (
      this.scheduledCount < callbacksPerTickMax &&
      this.scheduledCount * this.groupLength < one.length + other.length
    ) {
      this.scheduledCount++;
      this.clock.atEndOfTick(this.runGroup);
    }
  }

  private readonly runGroup = (): void => {
    this.scheduledCount--;
    const nowMs = this.clock.monotonicMs();
    const slice = this.slice ?? this.startSlice(nowMs);
    if (nowMs - slice.startMs < timeSliceMs)
      for (let n = 0; n < this.groupLength && this.runNext(); n++) slice.jobCount++;
    this.schedule();
  };

  /** Starts the next job. Returns false if none is waiting. */
  private runNext(): boolean {
    const [next, other] = this.lanes;
    if (next.length > 0) this.lanes.reverse();
    const run = next.shift() ?? other.shift();
    run?.();
    return run !== undefined;
  }

  /**
   * Starts this tick's time slice. The next tick measures how long its jobs took, and from that sets
   * how many jobs may start together.
   */
  private startSlice(startMs: number): Slice {
    const slice = { startMs, jobCount: 0 };
    this.slice = slice;
    this.clock.atEndOfTick(() => {
      this.slice = undefined;
      const growth = Math.min(2, timeSliceMs / (this.clock.monotonicMs() - startMs));
      this.groupLength = Math.max(1, Math.min(Math.floor(slice.jobCount * growth), groupLengthMax));
    });
    return slice;
  }
}
