/**
 * Requests for single keys that come in one turn of the event loop, from whichever connections: those for one shard are
 * asked together. Each gets an answer or an error of its own.
 */
import { KiB } from '../../bytes.js';
import { KvError } from '../../errors.js';
import { isRoutingError } from '../../router/dispatch.js';
import { toKvError } from '../../wire/status.js';

export interface TurnRequestsOptions<Q, A> {
  /** Equal for requests that can go together. */
  readonly ownerOf: (request: Q) => unknown;
  readonly bytesOf: (request: Q) => number;
  /** One answer for each request, in their order. Rejects with an error that all of them get. */
  readonly ask: (requests: readonly Q[]) => Promise<readonly (A | KvError)[]>;
  readonly atEndOfTick: (run: () => void) => void;
}

interface Waiting<Q, A> {
  readonly request: Q;
  readonly done: (answer: A | KvError) => void;
}

/** Asked together; a request that is larger goes alone. */
const [countMax, bytesMax] = [256, 64 * KiB];

export class TurnRequests<Q, A> {
  private readonly options: TurnRequestsOptions<Q, A>;
  private waiting: Waiting<Q, A>[] = [];

  constructor(options: TurnRequestsOptions<Q, A>) {
    this.options = options;
  }

  /** Calls `done` once, never synchronously. */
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

/** Its slot has moved, or the values are too large for one reply: alone a request finds its way. */
function goesAlone(error: KvError): boolean {
  return error.outcome === 'notApplied' && (isRoutingError(error) || error.code === 'KV_TOO_LARGE');
}
