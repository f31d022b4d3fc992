/**
 * Opens a mirror (an in-memory copy of the queue) for each lock that has callers on this node. The
 * mirrors and the waiting calls count toward the memory budget of gRPC calls. Both can be
 * long-lived, so each may use only a fraction of that budget, which leaves room for other requests.
 */
import { KiB, toMapKey } from '../runtime/bytes.js';
import { KvError, overloadedError } from '../runtime/errors.js';
import type { Cancel } from '../runtime/clock.js';
import type { QueueSample } from '../observe/metrics.js';
import { CallReservation, type CallMemory } from '../router/memory/call-memory.js';
import type { LeaseId } from '../shard/apply/command.js';
import { Call } from '../shard/base/call.js';
import { slotOf } from '../slots/slot.js';
import type { WatchService } from '../watch/watch-service.js';
import type { Watch, WatchReply } from '../watch/watch-types.js';
import { describePermanentHolder } from './holder-check.js';
import type { ContenderKeys } from './lock-names.js';
import {
  LockStore,
  lockUnavailableError,
  ticketGoneError,
  type LockStoreOptions,
} from './lock-store.js';
import { QueueMirror } from './queue-mirror.js';
import type { Waiter } from './waiter.js';

/** A node serves at most this many calls of Lock, TryLock and GetLeader at once. */
export const lockWaitersMax = 10_000;
/** The waiting calls may use this share of the memory for gRPC calls. */
const waiterMemoryShare = 1 / 4;
/** The mirrors of all queues may use this share of the memory for gRPC calls. */
const mirrorMemoryShare = 1 / 8;
/**
 * Each kind of call is admitted until this fraction of the limits is in use. New waiters thus leave
 * room for the retries of contenders that are already queued, and both leave room for calls that do
 * not wait.
 */
export const admissionShares = { newWaiter: 3 / 4, queuedWaiter: 7 / 8, immediate: 1 } as const;
/** The calls for one lock may use this share of what the node admits. */
export const queueShare = 1 / 2;
/** A waiting call takes about this much memory, in addition to its request. */
const waiterOverheadBytes = 4 * KiB;
/**
 * A mirror stays open for this long after its last call, so that the queue of a frequently used
 * lock is not read again for every call.
 */
export const idleMirrorMs = 5000;
const idleMirrorsMax = 256;
/** While a lock has a mirror, a new holder is checked for a lease within this time. */
export const holderCheckMs = 4000;
/** The status of a node names at most this many holders without a lease. */
const warningsMax = 5;

export interface QueueMirrorsOptions extends LockStoreOptions {
  readonly watches: Pick<WatchService, 'open'>;
  readonly memory: CallMemory;
}

export interface WaiterRequest {
  readonly prefix: Uint8Array;
  /** The call waits for the ticket with this key. A GetLeader call has none. */
  readonly ticketKey?: Uint8Array;
  readonly requestBytes: number;
  /** This is false for the calls that answer at once: TryLock, and GetLeader without `knownFence`. */
  readonly waits: boolean;
}

/** Counts the open calls and their memory, for one queue or for the node. */
interface CallUsage {
  count: number;
  bytes: number;
}

interface OpenMirror {
  readonly mirror: QueueMirror;
  readonly watch: Watch;
  readonly usage: CallUsage;
  readonly reservation: CallReservation;
  cancelHolderCheck?: Cancel;
}

export class QueueMirrors {
  private readonly options: QueueMirrorsOptions;
  private readonly store: LockStore;
  private readonly open = new Map<string, OpenMirror>();
  /** Maps each mirror without waiters, oldest first, to the function that cancels its idle timer. */
  private readonly idle = new Map<OpenMirror, Cancel>();
  private readonly usage: CallUsage = { count: 0, bytes: 0 };
  private mirrorBytes = 0;
  private readonly waiterBytesMax: number;
  private readonly mirrorBytesMax: number;

  constructor(options: QueueMirrorsOptions) {
    this.options = options;
    this.store = new LockStore(options, new Call());
    this.waiterBytesMax = Math.floor(options.memory.bytesMax * waiterMemoryShare);
    this.mirrorBytesMax = Math.floor(options.memory.bytesMax * mirrorMemoryShare);
  }

  listQueues(): readonly QueueSample[] {
    return [
      { queue: 'lock_waiters', length: this.usage.count, limit: lockWaitersMax },
      { queue: 'lock_waiter_bytes', length: this.usage.bytes, limit: this.waiterBytesMax },
      { queue: 'lock_queue_bytes', length: this.mirrorBytes, limit: this.mirrorBytesMax },
    ];
  }

  /** Describes the locks with recent calls whose holders have no lease. */
  listWarnings({ namesKeys }: { readonly namesKeys: boolean }): readonly string[] {
    const holders = [...this.open.values()].flatMap(({ mirror }) => mirror.permanentHolder ?? []);
    return holders
      .slice(0, warningsMax)
      .map(({ key }) =>
        namesKeys
          ? describePermanentHolder(key)
          : `a key in slot ${slotOf(key)} holds a lock without a lease, and will never release it: the error of TryLock names that key`,
      );
  }

  /** Runs `work` with the synced mirror of a queue. Rejects with KvError as soon as the waiter fails. */
  async withMirror<T>(
    waiter: Waiter,
    request: WaiterRequest,
    work: (mirror: QueueMirror) => Promise<T>,
  ): Promise<T> {
    const { prefix, ticketKey, requestBytes } = request;
    this.admitCall(request);
    const opened = this.open.get(toMapKey(prefix)) ?? this.openMirror(prefix);
    const { mirror } = opened;
    const removeWaiter = mirror.addWaiter(waiter, ticketKey);
    this.cancelIdleTimer(opened);
    const countCall = (change: 1 | -1): void => {
      for (const usage of [this.usage, opened.usage]) {
        usage.count += change;
        usage.bytes += change * (requestBytes + waiterOverheadBytes);
      }
    };
    countCall(1);
    try {
      while (!mirror.isSynced) await waiter.sleep();
      const result = await Promise.race([work(mirror), waiter.failure]);
      if (result instanceof KvError) throw result;
      return result;
    } finally {
      countCall(-1);
      removeWaiter();
      if (!mirror.hasWaiters && this.isOpen(opened)) this.startIdleTimer(opened);
    }
  }

  /** Ends the calls of Lock and TryLock that a contender has open on this node. */
  endContenderCalls({ prefix, ticketKey }: ContenderKeys): void {
    const waiters = this.open.get(toMapKey(prefix))?.mirror.listTicketWaiters(ticketKey) ?? [];
    for (const waiter of waiters) waiter.fail(ticketGoneError());
  }

  /** Returns the contender's lease if it is the last to which this node has granted the lock. It may have ended. */
  recallLease({ prefix, leaseKey }: ContenderKeys): LeaseId | undefined {
    const lease = this.open.get(toMapKey(prefix))?.mirror.lastHolderLease;
    return lease !== undefined && Buffer.compare(lease.key, leaseKey) === 0 ? lease : undefined;
  }

  /** Throws KV_OVERLOADED if the node or the queue has no room for a call of this kind. */
  private admitCall({ prefix, ticketKey, waits }: WaiterRequest): void {
    const opened = this.open.get(toMapKey(prefix));
    const isQueued =
      ticketKey !== undefined && opened?.mirror.findRevision(ticketKey) !== undefined;
    const waiterKind = isQueued ? 'queuedWaiter' : 'newWaiter';
    const share = admissionShares[waits ? waiterKind : 'immediate'];
    this.requireRoom('the calls that wait for locks', this.usage, share);
    if (opened !== undefined)
      this.requireRoom('the calls that wait for this lock', opened.usage, share * queueShare);
  }

  private requireRoom(users: string, { count, bytes }: CallUsage, share: number): void {
    const countMax = lockWaitersMax * share;
    const bytesMax = Math.floor(this.waiterBytesMax * share);
    if (count >= countMax)
      throw overloadedError(
        `${users} have reached their limit of ${countMax} on this node: use another node`,
        { retryAfterMs: 1000 },
      );
    if (bytes >= bytesMax)
      throw overloadedError(describeShortage(users, bytesMax), { retryAfterMs: 1000 });
  }

  private openMirror(prefix: Uint8Array): OpenMirror {
    const { watches, memory, clock } = this.options;
    const watch = watches.open(
      { key: prefix, prefix: true, current: true, keysOnly: true },
      {
        // A mirror needs only the current queue, and listing it is cheaper than replaying missed
        // events.
        prefersReset: true,
        send: (reply) => {
          this.applyReply(opened, reply);
          return true;
        },
        // A node ends its watches when it stops or is partitioned. The waiting calls must then fail
        // too, because nothing would wake them.
        end: ({ message }) => {
          this.failMirror(opened, lockUnavailableError(message));
        },
      },
    );
    const mirror = new QueueMirror(prefix, this.store, clock);
    const opened: OpenMirror = {
      mirror,
      watch,
      usage: { count: 0, bytes: 0 },
      reservation: new CallReservation(memory),
    };
    this.open.set(toMapKey(prefix), opened);
    this.scheduleHolderCheck(opened);
    return opened;
  }

  private scheduleHolderCheck(opened: OpenMirror): void {
    const repeat = (): void => {
      if (this.isOpen(opened)) this.scheduleHolderCheck(opened);
    };
    opened.cancelHolderCheck = this.options.clock.after(holderCheckMs, () => {
      // A check fails while the lock's shard is unavailable. The cluster status has its own warning for
      // that, so the check is only repeated.
      opened.mirror.checkHolder().then(repeat, repeat);
    });
  }

  private applyReply({ mirror, reservation }: OpenMirror, { events }: WatchReply): void {
    for (const event of events) mirror.applyEvent(event);
    const addedBytes = mirror.bytes - reservation.bytes;
    reservation.grow(addedBytes);
    this.mirrorBytes += addedBytes;
    if (this.mirrorBytes <= this.mirrorBytesMax) return;
    // Only the largest mirror is closed, so that one long queue cannot keep the node from serving
    // other locks.
    const largest = [...this.open.values()].reduce((a, b) =>
      b.mirror.bytes > a.mirror.bytes ? b : a,
    );
    this.failMirror(
      largest,
      overloadedError(describeShortage('the queues of locks', this.mirrorBytesMax), {
        retryAfterMs: 1000,
      }),
    );
  }

  private failMirror(opened: OpenMirror, error: KvError): void {
    this.closeMirror(opened);
    for (const waiter of opened.mirror.listWaiters()) waiter.fail(error);
  }

  private closeMirror(opened: OpenMirror): void {
    this.open.delete(toMapKey(opened.mirror.prefix));
    this.cancelIdleTimer(opened);
    this.mirrorBytes -= opened.reservation.bytes;
    opened.reservation.release();
    opened.cancelHolderCheck?.();
    opened.watch.cancel();
  }

  private isOpen(opened: OpenMirror): boolean {
    return this.open.get(toMapKey(opened.mirror.prefix)) === opened;
  }

  private startIdleTimer(opened: OpenMirror): void {
    this.idle.set(
      opened,
      this.options.clock.after(idleMirrorMs, () => this.closeMirror(opened)),
    );
    const [oldest = opened] = this.idle.keys();
    if (this.idle.size > idleMirrorsMax) this.closeMirror(oldest);
  }

  private cancelIdleTimer(opened: OpenMirror): void {
    this.idle.get(opened)?.();
    this.idle.delete(opened);
  }
}

function describeShortage(users: string, bytesMax: number): string {
  return `${users} have reached their limit of ${bytesMax} bytes on this node: use fewer waiters, or raise --memory-mib`;
}
