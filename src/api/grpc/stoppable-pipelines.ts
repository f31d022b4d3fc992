/**
 * Drains Pipeline streams when the node shuts down, on either listener. Each stream stops reading
 * batches and answers those that it has started. Its final status then tells the client that every
 * batch without a reply was not applied.
 */
import type { BatchRequest } from '../../../proto/messages.js';
import { unavailableError, unknownOutcomeError, type KvError } from '../../runtime/errors.js';
import type { Clock } from '../../runtime/clock.js';
import type { StreamMethods } from './stream-methods.js';

const endOfRequests = { done: true, value: undefined } as const;

interface ActivePipeline {
  /** True once the client has ended its side of the stream and all its batches have been read. */
  isRequestComplete: boolean;
  /** Interrupts the wait for the next batch, as if the requests had ended. */
  wake: (result: typeof endOfRequests) => void;
  /** Fails the call without waiting for its running batches. */
  fail: (error: KvError) => void;
}

export class StoppablePipelines {
  private readonly pipelineHandler: StreamMethods['pipeline'];
  private readonly clock: Clock;
  private readonly activePipelines = new Set<ActivePipeline>();
  private isStopping = false;

  /**
   * `method` is the Pipeline handler. It must resolve once its requests have ended and all of them
   * are answered.
   */
  constructor(method: StreamMethods['pipeline'], clock: Clock) {
    this.pipelineHandler = method;
    this.clock = clock;
  }

  readonly serve: StreamMethods['pipeline'] = async (requests, sink) => {
    const call: ActivePipeline = {
      isRequestComplete: false,
      wake: () => undefined,
      fail: () => undefined,
    };
    const source = requests[Symbol.asyncIterator]();
    // Avoid `Promise.race` with a shared stop promise, which would keep every batch of the stream
    // in memory.
    const next = (): Promise<IteratorResult<BatchRequest>> =>
      new Promise((resolve, reject) => {
        call.wake = resolve;
        if (this.isStopping) resolve(endOfRequests);
        else
          source.next().then((result) => {
            call.isRequestComplete = result.done === true;
            resolve(result);
          }, reject);
      });
    this.activePipelines.add(call);
    try {
      await new Promise<void>((resolve, reject) => {
        call.fail = reject;
        this.pipelineHandler({ [Symbol.asyncIterator]: () => ({ next }) }, sink).then(
          resolve,
          reject,
        );
      });
    } finally {
      this.activePipelines.delete(call);
    }
    if (this.isStopping && !call.isRequestComplete)
      throw unavailableError(
        'the node is shutting down: batches without a reply were not applied; send them to another node',
      );
  };

  /**
   * Starts draining all Pipeline streams. A stream whose batches take longer than `graceMs` fails
   * with outcome `unknown`.
   */
  stop(graceMs: number): void {
    this.isStopping = true;
    for (const { wake } of this.activePipelines) wake(endOfRequests);
    if (this.activePipelines.size === 0) return;
    this.clock.after(graceMs, () => {
      const error = unknownOutcomeError(
        'the node is shutting down: batches without a reply may have been applied; retry with the same session, or read',
      );
      for (const { fail } of this.activePipelines) fail(error);
    });
  }
}
