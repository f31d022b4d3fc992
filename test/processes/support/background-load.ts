/**
 * A closed-loop load with a rate limit. Each worker repeats a step, one at a time, and starts two
 * steps at least `workers / perSecond` seconds apart. A worker that has fallen behind does not catch
 * up. The first step that throws ends the load, and fails the test.
 *
 * A slow machine reaches a lower rate, so a test waits for steps and never asserts their number.
 *
 * @example
 * const put = ({ worker }: StepPosition) => client.put({ key: bytes(`key-${worker}`), value });
 * await withLoad({ perSecond: 50, workers: 4 }, put, async (load) => {
 *   await load.withoutPauses(() => cluster.kill(leader));
 *   await load.waitForSteps();
 * });
 */
import { processClock, type Clock } from '../../../src/runtime/clock.js';
import { pollUntil } from '../../../src/runtime/retry.js';
import { nextTick, sleep, withTimeout } from '../../../src/runtime/waits.js';

/** A load that nobody has stopped, as after a test's timeout, fails after this time. */
export const loadMsMax = 30 * 60_000;
/** The steps that are in flight when a load stops must end within this time. */
export const stopMsMax = 60_000;
const pollIntervalMs = 20;

/** A step returns this after an error that the test tolerates. `waitForSteps` ignores such a step. */
export const noProgress: unique symbol = Symbol('no progress');

export interface LoadOptions {
  /** The most steps that all workers together start in a second. `Infinity` means no pauses. */
  readonly perSecond: number;
  /** The most steps that are in flight at once. Default: 1. */
  readonly workers?: number;
  readonly clock?: Clock;
}

export interface StepPosition {
  /** The number of the worker, from 0. */
  readonly worker: number;
  /** The number of steps that this worker has run before. */
  readonly turn: number;
}

export type Step = (position: StepPosition) => Promise<unknown>;

interface Worker {
  completed: number;
  isInStep: boolean;
  /** Aborting this ends the worker's current pause. */
  pause: AbortController | undefined;
}

export class BackgroundLoad {
  private readonly clock: Clock;
  private readonly workers: readonly Worker[];
  private readonly ended: Promise<unknown>;
  private failure: { readonly error: unknown } | undefined;
  private isStopped = false;
  private isPaced = true;

  /** Starts the load. The caller must end it with `stop` or `stopAfter`, or use `withLoad`. */
  constructor({ perSecond, workers = 1, clock = processClock }: LoadOptions, step: Step) {
    if (!(perSecond > 0 && workers >= 1))
      throw new RangeError(`a load needs a rate and workers, not ${perSecond} and ${workers}`);
    this.clock = clock;
    this.workers = Array.from({ length: workers }, () => ({
      completed: 0,
      isInStep: false,
      pause: undefined,
    }));
    this.ended = Promise.all(
      this.workers.map((worker, index) =>
        this.repeat(worker, index, 1000 / perSecond, step).catch((error: unknown) => {
          this.failure ??= { error };
          this.abort();
        }),
      ),
    );
  }

  /** Waits until every worker has completed `count` steps that began after this call. */
  async waitForSteps(count = 1, timeoutMs = 30_000): Promise<void> {
    const goals = this.workers.map(({ completed, isInStep }) => completed + count + +isInStep);
    const listLate = (): number[] =>
      goals.flatMap((goal, index) => ((this.workers[index]?.completed ?? 0) < goal ? index : []));
    const isReached = await pollUntil(this.clock, { intervalMs: pollIntervalMs, timeoutMs }, () => {
      this.throwIfFailed();
      if (this.isStopped) throw new Error('the load has been stopped, so no step will follow');
      return listLate().length === 0;
    });
    if (isReached === undefined)
      throw new Error(`workers ${listLate().join()} did not do ${count} steps in ${timeoutMs} ms`);
  }

  /**
   * Runs `work` while every worker has a step in flight nearly all the time. It is for the moment
   * at which requests must race with a fault. Calls must not overlap.
   */
  async withoutPauses<T>(work: () => Promise<T>): Promise<T> {
    this.isPaced = false;
    this.endPauses();
    try {
      await this.waitForSteps();
      return await work();
    } finally {
      this.isPaced = true;
    }
  }

  throwIfFailed(): void {
    if (this.failure !== undefined) throw this.failure.error;
  }

  /** Ends the load, and waits for the steps in flight. Rejects if any step has failed. */
  async stop(): Promise<void> {
    this.abort();
    await withTimeout(this.clock, stopMsMax, this.ended, () => {
      this.failure ??= { error: new Error(`a step still runs ${stopMsMax} ms after the stop`) };
    });
    this.throwIfFailed();
  }

  /** Runs `work`, and then stops the load. Rejects if either has failed, with both errors if both have. */
  async stopAfter<T>(work: (load: BackgroundLoad) => Promise<T>): Promise<T> {
    let result: T;
    try {
      result = await work(this);
    } catch (error) {
      await this.stop().catch((failure: unknown) => {
        if (failure === error) return;
        const message = `${String(error)}\nThe load has also failed: ${String(failure)}`;
        throw new AggregateError([error, failure], message, { cause: error });
      });
      throw error;
    }
    await this.stop();
    return result;
  }

  /** Starts no further step, and reports nothing. It is for clean-up code that also runs after a failure. */
  abort(): void {
    this.isStopped = true;
    this.endPauses();
  }

  private endPauses(): void {
    for (const { pause } of this.workers) pause?.abort();
  }

  /** The workers start `spacingMs` apart, so that their steps spread evenly over time. */
  private async repeat(
    worker: Worker,
    index: number,
    spacingMs: number,
    step: Step,
  ): Promise<void> {
    const startMs = this.clock.monotonicMs();
    let dueMs = startMs + index * spacingMs;
    for (let turn = 0; ; turn++) {
      await this.pauseUntil(worker, dueMs);
      if (this.isStopped) return;
      const nowMs = this.clock.monotonicMs();
      if (nowMs - startMs > loadMsMax)
        throw new Error(`nobody stopped the load in ${loadMsMax} ms`);
      dueMs = nowMs + this.workers.length * spacingMs;
      worker.isInStep = true;
      if ((await step({ worker: index, turn })) !== noProgress) worker.completed++;
      worker.isInStep = false;
    }
  }

  /** Always yields to the event loop, which a step that does no I/O would otherwise block. */
  private pauseUntil(worker: Worker, dueMs: number): Promise<void> {
    const pauseMs = dueMs - this.clock.monotonicMs();
    if (pauseMs <= 0 || !this.isPaced || this.isStopped) return nextTick(this.clock);
    worker.pause = new AbortController();
    return sleep(this.clock, pauseMs, worker.pause.signal);
  }
}

/** Repeats `step` until `work` has ended. Rejects if either of them fails. */
export function withLoad<T>(
  options: LoadOptions,
  step: Step,
  work: (load: BackgroundLoad) => Promise<T>,
): Promise<T> {
  return new BackgroundLoad(options, step).stopAfter(work);
}

/** Starts a load that has one worker for each element of `items`, such as a key or a connection. */
export function startLoadForEach<T>(
  items: readonly T[],
  perSecond: number,
  step: (item: T, turn: number) => Promise<unknown>,
): BackgroundLoad {
  return new BackgroundLoad({ perSecond, workers: items.length }, ({ worker, turn }) =>
    step(items[worker] as T, turn),
  );
}
