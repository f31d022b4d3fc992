/**
 * Carries the invalidations of CLIENT TRACKING ... REDIRECT to a connection of another node. Each
 * node has a queue, of which one batch is in flight at a time.
 *
 * Invariant: an invalidation is either acknowledged by the target's node, or its tracking client is
 * told that the redirect is broken. That happens if the target has closed, if its node
 * is unresponsive, and if the queue is full.
 */
import type { RedisInvalidation, SendInvalidationsReply } from '../../../proto/messages.js';
import { KiB, MiB, toMapKey } from '../../runtime/bytes.js';
import { rpc } from '../../wire/rpc.js';
import type { ClientRegistry } from '../clients/client-registry.js';
import {
  pushRedirected,
  type Invalidation,
  type RedirectTarget,
} from '../tracking/client-tracking.js';
import type { PeerCalls } from './peer-calls.js';

/** The memory of one node's queue. An invalidation that does not fit is reported as lost. */
export const queuedBytesMax = 8 * MiB;
/** A batch ends once it has this size, so that its receiver delivers it without stalling its event loop. */
const batchBytes = 32 * KiB;
/** An invalidation with more bytes of keys is split into several. */
const itemBytesMax = 16 * KiB;
/** The memory of an invalidation, and of each of its keys, beside the bytes of the keys. */
const overheadBytes = 64;

interface QueuedInvalidation {
  readonly message: RedisInvalidation;
  bytes: number;
  readonly onLost: () => void;
}

interface Queue {
  readonly items: QueuedInvalidation[];
  bytes: number;
}

export class RemoteRedirects {
  private readonly calls: PeerCalls;
  /** A node has an entry here only while `sendQueue` is scheduled or running for it. */
  private readonly queuesByNode = new Map<number, Queue>();

  constructor(calls: PeerCalls) {
    this.calls = calls;
  }

  /** Returns the target that stands for the connection `id` of another node. */
  createTarget(node: number, id: number): RedirectTarget {
    const send: RedirectTarget['send'] = (names, onLost) => {
      for (const item of splitInvalidation(id, names, onLost)) this.enqueue(node, item);
    };
    return { id, send };
  }

  private enqueue(node: number, item: QueuedInvalidation): void {
    const queue = this.queuesByNode.get(node) ?? { items: [], bytes: 0 };
    if (queue.bytes + item.bytes > queuedBytesMax) {
      item.onLost();
      return;
    }
    queue.items.push(item);
    queue.bytes += item.bytes;
    if (this.queuesByNode.has(node)) return;
    this.queuesByNode.set(node, queue);
    // The invalidations of one event-loop tick share a batch.
    this.calls.options.clock.atEndOfTick(() => void this.sendQueue(node, queue));
  }

  private async sendQueue(node: number, queue: Queue): Promise<void> {
    while (queue.items.length > 0) {
      let bytes = 0;
      const last = queue.items.findIndex((item) => (bytes += item.bytes) >= batchBytes);
      const batch = queue.items.splice(0, last < 0 ? Infinity : last + 1);
      queue.bytes -= bytes;
      const invalidations = batch.map(({ message }) => message);
      const reply = await this.calls.call(node, rpc.sendInvalidations, { invalidations });
      const lostIds = reply && new Set(reply.lostIds);
      for (const { message, onLost } of batch) if (lostIds?.has(message.targetId) ?? true) onLost();
    }
    this.queuesByNode.delete(node);
  }
}

/** Divides an invalidation into items. A key that is too long for one makes it a flush of the whole cache. */
function splitInvalidation(
  targetId: number,
  names: Invalidation,
  onLost: () => void,
): readonly QueuedInvalidation[] {
  const createItem = (isFlush: boolean): QueuedInvalidation => ({
    message: { targetId, keys: [], isFlush },
    bytes: overheadBytes,
    onLost,
  });
  if (names === 'all' || names.some(({ length }) => length > itemBytesMax))
    return [createItem(true)];
  let item = createItem(false);
  const items = [item];
  for (const name of names) {
    if (item.message.keys.length > 0 && item.bytes + name.length > itemBytesMax)
      items.push((item = createItem(false)));
    item.message.keys.push(Buffer.from(name, 'latin1'));
    item.bytes += overheadBytes + name.length;
  }
  return items;
}

/** Delivers the invalidations that another node has sent to connections of this one. */
export function deliverInvalidations(
  clients: ClientRegistry,
  invalidations: readonly RedisInvalidation[],
): SendInvalidationsReply {
  const lostIds = new Set<number>();
  for (const { targetId, keys, isFlush } of invalidations) {
    const target = clients.find(targetId);
    if (target === undefined || !pushRedirected(target, isFlush ? 'all' : keys.map(toMapKey)))
      lostIds.add(targetId);
  }
  return { lostIds: [...lostIds] };
}
