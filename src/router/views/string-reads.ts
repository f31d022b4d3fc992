/**
 * Limits the expanded strings that the ranges and watches of a node read at a time. A page's size
 * limit does not hold for such a string, so 64 open ranges could otherwise each load 32 MiB at once.
 *
 * Invariant: a range checks the node's memory when it is its turn, before it loads the string.
 * By then, the strings of earlier turns count as unread replies. For example, of 200 ranges whose clients
 * never read, a few get their string, and the others fail with KV_OVERLOADED.
 */
import { Semaphore } from '../../runtime/semaphore.js';
import { isAnnouncement, type ShardView } from '../../shard/reads/views/shard-view.js';
import { viewLostError } from './range-view.js';

/** With more than one, a read from a slow node does not stop all others. */
export const stringReadsMax = 2;

export class StringReads {
  /** The queue is bounded, because a range reads one string at a time, and holds a permit meanwhile. */
  private readonly turns = new Semaphore(stringReadsMax);

  /** Returns a view that waits for its turn after each announcement. `admit` may then throw KvError. */
  limit(view: ShardView, admit: (() => void) | undefined): ShardView {
    let isStringNext = false;
    let isClosed = false;
    const readInTurn: ShardView['read'] = (bytesMax) =>
      this.turns.run(() => {
        if (isClosed) throw viewLostError('it was closed');
        admit?.();
        return view.read(bytesMax);
      });
    return {
      position: view.position,
      inserts: view.inserts,
      read: async (bytesMax) => {
        const page = await (isStringNext ? readInTurn(bytesMax) : view.read(bytesMax));
        const last = page.kvs.at(-1);
        isStringNext = last !== undefined && isAnnouncement(last);
        return page;
      },
      close: () => {
        isClosed = true;
        view.close();
      },
    };
  }
}
