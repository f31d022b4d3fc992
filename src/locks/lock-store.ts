/**
 * Reads and writes the leases and tickets of locks, from any node. Each step is an ordinary request that
 * `Router` routes. A step whose outcome is unknown is repeated. That is safe without a session, because
 * a second renewal only extends the lease, and every other write requires a revision or an absent key.
 */
import { runTimedCall } from '../router/calls/timed-call.js';
import { KiB } from '../runtime/bytes.js';
import { KvError, notAppliedError, unavailableError } from '../runtime/errors.js';
import type { Clock } from '../runtime/clock.js';
import { isReplyLost } from '../router/forwarding/delivery-errors.js';
import { isTransientError, type Router, type Done, type RequestContext } from '../router/router.js';
import { expectKind, type WriteOutcome, type WriteResults } from '../router/messages/outcomes.js';
import { routeWrite } from '../router/round-writes.js';
import type { KeyValue, LeaseId, Write } from '../shard/apply/command.js';
import type { Call } from '../shard/base/call.js';
import type { ReadResult, ScanPage } from '../shard/shard.js';
import { slotOf } from '../slots/slot.js';
import { toKvError } from '../wire/status.js';

/**
 * A ticket is a contender's key in the queue of a lock. Its revision determines its position in the
 * queue, and is its fencing token.
 */
export type Ticket = Pick<KeyValue, 'key' | 'revision'>;

/**
 * Each read or write is attempted with these timeouts in turn. The first is short, so that a
 * waiter's lease does not expire while a leader hangs. The others leave time for a shard that is
 * merely slow.
 */
const attemptTimeoutsMs = [2000, 4000, 8000];
const scanPageBytes = 64 * KiB;
const level = { kind: 'linearizable' } as const;

export interface LockStoreOptions {
  readonly router: Router;
  readonly clock: Clock;
}

/** Executes the steps of one call, and starts none after the call has ended. All methods reject with KvError. */
export class LockStore {
  private readonly router: Router;
  private readonly clock: Clock;
  private readonly caller: Call;

  constructor({ router, clock }: LockStoreOptions, caller: Call) {
    this.router = router;
    this.clock = clock;
    this.caller = caller;
  }

  /** Grants a lease, or returns undefined if its key exists. */
  async grantLease(key: Uint8Array, ttlMs: number): Promise<LeaseId | undefined> {
    const outcome = await this.write(key, { kind: 'grant', key, ttlMs });
    const { applied, revision } = expectKind(outcome, 'grant');
    return applied ? { key, revision } : undefined;
  }

  /** Returns the lease that is stored under a key. It needs a scan, because a point read rejects leases. */
  async findLease(key: Uint8Array): Promise<LeaseId | undefined> {
    const first = await this.findFirstKey(key, { collections: true });
    const isLease = first?.type === 'lease' && first.key.length === key.length;
    return isLease ? { key, revision: first.revision } : undefined;
  }

  /** Returns the lease's TTL, or rejects with KV_LEASE_GONE. */
  async renewLease({ key, revision }: LeaseId): Promise<number> {
    return expectKind(await this.write(key, { kind: 'renew', key, revision }), 'renew').ttlMs;
  }

  /** Ends a lease and deletes its ticket. Returns false if the lease has already ended. */
  async revokeLease({ key, revision }: LeaseId): Promise<boolean> {
    try {
      await this.write(key, { kind: 'revoke', key, revision, ifRenewal: 0 });
      return true;
    } catch (error) {
      if (toKvError(error).code !== 'KV_LEASE_GONE') throw error;
      return false;
    }
  }

  /** Appends a ticket to its queue. A ticket that exists keeps its place and its value. */
  async putTicket(key: Uint8Array, value: Uint8Array, lease: LeaseId): Promise<Ticket> {
    const condition = { kind: 'absent' } as const;
    const put = {
      kind: 'put',
      key,
      value,
      lease,
      condition,
      ttlMs: 0,
      returnPrevious: false,
    } as const;
    return { key, revision: expectKind(await this.write(key, put), 'put').revision };
  }

  /**
   * Deletes a ticket if an earlier one still exists, and returns false if the earlier one is gone.
   * The condition proves that no other attempt can have acquired the lock with this ticket.
   */
  async withdrawTicket({ key, revision }: Ticket, earlier: Ticket): Promise<boolean> {
    const outcome = await this.write(earlier.key, {
      kind: 'transaction',
      compare: [{ kind: 'revision', key: earlier.key, revision: earlier.revision }],
      then: [
        { kind: 'delete', key, condition: { kind: 'revision', revision }, returnPrevious: false },
      ],
      else: [],
    });
    return expectKind(outcome, 'transaction').succeeded;
  }

  /** Reads a ticket linearizably. A Redis collection under its key counts as no ticket. */
  async readTicket(key: Uint8Array, { withoutValue = true } = {}): Promise<KeyValue | undefined> {
    const destination = this.router.findDestination(key);
    try {
      const { values } = await this.runStep<ReadResult>((context, done) => {
        const request = { ...context, destination, keys: [key], level, withoutValue };
        this.router.read(request, (error, result) => {
          done(error ?? result?.keyErrors.get(0), result);
        });
      });
      return values[0];
    } catch (error) {
      if (toKvError(error).code === 'KV_WRONG_TYPE') return undefined;
      throw error;
    }
  }

  /** Rejects with KV_LEASE_GONE unless the ticket still has its revision. */
  async requireTicket({ key, revision }: Ticket): Promise<void> {
    if ((await this.readTicket(key))?.revision !== revision) throw ticketGoneError();
  }

  async isQueueEmpty(prefix: Uint8Array): Promise<boolean> {
    return (await this.findFirstKey(prefix, { collections: false })) === undefined;
  }

  private async findFirstKey(
    prefix: Uint8Array,
    { collections }: { readonly collections: boolean },
  ): Promise<KeyValue | undefined> {
    const query = { prefix, slot: slotOf(prefix), collections, keysOnly: true, level };
    for (let cursor: Uint8Array | undefined; ;) {
      const page = { ...query, cursor, afterKey: undefined, lengthMax: 1, bytesMax: scanPageBytes };
      const found: ScanPage = await this.runStep<ScanPage>((context, done) => {
        this.router.scan({ ...context, page }, done);
      });
      if (found.done || found.kvs.length > 0) return found.kvs[0];
      cursor = found.cursor;
    }
  }

  private async write(firstKey: Uint8Array, operation: Write['operation']): Promise<WriteOutcome> {
    const destination = this.router.findDestination(firstKey);
    const write = { operation, session: undefined };
    return this.runStep<WriteOutcome>((context, done) => {
      const onWritten: Done<WriteResults> = (error, written) => {
        const outcome = written?.results[0];
        done(outcome?.kind === 'failed' ? outcome.error : error, outcome);
      };
      this.caller.markMayHaveApplied();
      routeWrite(this.router, { ...context, destination, writes: [write] }, write, onWritten);
    });
  }

  private async runStep<T>(send: (context: RequestContext, done: Done<T>) => void): Promise<T> {
    let problem = 'the call has ended';
    for (const timeoutMs of attemptTimeoutsMs) {
      if (this.caller.ended) break;
      try {
        return await this.attemptStep(send, timeoutMs);
      } catch (thrown) {
        const error = toKvError(thrown);
        if (!isTransientError(error) && !isReplyLost(error) && error.code !== 'KV_DEADLINE')
          throw error;
        problem = error.message;
      }
    }
    throw lockUnavailableError(problem);
  }

  private attemptStep<T>(
    send: (context: RequestContext, done: Done<T>) => void,
    timeoutMs: number,
  ): Promise<T> {
    const createError = (): KvError =>
      new KvError('its shard does not answer', { code: 'KV_DEADLINE', outcome: 'unknown' });
    return runTimedCall(
      this.clock,
      { timeoutMs, createError, parent: this.caller },
      (call, done) => {
        send(
          { call, redirect: false, mapVersion: 0, wantPositions: false, waitsForRoom: true },
          done,
        );
      },
    );
  }
}

export function ticketGoneError(): KvError {
  return notAppliedError(
    'KV_LEASE_GONE',
    'this id has lost the lock or its place in the queue, by expiry, Unlock or deletion: call Lock with a new id',
  );
}

export function lockUnavailableError(problem: string): KvError {
  return unavailableError(
    `this node cannot serve the lock (${problem}): repeat the request, on another node if possible`,
  );
}
