/**
 * Batches the single-key requests that arrive from all connections in one event-loop tick, with one
 * batch per shard. Each request still gets its own result or error. For example, 50 clients that
 * each send a GET to one shard cause one read request.
 *
 * Requests may overtake each other. A caller that needs an order must wait for the earlier reply.
 */
import { KiB } from '../../runtime/bytes.js';
import { KvError } from '../../runtime/errors.js';
import { isRoutingError } from '../../router/router.js';
import { toKvError } from '../../wire/status.js';

export interface RequestBatcherOptions<Q, A> {
  /** Returns the request's batch key. Requests with the same batch key can share a batch. */
  readonly getBatchKey: (request: Q) => unknown;
  readonly measureBytes: (request: Q) => number;
  /**
   * Sends a batch, and resolves to one result per request, in order. A rejection fails every
   * request of the batch.
   */
  readonly sendBatch: (requests: readonly Q[]) => Promise<readonly (A | KvError)[]>;
  /** Schedules `run` for the end of the current event-loop tick. */
  readonly atEndOfTick: (run: () => void) => void;
}

interface PendingRequest<Q, A> {
  readonly request: Q;
  readonly done: (result: A | KvError) => void;
}

interface Batch<Q, A> {
  readonly requests: PendingRequest<Q, A>[];
  bytes: number;
}

/** A batch has at most this many requests. */
const countMax = 256;
/** A batch has at most this size, but a larger request is sent alone. */
const bytesMax = 64 * KiB;

export class RequestBatcher<Q, A> {
  private readonly options: RequestBatcherOptions<Q, A>;
  private pendingRequests: PendingRequest<Q, A>[] = [];

  constructor(options: RequestBatcherOptions<Q, A>) {
    this.options = options;
  }

  /**
   * Adds a request to the current tick's batch. Calls `done` exactly once and never synchronously.
   */
  add(request: Q, done: PendingRequest<Q, A>['done']): void {
    if (this.pendingRequests.push({ request, done }) > 1) return;
    this.options.atEndOfTick(() => {
      const batches = this.splitIntoBatches(this.pendingRequests);
      this.pendingRequests = [];
      for (const { requests } of batches) void this.sendBatch(requests);
    });
  }

  private splitIntoBatches(all: readonly PendingRequest<Q, A>[]): readonly Batch<Q, A>[] {
    const { getBatchKey, measureBytes } = this.options;
    const batches: Batch<Q, A>[] = [];
    const openBatches = new Map<unknown, Batch<Q, A>>();
    for (const entry of all) {
      const key = getBatchKey(entry.request);
      const bytes = measureBytes(entry.request);
      const last = openBatches.get(key);
      if (last !== undefined && last.requests.length < countMax && last.bytes + bytes <= bytesMax) {
        last.requests.push(entry);
        last.bytes += bytes;
      } else {
        const batch = { requests: [entry], bytes };
        batches.push(batch);
        openBatches.set(key, batch);
      }
    }
    return batches;
  }

  private async sendBatch(batch: readonly PendingRequest<Q, A>[]): Promise<void> {
    let results: readonly (A | KvError)[];
    try {
      results = await this.options.sendBatch(batch.map(({ request }) => request));
    } catch (error) {
      const failed = toKvError(error);
      results = batch.map(() => failed);
    }
    results.forEach((result, n) => {
      const entry = batch[n];
      if (entry === undefined) return;
      if (result instanceof KvError && batch.length > 1 && shouldRetryAlone(result))
        void this.sendBatch([entry]);
      else entry.done(result);
    });
  }
}

/**
 * Returns whether a batched request may succeed if it is sent alone, because its slot has moved or
 * is locked, or the batch's reply was too large.
 */
function shouldRetryAlone(error: KvError): boolean {
  return error.outcome === 'notApplied' && (isRoutingError(error) || error.code === 'KV_TOO_LARGE');
}
