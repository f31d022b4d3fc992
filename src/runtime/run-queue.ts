/**
 * The run queue of a node's jobs. A job is a Redis command, pipeline or script. One
 * ReadIndex round or commit can make hundreds of jobs ready at once. Each is short, but together they
 * would block the event loop for longer than the election timeout. So they share one time slice of
 * 5 ms per event-loop tick.
 *
 * Readers and writers have separate lanes, because a waiting writer blocks other writers of its slot.
 * Each lane has one FIFO queue for jobs that are about to start, and one for long jobs that have
 * yielded. The four queues are served in turn, so a backlog in one does not starve the others.
 *
 * Loops over stored data have a separate slice (time-slice.ts). A loop runs until its slice is used up,
 * so a common one would leave hardly any time for jobs.
 */
import { timeSliceMs, type Pause, type SliceClock } from './time-slice.js';

/** Limits the `setImmediate` callbacks per tick. Those that run after the time slice start no job. */
const callbacksPerTickMax = 256;
/**
 * Short jobs start in groups, so that their replies are written together: one at a time, HGET is a
 * third slower. This limit bounds the stall when long jobs suddenly follow short ones.
 */
const groupLengthMax = 32;

export interface Lane {
  /** Resolves when the job may run: in this event-loop tick, or later if its 5 ms are used up. */
  readonly wait: () => Promise<void>;
  /**
   * Returns the function with which one long job yields. The job keeps its place in the queue, so long
   * jobs finish one after another, unless they wait for a disk or another node. If they took turns,
   * all would hold their partial results in memory.
   *
   * A job that loads keys goes first, because it may be a script. A script's time limit includes its
   * waits, and it may occupy the Lua thread that other scripts need.
   */
  readonly createPause: (job?: { readonly loadsKeys?: boolean }) => Pause;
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
  private readonly queues: Waiting[] = [];
  /** The index of the queue that is served next. */
  private nextQueue = 0;
  private waitingCount = 0;
  private scheduledCount = 0;
  private groupLength = 1;
  /** This tick's time slice, or undefined if no job has run in this tick. */
  private slice: Slice | undefined;

  private constructor(clock: SliceClock) {
    this.clock = clock;
    this.writes = this.createLane();
    this.reads = this.createLane();
  }

  /** Returns the queue that all users of this clock share, because they share an event loop. */
  static of(clock: SliceClock): RunQueue {
    const queue = RunQueue.byClock.get(clock) ?? new RunQueue(clock);
    RunQueue.byClock.set(clock, queue);
    return queue;
  }

  private createLane(): Lane {
    const [starting, yielded]: [Waiting, Waiting] = [[], []];
    this.queues.push(starting, yielded);
    const createPause: Lane['createPause'] = (job) => {
      let count = job?.loadsKeys === true ? 1 : 0;
      return () => this.waitIn(yielded, count++ === 0 ? 'back' : 'front');
    };
    return { wait: () => this.waitIn(starting, 'back'), createPause };
  }

  private waitIn(queue: Waiting, end: 'front' | 'back'): Promise<void> {
    return new Promise((resume) => {
      if (end === 'front') queue.unshift(resume);
      else queue.push(resume);
      this.waitingCount++;
      this.schedule();
    });
  }

  /**
   * Each group of jobs gets its own callback, because Node.js finishes a callback's microtasks before
   * the next callback. The clock then shows the time that earlier jobs took, including their awaits.
   */
  private schedule(): void {
    while (
      this.scheduledCount < callbacksPerTickMax &&
      this.scheduledCount * this.groupLength < this.waitingCount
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
    if (this.waitingCount === 0) return false;
    let run: (() => void) | undefined;
    while (run === undefined) {
      run = this.queues[this.nextQueue]?.shift();
      this.nextQueue = (this.nextQueue + 1) % this.queues.length;
    }
    this.waitingCount--;
    run();
    return true;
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
