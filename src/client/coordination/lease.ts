/**
 * Leases that renew themselves. The cluster starts a lease's TTL when it applies a grant or renewal, which is after
 * the client sent it. The client counts from the sending and stops at 0.9 TTL, so the holder gives up before the
 * cluster does, even if their clocks run at slightly different rates.
 */
import { randomBytes } from 'node:crypto';
import type { GrantReply, LeaseId, RenewReply } from '../../../proto/messages.js';
import { addToGroup } from '../../runtime/collections.js';
import { notAppliedError, type KvError } from '../../runtime/errors.js';
import { detailToError } from '../../wire/status.js';
import { unwatchAbort, watchAbort } from '../abort-watch.js';
import { firstAttemptMs, isTransientError } from '../attempts.js';
import type { OperationOptions } from '../client-options.js';
import type { Clock } from '../../runtime/clock.js';
import { closedError } from '../connections.js';
import { asKvError } from '../unary-call.js';

export const defaultLeaseTtlMs = 10_000;
const trustedShareOfTtl = 0.9;
const renewalsPerTtl = 3;
const renewalRetryMs = 50;
const leasesPerRenewalMax = 1000;
const revocationRetryMs = 250;

/** Returns a key for a lease whose owner has not chosen one. */
export function createLeaseKey(): string {
  return `lease/${randomBytes(12).toString('hex')}`;
}

export interface Lease {
  /** Pass it as `lease` to a put, to attach the key. */
  readonly id: LeaseId;
  readonly ttlMs: number;
  /**
   * Aborts when the lease can no longer be relied on, and never later than 0.9 TTL after the last successful renewal
   * was sent. `aborted` reads the clock, so it is correct even right after the process was paused. The reason is a
   * KvError: KV_LEASE_GONE if the lease was lost, and KV_CANCELLED after `revoke` or the client's `close`.
   */
  readonly signal: AbortSignal;
  /**
   * Aborts `signal`, then ends the lease and deletes its keys. It succeeds if the lease has already ended. If it fails
   * in an outage, the client keeps trying in the background until it is closed.
   */
  revoke(options?: OperationOptions): Promise<void>;
  /** Aborts `signal`, and leaves the lease to expire. */
  abandon(reason?: KvError): void;
  /** Revokes the lease at the end of an `await using` block. */
  [Symbol.asyncDispose](): Promise<void>;
}

/** The calls of `QuorateClient` that leases need. */
export interface LeaseCalls {
  grant(
    request: { key: Uint8Array; ttlMs: number },
    options: OperationOptions,
  ): Promise<GrantReply>;
  renew(request: { leases: LeaseId[] }, options: OperationOptions): Promise<RenewReply>;
  revoke(request: { lease: LeaseId }, options?: OperationOptions): Promise<unknown>;
}

/**
 * Returns a function that tells the milliseconds since this call. The monotonic clock omits the time for which the
 * machine was suspended, so the wall clock counts too.
 */
function startStopwatch(clock: Clock): () => number {
  const [monotonicMs, wallMs] = [clock.monotonicMs(), clock.wallMs()];
  return () => Math.max(clock.monotonicMs() - monotonicMs, clock.wallMs() - wallMs);
}

export interface LeaseKeeperOptions {
  readonly calls: LeaseCalls;
  /** Aborts when the client closes. */
  readonly closed: AbortSignal;
  readonly findShard: (key: Uint8Array) => number | undefined;
  readonly clock: Clock;
}

/**
 * Renews the leases of one client, and revokes those that it gives up. Renewals of one shard that are due at about the
 * same time share a request.
 */
export class LeaseKeeper {
  /** The leases whose signals have not aborted. */
  readonly held = new Set<KeptLease>();
  /** The leases that wait for their next renewal. */
  readonly waiting = new Set<KeptLease>();
  readonly closed: AbortSignal;
  readonly clock: Clock;
  private readonly findShard: LeaseKeeperOptions['findShard'];
  private readonly calls: LeaseCalls;
  /** The leases that were given up, and whose revocation the cluster has not answered yet. */
  private readonly unrevoked = new Set<LeaseId>();
  private isRetryingRevocations = false;
  private isClosing = false;

  constructor({ calls, closed, findShard, clock }: LeaseKeeperOptions) {
    this.calls = calls;
    this.closed = closed;
    this.findShard = findShard;
    this.clock = clock;
  }

  async grant(key: Uint8Array, ttlMs: number, options: OperationOptions): Promise<Lease> {
    let readAgeMs = startStopwatch(this.clock);
    const { applied, lease: id } = await this.calls.grant({ key, ttlMs }, options);
    if (!applied || !id)
      throw notAppliedError(
        'KV_EXISTS',
        `cannot grant a lease under '${Buffer.from(key).toString()}', because that key exists: wait until it is gone, choose another, or omit the key`,
      );
    try {
      // A grant that had to wait, as for an election, would otherwise start with little or no trusted time.
      if (readAgeMs() > ttlMs / renewalsPerTtl) {
        const readRenewalAgeMs = startStopwatch(this.clock);
        const { results } = await this.calls.renew({ leases: [id] }, options);
        if (results?.[0] && !results[0].error) readAgeMs = readRenewalAgeMs;
      }
      if (this.closed.aborted || this.isClosing) throw closedError('unknown');
    } catch (error) {
      this.unrevoked.add(id);
      this.retryRevocationsLater();
      throw error;
    }
    return new KeptLease(this, { id, ttlMs }, readAgeMs);
  }

  /** Revokes a lease. If that fails for now, it rejects, and is repeated in the background. */
  async revoke(id: LeaseId, options: OperationOptions): Promise<void> {
    this.unrevoked.add(id);
    try {
      await this.calls.revoke({ lease: id }, options);
      this.unrevoked.delete(id);
    } catch (reason) {
      const error = asKvError(reason);
      if (maySucceedLater(error)) this.retryRevocationsLater();
      else this.unrevoked.delete(id);
      if (error.code !== 'KV_LEASE_GONE') throw error;
    }
  }

  /** Called before the client closes. A lease that cannot be revoked within the client's timeout is left to expire. */
  async revokeAll(): Promise<void> {
    this.isClosing = true;
    for (const lease of this.held) {
      this.unrevoked.add(lease.id);
      lease.abandon(closedError('notApplied'));
    }
    await this.revokeGivenUp({});
  }

  private revokeGivenUp(options: OperationOptions): Promise<unknown> {
    return Promise.allSettled([...this.unrevoked].map((id) => this.revoke(id, options)));
  }

  /**
   * The retries have no time limit, because a lease outlasts any outage. All leases share one timer, so that a process
   * with nothing else to do exits between two rounds.
   */
  private retryRevocationsLater(): void {
    if (this.isRetryingRevocations || this.unrevoked.size === 0 || this.closed.aborted) return;
    this.isRetryingRevocations = true;
    const retry = async (): Promise<void> => {
      await this.revokeGivenUp({ timeoutMs: 2 * firstAttemptMs });
      this.isRetryingRevocations = false;
      this.retryRevocationsLater();
    };
    this.clock.after(revocationRetryMs, () => void retry(), { keepsProcessAlive: false });
  }

  /** Renews every lease that is at least halfway to its renewal, so that their schedules converge. */
  renewDueLeases(): void {
    const leasesByShard = new Map<number | undefined, KeptLease[]>();
    for (const lease of this.waiting) {
      if (lease.readAgeMs() < lease.ttlMs / renewalsPerTtl / 2) continue;
      this.waiting.delete(lease);
      addToGroup(leasesByShard, this.findShard(lease.id.key), lease);
    }
    for (const leases of leasesByShard.values())
      while (leases.length > 0) void this.renew(leases.splice(0, leasesPerRenewalMax));
  }

  private async renew(leases: readonly KeptLease[]): Promise<void> {
    const readAgeMs = startStopwatch(this.clock);
    // A request that retries for long is replaced, because its success would count only from its first attempt.
    const intervalMs = Math.min(...leases.map(({ ttlMs }) => ttlMs)) / renewalsPerTtl;
    const timeoutMs = Math.max(1000, intervalMs / 2);
    try {
      const { results = [] } = await this.calls.renew(
        { leases: leases.map(({ id }) => id) },
        { timeoutMs },
      );
      for (const [index, { error }] of results.entries()) {
        if (error) leases[index]?.onRenewalFailed(detailToError(error));
        else leases[index]?.onRenewed(readAgeMs);
      }
    } catch (error) {
      for (const lease of leases) lease.onRenewalFailed(asKvError(error));
    }
  }
}

/** Returns whether a revocation that failed with this error is worth repeating. */
function maySucceedLater(error: KvError): boolean {
  return (
    isTransientError(error) || error.code === 'KV_CANCELLED' || error.code === 'KV_SESSION_EXPIRED'
  );
}

class KeptLease implements Lease {
  readonly id: LeaseId;
  readonly ttlMs: number;
  readonly signal: AbortSignal;
  /** Tells how long ago the last successful grant or renewal was sent. */
  readAgeMs: () => number;
  private readonly keeper: LeaseKeeper;
  private readonly controller = new AbortController();
  private hasEnded = false;
  private lastFailure: KvError | undefined;
  private cancelRenewal: (() => void) | undefined;
  private cancelExpiry: (() => void) | undefined;

  constructor(
    keeper: LeaseKeeper,
    { id, ttlMs }: Pick<Lease, 'id' | 'ttlMs'>,
    readAgeMs: () => number,
  ) {
    this.keeper = keeper;
    this.id = id;
    this.ttlMs = ttlMs;
    this.readAgeMs = readAgeMs;
    this.signal = checkBeforeReads(this.controller.signal, () => {
      this.endIfOverdue();
    });
    keeper.held.add(this);
    watchAbort(keeper.closed, this.onClientClosed);
    this.onRenewed(readAgeMs);
  }

  revoke(options: OperationOptions = {}): Promise<void> {
    this.abandon();
    return this.keeper.revoke(this.id, options);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.revoke();
  }

  abandon(reason?: KvError): void {
    if (this.hasEnded) return;
    this.hasEnded = true;
    this.cancelRenewal?.();
    this.cancelExpiry?.();
    this.keeper.held.delete(this);
    this.keeper.waiting.delete(this);
    unwatchAbort(this.keeper.closed, this.onClientClosed);
    this.controller.abort(reason ?? notAppliedError('KV_CANCELLED', 'the lease was given up'));
  }

  onRenewed(readAgeMs: () => number): void {
    this.readAgeMs = readAgeMs;
    this.lastFailure = undefined;
    this.scheduleRenewal(this.ttlMs / renewalsPerTtl - readAgeMs());
    this.scheduleExpiry();
  }

  onRenewalFailed(error: KvError): void {
    this.lastFailure = error;
    if (error.code === 'KV_LEASE_GONE') this.abandon(error);
    else this.scheduleRenewal(isTransientError(error) ? renewalRetryMs : this.ttlMs / 10);
  }

  private readonly onClientClosed = (): void => {
    this.abandon(closedError('notApplied'));
  };

  private scheduleRenewal(delayMs: number): void {
    if (this.hasEnded) return;
    this.keeper.waiting.add(this);
    this.cancelRenewal?.();
    this.cancelRenewal = this.keeper.clock.after(Math.max(0, delayMs), () => {
      this.endIfOverdue();
      if (this.keeper.waiting.has(this)) this.keeper.renewDueLeases();
      // The wall clock may have been set back since it made the lease look old.
      if (this.keeper.waiting.has(this)) this.scheduleRenewal(renewalRetryMs);
    });
  }

  private scheduleExpiry(): void {
    this.cancelExpiry?.();
    this.endIfOverdue();
    if (this.hasEnded) return;
    this.cancelExpiry = this.keeper.clock.after(Math.max(1, this.trustedMsLeft), () => {
      this.scheduleExpiry();
    });
  }

  private get trustedMsLeft(): number {
    return trustedShareOfTtl * this.ttlMs - this.readAgeMs();
  }

  private endIfOverdue(): void {
    if (this.hasEnded || this.trustedMsLeft > 0) return;
    const cause = this.lastFailure;
    const problem = `the lease '${Buffer.from(this.id.key).toString()}' was not renewed in time for its TTL of ${this.ttlMs} ms`;
    this.abandon(
      notAppliedError('KV_LEASE_GONE', cause ? `${problem}: ${cause.message}` : problem, { cause }),
    );
  }
}

/**
 * Makes a signal call `check` before it reports its state. After a pause of the process, application code may run
 * before the timer that would abort the signal.
 */
function checkBeforeReads(signal: AbortSignal, check: () => void): AbortSignal {
  for (const name of ['aborted', 'reason', 'throwIfAborted'])
    Object.defineProperty(signal, name, {
      get: (): unknown => {
        check();
        return Reflect.get(AbortSignal.prototype, name, signal);
      },
    });
  return signal;
}
