/**
 * Executes one call of Lock or TryLock. All state of a contender is in its lease and its ticket, so any
 * node can continue where another attempt with the same id has stopped, or even run beside it.
 *
 * Invariant (K2): an attempt never undoes the success of another. For example, a call that is cancelled
 * leaves its ticket in the queue, because its retry may already hold the lock through another node.
 */
import { KvError } from '../errors.js';
import type { Clock } from '../observe/clock.js';
import type { LeaseId } from '../shard/apply/command.js';
import type { JoinScheduler } from './join-scheduler.js';
import type { ContenderKeys } from './lock-names.js';
import { ticketGoneError, type LockStore, type Ticket } from './lock-store.js';
import type { QueueMirror } from './queue-mirror.js';
import type { Waiter } from './waiter.js';

const renewalsPerTtl = 3;
const renewalBatchesPerTtl = 24;

export interface AcquisitionRequest extends ContenderKeys {
  readonly value: Uint8Array;
  readonly ttlMs: number;
  /** The contender's lease, if the caller has granted it and renews it. */
  readonly callersLease: LeaseId | undefined;
}

export interface AcquisitionHost {
  readonly store: LockStore;
  readonly mirror: QueueMirror;
  readonly joins: JoinScheduler;
  readonly waiter: Waiter;
  readonly clock: Clock;
}

export interface HeldLock {
  readonly ticket: Ticket;
  /** The TTL that the final renewal has started, or 0 if the caller renews the lease. */
  readonly ttlMs: number;
}

/** A contender's place in the queue. */
interface Place {
  readonly ticket: Ticket;
  readonly lease: LeaseId;
}

export class Acquisition {
  private readonly request: AcquisitionRequest;
  private readonly host: AcquisitionHost;
  /** The monotonic time of the next renewal. A lease from an earlier attempt is due at once. */
  private renewalDueMs: number;

  constructor(request: AcquisitionRequest, host: AcquisitionHost) {
    this.request = request;
    this.host = host;
    this.renewalDueMs = request.callersLease === undefined ? -Infinity : Infinity;
  }

  async waitForLock(): Promise<HeldLock> {
    const { store, mirror, waiter, clock } = this.host;
    const mayBeQueued = mirror.findRevision(this.request.ticketKey) !== undefined;
    const place = (mayBeQueued ? await this.findPlace() : undefined) ?? (await this.joinQueue());
    const { ticket, lease } = place;
    while (mirror.first?.revision !== ticket.revision) {
      // Only a read can tell whether the ticket is gone, or the mirror has not received it yet.
      if (!this.isMirrored(ticket)) await store.requireTicket(ticket);
      if (clock.monotonicMs() >= this.renewalDueMs) await this.renewLease(lease);
      await waiter.sleep(this.renewalDueMs);
    }
    return this.confirmLock(place);
  }

  /**
   * Acquires the lock if it is free. The tries of one node take turns, so all but the first find the
   * holder, and fail without a write.
   */
  async tryLock(): Promise<HeldLock> {
    const { mirror } = this.host;
    const place = await this.findPlace();
    if (place !== undefined) return this.confirmOrWithdraw(place);
    do {
      await mirror.pendingTry;
      const holder = await mirror.readHolder();
      if (holder !== undefined && Buffer.compare(holder.key, this.request.ticketKey) !== 0)
        throw lockHeldError;
    } while (mirror.pendingTry !== undefined);
    const attempt = this.joinQueue().then((joined) => this.confirmOrWithdraw(joined));
    mirror.pendingTry = Promise.allSettled([attempt]).then(() => (mirror.pendingTry = undefined));
    return attempt;
  }

  /** Decides a try whose ticket is in the queue, where a contender from another node may precede it. */
  private async confirmOrWithdraw(place: Place): Promise<HeldLock> {
    const { store, mirror, waiter } = this.host;
    const { ticket } = place;
    for (let { first } = mirror; first?.revision !== ticket.revision; first = mirror.first) {
      if (first !== undefined && first.revision < ticket.revision) {
        // The lease is left to expire, because another attempt may be using it for a new ticket.
        if (await store.withdrawTicket(ticket, first)) throw lockHeldError;
        mirror.forgetTicket(first);
      } else if ((await store.readTicket(ticket.key))?.revision !== ticket.revision) {
        // Another attempt of this try has withdrawn the ticket.
        throw lockHeldError;
      } else if (mirror.first === first) await waiter.sleep();
    }
    return this.confirmLock(place);
  }

  /** Returns the place that an earlier attempt has taken, which spares a repeated call all writes. */
  private async findPlace(): Promise<Place | undefined> {
    const { ticketKey, leaseKey, callersLease } = this.request;
    const stored = await this.host.store.readTicket(ticketKey);
    if (!stored?.lease || Buffer.compare(stored.lease.key, leaseKey) !== 0) return undefined;
    const lease = { key: leaseKey, revision: stored.lease.revision };
    // A delayed call must not adopt the ticket that its caller has since written under a new lease.
    if (callersLease !== undefined && callersLease.revision !== lease.revision)
      throw ticketGoneError();
    return { ticket: { key: ticketKey, revision: stored.revision }, lease };
  }

  private joinQueue(): Promise<Place> {
    const { ticketKey, value, callersLease } = this.request;
    const { store, joins, waiter } = this.host;
    return joins.runInTurn(waiter, this.request, async () => {
      const lease = callersLease ?? (await this.grantOrFindLease());
      return { ticket: await store.putTicket(ticketKey, value, lease), lease };
    });
  }

  private async grantOrFindLease(): Promise<LeaseId> {
    const { store, clock } = this.host;
    const { leaseKey, ttlMs } = this.request;
    const startMs = clock.monotonicMs();
    const granted = await store.grantLease(leaseKey, ttlMs);
    if (granted !== undefined) this.renewalDueMs = computeRenewalTime(startMs, ttlMs);
    const lease = granted ?? (await store.findLease(leaseKey));
    if (lease === undefined) throw ticketGoneError();
    return lease;
  }

  private async renewLease(lease: LeaseId): Promise<number> {
    const startMs = this.host.clock.monotonicMs();
    const ttlMs = await this.host.store.renewLease(lease);
    this.renewalDueMs = computeRenewalTime(startMs, ttlMs);
    return ttlMs;
  }

  /** Gives the first ticket of the mirror a full TTL, and checks that it still exists (K1). */
  private async confirmLock({ ticket, lease }: Place): Promise<HeldLock> {
    const ttlMs = this.request.callersLease === undefined ? await this.renewLease(lease) : 0;
    await this.host.store.requireTicket(ticket);
    return { ticket, ttlMs };
  }

  private isMirrored({ key, revision }: Ticket): boolean {
    return this.host.mirror.findRevision(key) === revision;
  }
}

/** Rounds the time of the next renewal down, so that the renewals of many waiters share a log entry. */
function computeRenewalTime(renewedMs: number, ttlMs: number): number {
  const dueMs = renewedMs + ttlMs / renewalsPerTtl;
  return dueMs - (dueMs % Math.floor(ttlMs / renewalBatchesPerTtl));
}

const lockHeldError = new KvError(
  'another client holds the lock: try again later, or wait with Lock',
  {
    code: 'KV_LOCK_HELD',
    outcome: 'notApplied',
  },
);
