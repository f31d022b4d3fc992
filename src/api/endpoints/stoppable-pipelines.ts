/**
 * Ends the Pipelines of a node that stops, on either endpoint. Each takes no further batch, answers those that it has
 * begun, and ends with a status that says that every batch without a reply was not applied.
 */
import type { BatchRequest } from '../../../proto/messages.js';
import { KvError } from '../../errors.js';
import type { Clock } from '../../observe/clock.js';
import type { StreamMethods } from './stream-methods.js';

const noMore = { done: true, value: undefined } as const;

interface Running {
  /** The client has ended its request, and all batches were taken. */
  isWhole: boolean;
  /** Ends the wait for the next batch. */
  wake: (result: typeof noMore) => void;
  /** Ends the call without waiting for its batches. */
  fail: (error: KvError) => void;
}

export class StoppablePipelines {
  private readonly method: StreamMethods['pipeline'];
  private readonly clock: Clock;
  private readonly running = new Set<Running>();
  private isStopping = false;

  /** `method` resolves when its requests have ended and it has answered all of them. */
  constructor(method: StreamMethods['pipeline'], clock: Clock) {
    this.method = method;
    this.clock = clock;
  }

  readonly serve: StreamMethods['pipeline'] = async (requests, sink) => {
    const call: Running = { isWhole: false, wake: () => undefined, fail: () => undefined };
    const source = requests[Symbol.asyncIterator]();
    // A race with one promise for the stop would keep every batch of the stream in memory.
    const next = (): Promise<IteratorResult<BatchRequest>> =>
      new Promise((resolve, reject) => {
        call.wake = resolve;
        if (this.isStopping) resolve(noMore);
        else
          source.next().then((result) => {
            call.isWhole = result.done === true;
            resolve(result);
          }, reject);
      });
    this.running.add(call);
    try {
      await new Promise<void>((resolve, reject) => {
        call.fail = reject;
        this.method({ [Symbol.asyncIterator]: () => ({ next }) }, sink).then(resolve, reject);
      });
    } finally {
      this.running.delete(call);
    }
    if (this.isStopping && !call.isWhole)
      throw new KvError(
        'the node is shutting down: batches without a reply were not applied; send them to another node',
        { code: 'KV_UNAVAILABLE', outcome: 'notApplied' },
      );
  };

  /** A Pipeline whose batches take longer than `graceMs` ends with an unknown outcome. */
  stop(graceMs: number): void {
    this.isStopping = true;
    for (const { wake } of this.running) wake(noMore);
    if (this.running.size === 0) return;
    this.clock.after(graceMs, () => {
      const error = new KvError(
        'the node is shutting down: batches without a reply may have been applied; retry with the same session, or read',
        { code: 'KV_UNKNOWN_OUTCOME', outcome: 'unknown' },
      );
      for (const { fail } of this.running) fail(error);
    });
  }
}
