/**
 * Batches the single-key requests that arrive from all connections in one event-loop tick, with one
 * batch per shard. Each request still gets its own result or error. For example, 50 clients that
 * each send a GET to one shard cause one read request.
 */
import { KiB } from '../../bytes.js';
import { KvError } from '../../errors.js';
import { isMisrouting } from '../../router/dispatch.js';
import { toKvError } from '../../wire/status.js';

export interface TurnRequestsOptions<Q, A> {
  /** Returns the request's batch key. Requests with the same batch key can share a batch. */
  readonly ownerOf: (request: Q) => unknown;
  readonly bytesOf: (request: Q) => number;
  /**
   * Sends a batch, and resolves to one result per request, in order. A rejection fails every
   * request of the batch.
   */
  readonly ask: (requests: readonly Q[]) => Promise<readonly (A | KvError)[]>;
  readonly atEndOfTick: (run: () => void) => void;
}

interface Waiting<Q, A> {
  readonly request: Q;
  readonly done: (answer: A | KvError) => void;
}

/** The size limits of one batch. A request that exceeds the byte limit is sent alone. */
const [countMax, bytesMax] = [256, 64 * KiB];

export class TurnRequests<Q, A> {
  private readonly options: TurnRequestsOptions<Q, A>;
  private waiting: Waiting<Q, A>[] = [];

  constructor(options: TurnRequestsOptions<Q, A>) {
    this.options = options;
  }

  /**
   * Adds a request to the current tick's batch. Calls `done` exactly once and never synchronously.
   */
  add(request: Q, done: Waiting<Q, A>['done']): void {
    if (this.waiting.push({ request, done }) > 1) return;
    this.options.atEndOfTick(() => {
      const { waiting } = this;
      this.waiting = [];
      for (const together of this.split(waiting)) void this.ask(together);
    });
  }

  private split(all: readonly Waiting<Q, A>[]): Iterable<readonly Waiting<Q, A>[]> {
    const { ownerOf, bytesOf } = this.options;
    const groups: Waiting<Q, A>[][] = [];
    const open = new Map<unknown, { readonly group: Waiting<Q, A>[]; bytes: number }>();
    for (const each of all) {
      const owner = ownerOf(each.request);
      const bytes = bytesOf(each.request);
      const last = open.get(owner);
      if (last !== undefined && last.group.length < countMax && last.bytes + bytes <= bytesMax) {
        last.group.push(each);
        last.bytes += bytes;
      } else {
        const group = [each];
        groups.push(group);
        open.set(owner, { group, bytes });
      }
    }
    return groups;
  }

  private async ask(together: readonly Waiting<Q, A>[]): Promise<void> {
    let answers: readonly (A | KvError)[];
    try {
      answers = await this.options.ask(together.map(({ request }) => request));
    } catch (error) {
      const failed = toKvError(error);
      answers = together.map(() => failed);
    }
    answers.forEach((answer, n) => {
      const each = together[n];
      if (each === undefined) return;
      if (answer instanceof KvError && together.length > 1 && goesAlone(answer))
        void this.ask([each]);
      else each.done(answer);
    });
  }
}

/**
 * Returns whether a batched request may succeed if it is sent alone, because its slot has moved or
 * the batch's reply was too large.
 */
function goesAlone(error: KvError): boolean {
  return error.outcome === 'notApplied' && (isMisrouting(error) || error.code === 'KV_TOO_LARGE');
}
