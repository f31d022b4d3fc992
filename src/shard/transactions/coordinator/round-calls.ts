/**
 * Tracks the calls of one round, and interrupts the round at the first one that fails.
 *
 * Invariant: an interrupted round proposes no commit. Its calls in flight reject at once, and it makes
 * no further call except to release what it holds.
 */
import type { GroupId } from '../../../../raft/index.js';
import type { Awaitable } from '../../../runtime/awaitable.js';
import type { KvError } from '../../../runtime/errors.js';
import { toKvError } from '../../../wire/status.js';
import type { RoundVote } from '../calls.js';
import { RoundInterrupted, type RoundJob } from '../job.js';
import { participantUnavailableError, toJobError } from './round-errors.js';

/** The reason why a round did not commit. */
export type Setback =
  /** A read is no longer valid, or a blocking job's request has ended. The jobs run again at once. */
  | { readonly kind: 'conflict' }
  /** An older round has taken a reservation. The jobs run again at once. */
  | { readonly kind: 'wounded' }
  /** The round has ended before its local reads were confirmed. The jobs run again without such reads. */
  | { readonly kind: 'unconfirmed' }
  | Blockage
  /** The jobs that need these keys wait until their slots are vacant, and the others run again. */
  | { readonly kind: 'occupied'; readonly shard: GroupId; readonly keys: readonly Uint8Array[] }
  /** Two shards disagree on whether an expiry has passed, so the jobs that read this key wait. */
  | { readonly kind: 'skewed'; readonly key: Uint8Array; readonly waitMs: number }
  /** A job is too large or slow for a light round. */
  | { readonly kind: 'heavy'; readonly job: RoundJob }
  /** Waiting does not help, but a smaller round may. */
  | { readonly kind: 'failed'; readonly error: Error };

/** Some keys cannot be reached now. The jobs that need them wait, and the others run again. */
export interface Blockage {
  readonly kind: 'blocked';
  /** Whether only the slots of the keys are affected, or their whole shard. */
  readonly scope: 'slot' | 'shard';
  readonly keys: readonly Uint8Array[];
  /** The error for jobs that have waited too long. */
  readonly error: KvError;
  /** True if the shard has not answered yet. It may merely be slow. */
  readonly isSilent?: boolean;
}

export interface ShardRequest<T> {
  readonly shard: GroupId;
  /** The keys that are out of reach if the call fails. The default is any key of that shard. */
  readonly keys?: readonly Uint8Array[];
  /** The number of ticks (see `tick`) after which the call times out. */
  readonly ticksMax?: number;
  readonly send: () => Promise<T>;
}

interface PendingCall {
  readonly shard: GroupId;
  readonly keys: readonly Uint8Array[];
  readonly reject: (error: Error) => void;
  ticksLeft: number;
}

/** Limits the keys that a round reads in one step, which takes an event-loop tick of about 10 ms. */
export const keysPerCallMax = 1024;
export const roundTickMs = 100;
/** A call that logs an entry or reads the disk may take a second. */
const ticksMaxDefault = 10;

export class RoundCalls {
  private reason: Setback | undefined;
  /** Holds the keys of the first call to each shard. */
  private readonly keysByShard = new Map<GroupId, readonly Uint8Array[]>();
  private readonly pending = new Set<PendingCall>();
  private controller: AbortController | undefined;
  private readonly release: (shard: GroupId) => void;

  /** After an interruption, `release` is called for every shard that may hold something. */
  constructor(release: (shard: GroupId) => void) {
    this.release = release;
  }

  /** The first setback, or undefined if the round has not been interrupted. */
  get setback(): Setback | undefined {
    return this.reason;
  }

  /**
   * A signal that is aborted when the round is interrupted. It is created on first use, because most
   * rounds need none.
   */
  get signal(): AbortSignal {
    this.controller ??= new AbortController();
    if (this.reason !== undefined) this.controller.abort();
    return this.controller.signal;
  }

  /** True while a call is in flight. */
  get isWaiting(): boolean {
    return this.pending.size > 0;
  }

  /** The shards that the round has called. */
  get shards(): readonly GroupId[] {
    return [...this.keysByShard.keys()];
  }

  /** Makes a call. Rejects with `RoundInterrupted` if it or any other call fails. */
  ask<T>({ shard, send, ticksMax = ticksMaxDefault, ...request }: ShardRequest<T>): Promise<T> {
    return new Promise((resolve, reject) => {
      this.throwIfInterrupted();
      const keys = request.keys ?? this.keysByShard.get(shard) ?? [];
      if (!this.keysByShard.has(shard)) this.keysByShard.set(shard, keys);
      const call = { shard, keys, reject, ticksLeft: ticksMax };
      this.pending.add(call);
      send().then(
        (reply) => {
          // The round was interrupted, and its release may have arrived before this call, so release again.
          if (!this.pending.delete(call)) this.release(shard);
          resolve(reply);
        },
        (error: unknown) => {
          this.interrupt(toSetback(shard, keys, error));
        },
      );
    });
  }

  /** Like `ask`, for a read of this node's replica. A result that is at hand is returned at once. */
  askLocally<T>(shard: GroupId, read: () => Awaitable<T>): Awaitable<T> {
    this.throwIfInterrupted();
    try {
      const result = read();
      return result instanceof Promise ? this.ask({ shard, send: () => result }) : result;
    } catch (error) {
      return this.fail(toSetback(shard, this.keysByShard.get(shard) ?? [], error));
    }
  }

  /**
   * Interrupts the round if a call has timed out. Call it every `roundTickMs`. Each call gets two more
   * round trips of `distanceMs`: one to its leader, and one from there to a follower.
   */
  tick(distanceMs: number): void {
    const transitTicks = Math.ceil((2 * distanceMs) / roundTickMs);
    for (const call of this.pending) {
      if (call.ticksLeft-- > -transitTicks) continue;
      const error = participantUnavailableError(call.shard);
      this.interrupt({ kind: 'blocked', scope: 'shard', keys: call.keys, error, isSilent: true });
    }
  }

  /** Interrupts the round, and returns the setback that did so first. */
  interrupt(setback: Setback): Setback {
    if (this.reason !== undefined) return this.reason;
    this.reason = setback;
    for (const { reject } of this.pending) reject(new RoundInterrupted(setback.kind));
    this.pending.clear();
    this.controller?.abort();
    for (const shard of this.keysByShard.keys()) this.release(shard);
    return setback;
  }

  /** Interrupts the round, and throws `RoundInterrupted`. */
  fail(setback: Setback): never {
    throw new RoundInterrupted(this.interrupt(setback).kind);
  }

  throwIfInterrupted(): void {
    if (this.reason !== undefined) this.fail(this.reason);
  }
}

export function classifyRefusal(vote: Exclude<RoundVote, 'valid'>): Setback {
  return { kind: vote === 'wounded' ? 'wounded' : 'conflict' };
}

/** Classifies the error of a call to a shard. */
export function toSetback(shard: GroupId, keys: readonly Uint8Array[], thrown: unknown): Setback {
  const error = toJobError(shard, toKvError(thrown));
  if (error.code === 'KV_MOVING') return { kind: 'blocked', scope: 'slot', keys, error };
  if (error.code === 'KV_UNAVAILABLE' || error.code === 'KV_OVERLOADED')
    return { kind: 'blocked', scope: 'shard', keys, error };
  return { kind: 'failed', error };
}

/** Returns an item of a shard's reply, or of the request that it answers. */
export function getAt<T>(items: readonly T[], at: number): T {
  const item = items[at];
  if (item === undefined) throw new RangeError(`a shard's reply lacks item ${at}`);
  return item;
}
