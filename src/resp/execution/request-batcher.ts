/**
 * Batches the single-key requests that arrive from all connections in one event-loop tick, with one
 * batch per shard. Each request still gets its own result or error. For example, 50 clients that
 * each send a GET to one shard cause one read request.
 *
 * Writes that are forwarded to a leader on another node also follow Nagle's algorithm: while a batch
 * is in flight to a shard, a few more writes wait here for its reply, and then travel together.
 * That costs little latency, because the leader would hold them until that batch has committed.
 *
 * Requests may overtake each other. A caller that needs an order must wait for the earlier reply.
 */
import { KiB } from '../../bytes.js';
import { KvError } from '../../errors.js';
import type { Cancel, Clock } from '../../observe/clock.js';
import { isRoutingError } from '../../router/dispatch.js';
import { TransientMap } from '../../transient-map.js';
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
  /**
   * Returns true if later requests with the same batch key should wait for the reply to this
   * request's batch, as with Nagle's algorithm in TCP.
   */
  readonly usesNagle: (request: Q) => boolean;
  readonly clock: Pick<Clock, 'after'>;
}

interface PendingRequest<Q, A> {
  readonly request: Q;
  readonly done: (result: A | KvError) => void;
}

interface Batch<Q, A> {
  readonly key: unknown;
  readonly requests: PendingRequest<Q, A>[];
  bytes: number;
}

/** The requests that wait for a batch in flight. */
interface NagleQueue<Q, A> {
  readonly requests: PendingRequest<Q, A>[];
  cancelTimer: Cancel | undefined;
}

/** At most this many requests wait for a shard's batch in flight. Any more are sent at once. */
export const nagleCountMax = 32;
/**
 * Requests wait at most this long for the batch in flight. That batch may be held up by a single
 * slot, such as one that is migrating, which must not delay the rest of its shard.
 */
export const nagleMsMax = 5;

/** The size limits of one batch. A request that exceeds the byte limit is sent alone. */
const [countMax, bytesMax] = [256, 64 * KiB];

export class RequestBatcher<Q, A> {
  private readonly options: RequestBatcherOptions<Q, A>;
  private pendingRequests: PendingRequest<Q, A>[] = [];
  private readonly nagleQueues = new TransientMap<unknown, NagleQueue<Q, A>>();

  constructor(options: RequestBatcherOptions<Q, A>) {
    this.options = options;
  }

  /**
   * Adds a request to the current tick's batch. Calls `done` exactly once and never synchronously.
   */
  add(request: Q, done: PendingRequest<Q, A>['done']): void {
    this.enqueue({ request, done });
  }

  private enqueue(entry: PendingRequest<Q, A>): void {
    if (this.pendingRequests.push(entry) > 1) return;
    this.options.atEndOfTick(() => {
      const batches = this.splitIntoBatches(this.pendingRequests);
      this.pendingRequests = [];
      // All are checked before the first is sent, so that none waits for a batch of the same tick.
      for (const batch of batches.filter((each) => !this.tryToQueue(each))) this.startBatch(batch);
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
        const batch = { key, requests: [entry], bytes };
        batches.push(batch);
        openBatches.set(key, batch);
      }
    }
    return batches;
  }

  /** Returns true if the batch now waits for the one in flight. */
  private tryToQueue({ key, requests }: Batch<Q, A>): boolean {
    const queue = this.nagleQueues.get(key);
    if (queue === undefined || queue.requests.length + requests.length > nagleCountMax)
      return false;
    queue.requests.push(...requests);
    queue.cancelTimer ??= this.options.clock.after(nagleMsMax, () => {
      this.releaseQueue(key, queue);
    });
    return true;
  }

  private startBatch({ key, requests }: Batch<Q, A>): void {
    const [first] = requests;
    const sent = this.sendBatch(requests);
    if (first === undefined || this.nagleQueues.has(key) || !this.options.usesNagle(first.request))
      return;
    const queue = { requests: [], cancelTimer: undefined };
    this.nagleQueues.set(key, queue);
    void sent.then(() => {
      this.releaseQueue(key, queue);
    });
  }

  private releaseQueue(key: unknown, queue: NagleQueue<Q, A>): void {
    if (this.nagleQueues.get(key) !== queue) return;
    this.nagleQueues.delete(key);
    queue.cancelTimer?.();
    for (const entry of queue.requests) this.enqueue(entry);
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
 * is locked (D243), or the batch's reply was too large.
 */
function shouldRetryAlone(error: KvError): boolean {
  return error.outcome === 'notApplied' && (isRoutingError(error) || error.code === 'KV_TOO_LARGE');
}
