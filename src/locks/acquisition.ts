/**
 * Executes one call of Lock or TryLock. A contender is a client that holds or waits for a lock, and
 * its ticket is its key in the lock's queue. All its state is in that ticket and its lease, so a
 * retry with the same id can run on any node, even concurrently with an earlier attempt.
 *
 * Invariant: an attempt never undoes the success of another. For example, a call that is
 * cancelled leaves its ticket in the queue, because its retry may already hold the lock through
 * another node.
 */
import { notAppliedError, type KvError } from '../runtime/errors.js';
import type { Awaitable } from '../runtime/awaitable.js';
import type { Clock } from '../runtime/clock.js';
import type { LeaseId } from '../shard/apply/command.js';
import { describePermanentHolder } from './holder-check.js';
import type { JoinScheduler } from './join-scheduler.js';
import type { ContenderKeys } from './lock-names.js';
import { ticketGoneError, type LockStore, type Ticket } from './lock-store.js';
import type { QueueMirror } from './queue-mirror.js';
import type { Waiter } from './waiter.js';

const renewalsPerTtl = 3;
const renewalBatchesPerTtl = 24;
/** A lock is returned without a renewal if the call has granted its lease within this time. */
export const freshLeaseMs = 100;
/** A call waits this long for the mirror to show its new ticket, before it checks with a read that the ticket exists. */
export const mirrorLagMsMax = 20;

export interface AcquisitionRequest extends ContenderKeys {
  readonly value: Uint8Array;
  readonly ttlMs: number;
  /** This lease is set if the caller grants and renews it. Otherwise the node does both. */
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
  /**
   * The lease was granted or renewed for this TTL when the lock was acquired. It is 0 if the caller
   * renews the lease.
   */
  readonly ttlMs: number;
}

/** A contender keeps its place in the queue for as long as its ticket and its lease exist. */
interface Place {
  readonly ticket: Ticket;
  readonly lease: LeaseId;
}

export class Acquisition {
  private readonly request: AcquisitionRequest;
  private readonly host: AcquisitionHost;
  /**
   * The lease must be renewed at this monotonic time. A lease from an earlier attempt is renewed at
   * once, because its remaining TTL is unknown.
   */
  private renewalDueMs: number;
  /** The monotonic time at which this call has begun to grant its lease, if it has granted one. */
  private grantedMs = -Infinity;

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
    if (!this.isMirrored(ticket)) await waiter.sleep(clock.monotonicMs() + mirrorLagMsMax);
    while (mirror.first?.revision !== ticket.revision) {
      // Only a read can tell whether the ticket is gone, or the mirror has not received it yet.
      if (!this.isMirrored(ticket)) await store.requireTicket(ticket);
      if (clock.monotonicMs() >= this.renewalDueMs) await this.renewLease(lease);
      await waiter.sleep(this.renewalDueMs);
    }
    return this.confirmLock(place);
  }

  /**
   * Acquires the lock if it is free. Concurrent TryLock calls on one node join the queue one at a
   * time, so all but the first find the lock held, and fail without a write.
   */
  async tryLock(): Promise<HeldLock> {
    const { mirror } = this.host;
    const place = await this.findPlace();
    if (place !== undefined) return this.confirmOrWithdraw(place);
    do {
      await mirror.runningTryLock;
      const holder = await mirror.readHolder();
      if (holder !== undefined && Buffer.compare(holder.key, this.request.ticketKey) !== 0) {
        await mirror.checkHolder(holder);
        throw buildLockHeldError(mirror);
      }
    } while (mirror.runningTryLock !== undefined);
    const attempt = this.joinQueue().then((joined) => this.confirmOrWithdraw(joined));
    mirror.runningTryLock = Promise.allSettled([attempt]).then(
      () => (mirror.runningTryLock = undefined),
    );
    return attempt;
  }

  /**
   * Completes a TryLock call that has written its ticket. If another contender's ticket precedes
   * it, the call deletes its own ticket and rejects with KV_LOCK_HELD.
   */
  private async confirmOrWithdraw(place: Place): Promise<HeldLock> {
    const { store, mirror, waiter } = this.host;
    const { ticket } = place;
    for (let { first } = mirror; first?.revision !== ticket.revision; first = mirror.first) {
      if (first !== undefined && first.revision < ticket.revision) {
        // The lease is left to expire, because another attempt may be using it for a new ticket.
        if (await store.withdrawTicket(ticket, first)) throw lockHeldError;
        mirror.forgetTicket(first);
      } else if ((await store.readTicket(ticket.key))?.revision !== ticket.revision) {
        // Another attempt of the same TryLock call has deleted the ticket.
        throw lockHeldError;
      } else if (mirror.first === first) await waiter.sleep();
    }
    return this.confirmLock(place);
  }

  /**
   * Returns the ticket and lease that an earlier attempt has written, so that a retry need not
   * write them again.
   */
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
    if (granted !== undefined) {
      this.grantedMs = startMs;
      this.renewalDueMs = computeRenewalTime(startMs, ttlMs);
    }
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

  /**
   * Called once the ticket is first in the mirror. Renews its lease if necessary, and checks with a
   * linearizable read that the ticket still exists.
   */
  private async confirmLock({ ticket, lease }: Place): Promise<HeldLock> {
    const ttlMs = await this.ensureFreshLease(lease);
    await this.host.store.requireTicket(ticket);
    this.host.mirror.lastHolderLease = lease;
    return { ticket, ttlMs };
  }

  /** Returns the `ttlMs` of the held lock. */
  private ensureFreshLease(lease: LeaseId): Awaitable<number> {
    const { callersLease, ttlMs } = this.request;
    if (callersLease !== undefined) return 0;
    const isFresh = this.host.clock.monotonicMs() - this.grantedMs < freshLeaseMs;
    return isFresh ? ttlMs : this.renewLease(lease);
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

function buildLockHeldError({ permanentHolder }: QueueMirror): KvError {
  if (permanentHolder === undefined) return lockHeldError;
  return notAppliedError('KV_LOCK_HELD', describePermanentHolder(permanentHolder.key));
}

const lockHeldError = notAppliedError(
  'KV_LOCK_HELD',
  'another client holds the lock: try again later, or wait with Lock',
);
