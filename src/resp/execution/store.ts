/**
 * Reads and writes of Redis commands. They take the same way as those of gRPC clients: to this node's replica, or
 * to the node that leads the key's shard.
 */
import { MiB } from '../../bytes.js';
import type { ApiLimits } from '../../config/limits.js';
import { KvError } from '../../errors.js';
import type { Clock } from '../../observe/clock.js';
import { checkKey } from '../../router/convert.js';
import type { Deadlines, DeadlineWaiter } from '../../router/deadlines.js';
import type { RequestContext, Dispatch, RoutedRequest, JobRequest } from '../../router/dispatch.js';
import type { WriteOutcome } from '../../router/outcomes.js';
import type { CallContext } from '../../router/unary.js';
import type { KeyValue, WriteOperation } from '../../shard/apply/command.js';
import type { ScanPage, ReplyBudget } from '../../shard/shard.js';
import { Keyspace } from '../../shard/values/keyspace.js';
import { noKey, type Slot } from '../../slots/slot.js';
import type { Reply } from '../protocol/reply.js';
import { TurnRequests } from './request-batcher.js';

export interface StoreOptions {
  readonly dispatch: Dispatch;
  readonly limits: ApiLimits;
  readonly clock: Clock;
  readonly deadlines: Deadlines;
  /** Calls `run` when the input at hand has been read. */
  readonly atEndOfTick: (run: () => void) => void;
}

export interface KeyPageRequest {
  readonly prefix: Uint8Array;
  readonly slot: Slot | undefined;
  /** The place behind an earlier page; undefined: the beginning. */
  readonly cursor: Uint8Array | undefined;
  readonly lengthMax: number;
}

export type WorkParts = Pick<
  JobRequest<readonly Reply[]>,
  'job' | 'isRead' | 'growsData' | 'buildForwarded'
>;

/** How long this node looks for the leader of a slot: longer than an election, and shorter than client libraries wait. */
export const patienceMs = 1500;
/** Bytes of keys in a page. */
const pageBytesMax = MiB;

type Carried<T extends WriteOutcome> = Exclude<T, { readonly kind: 'failed' }>;

export class Store {
  private readonly options: StoreOptions;
  private readonly reads: TurnRequests<Uint8Array, KeyValue | undefined>;
  private readonly writes: TurnRequests<WriteOperation, Carried<WriteOutcome>>;

  constructor(options: StoreOptions) {
    this.options = options;
    const { dispatch, atEndOfTick } = options;
    const ownerOf = (key: Uint8Array): unknown => dispatch.getOwnerIdentity(dispatch.findSlot(key));
    this.reads = new TurnRequests({
      ownerOf,
      atEndOfTick,
      bytesOf: () => 0,
      ask: (keys) => this.readAll(keys),
    });
    this.writes = new TurnRequests({
      ownerOf: ({ key }) => ownerOf(key),
      bytesOf: (operation) => (operation.kind === 'put' ? operation.value.length : 0),
      ask: (operations) => this.writeAll(operations),
      atEndOfTick,
    });
  }

  get limits(): ApiLimits {
    return this.options.limits;
  }

  monotonicMs(): number {
    return this.options.clock.monotonicMs();
  }

  slotOf(key: Uint8Array): Slot {
    return this.options.dispatch.findSlot(key);
  }

  /** Reads the value of a key. Throws KvError for a bad key; else calls `done` once, never synchronously. */
  read(key: Uint8Array, done: (answer: KeyValue | KvError | undefined) => void): void {
    checkKey(key, this.options.limits);
    this.reads.add(key, done);
  }

  /** Carries out one write. Throws and calls back as `read` does. */
  write(operation: WriteOperation, done: (answer: Carried<WriteOutcome> | KvError) => void): void {
    checkKey(operation.key, this.options.limits);
    this.writes.add(operation, done);
  }

  private readAll(
    keys: readonly Uint8Array[],
  ): Promise<readonly (KeyValue | KvError | undefined)[]> {
    const { dispatch } = this.options;
    return this.wait((call, done, fail) => {
      const level = { kind: 'linearizable' } as const;
      dispatch.read(Object.assign(this.terms(call, keys), { keys, level }), (error, result) => {
        if (result === undefined) fail(error ?? noAnswer());
        else done(keys.map((_, n) => result.keyErrors.get(n) ?? result.values[n]));
      });
    });
  }

  private writeAll(
    operations: readonly WriteOperation[],
  ): Promise<readonly (Carried<WriteOutcome> | KvError)[]> {
    const { dispatch } = this.options;
    return this.wait((call, done, fail) => {
      const keys = operations.map(({ key }) => key);
      const writes = operations.map((operation) => ({ operation, session: undefined }));
      dispatch.write(Object.assign(this.terms(call, keys), { writes }), (error, result) => {
        if (result === undefined) fail(error ?? noAnswer());
        else done(operations.map((_, n) => answerOf(result.results[n])));
      });
    });
  }

  private terms(call: CallContext, keys: readonly Uint8Array[]): RoutedRequest {
    const { dispatch } = this.options;
    const destination = dispatch.findDestination(keys[0] ?? noKey);
    // A spread with more fields behind it gives each object a shape of its own, which slows all that reads it.
    return Object.assign(terms(call, dispatch), { destination, spansSlots: keys.length > 1 });
  }

  /** One page of keys, without their values. `slot`: of this slot alone. Rejects with KvError. */
  scan({ prefix, slot, cursor, lengthMax }: KeyPageRequest): Promise<ScanPage> {
    const { dispatch } = this.options;
    const page = {
      prefix,
      slot,
      cursor,
      lengthMax,
      bytesMax: pageBytesMax,
      afterKey: undefined,
      keysOnly: true,
      collections: true,
      level: { kind: 'linearizable' } as const,
    };
    return this.wait((call, done, fail) => {
      dispatch.scan({ ...terms(call, dispatch), page }, (error, result) => {
        if (result === undefined) fail(error ?? noAnswer());
        else done(result);
      });
    });
  }

  /**
   * Carries out commands on keys of one slot, all or none, and returns their replies. Those without keys, such as some
   * scripts, are carried out here. Rejects with KvError when none was carried out, or when that is unknown.
   */
  perform(asked: WorkParts): Promise<readonly Reply[]> {
    const { dispatch, limits, clock } = this.options;
    const { keys, execute: act, blocking: patience } = asked.job;
    const [first] = keys;
    if (first === undefined)
      return act(new Keyspace({ nowMs: clock.wallMs(), found: [], random: Math.random }));
    for (const key of keys) checkKey(key, limits);
    const destination = dispatch.findDestination(first);
    return this.wait<readonly Reply[]>((call, done, fail) => {
      // Who waits for a value has time for a longer election, too.
      const asks = terms(call, dispatch, patience?.timeoutMs);
      dispatch.execute(Object.assign(asks, asked, { destination }), (error, result) => {
        if (result === undefined) fail(error ?? noAnswer());
        else done(result);
      });
    }, patience?.timeoutMs);
  }

  private wait<T>(
    begin: (call: CallContext, done: (result: T) => void, fail: (error: KvError) => void) => void,
    patienceMs = 0,
  ): Promise<T> {
    const { clock, limits, deadlines } = this.options;
    return new Promise((resolve, reject) => {
      const deadlineMs = clock.monotonicMs() + limits.timeoutMsDefault + patienceMs;
      const call = new Wait(deadlineMs, reject);
      deadlines.add(call);
      const end = (): void => {
        call.ended = true;
        deadlines.remove(call);
      };
      begin(
        call,
        (result) => {
          end();
          resolve(result);
        },
        (error) => {
          end();
          reject(error);
        },
      );
    });
  }
}

function answerOf(outcome: WriteOutcome | undefined): Carried<WriteOutcome> | KvError {
  if (outcome === undefined) return noAnswer();
  return outcome.kind === 'failed' ? outcome.error : outcome;
}

/** A Redis client keeps no token; this node finds the leader for it, and takes large replies of others. */
function terms(call: CallContext, dispatch: Dispatch, waitMs = patienceMs): RequestContext {
  const mapVersion = dispatch.mapVersion();
  return { call, redirect: false, mapVersion, wantPositions: false, retryTimeoutMs: waitMs };
}

class Wait implements CallContext, DeadlineWaiter {
  readonly forwarded = false;
  mayHaveApplied = false;
  ended = false;
  replyBudget?: ReplyBudget;
  readonly deadlineMs: number;
  private readonly reject: (error: KvError) => void;

  constructor(deadlineMs: number, reject: (error: KvError) => void) {
    this.deadlineMs = deadlineMs;
    this.reject = reject;
  }

  expire(): void {
    this.ended = true;
    const outcome = this.mayHaveApplied ? 'unknown' : 'notApplied';
    this.reject(new KvError('no answer in time', { code: 'KV_DEADLINE', outcome }));
  }
}

function noAnswer(): KvError {
  return new KvError('internal error: no result', { code: 'KV_INTERNAL', outcome: 'unknown' });
}
