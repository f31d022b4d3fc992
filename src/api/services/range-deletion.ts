/**
 * Implements DeleteRange. It lists the keys of the range, and deletes them in *steps*, each of which is
 * an ordinary transaction. Transactions already handle watches, migrations, Redis collections and full disks.
 *
 * Invariant: the keys of a range within one hash tag are deleted in one step, if they fit into
 * a transaction. For example, a reader sees all 3,000 keys below `{cart}/`, or none of them.
 *
 * Invariant: each step takes effect at most once, and a call that may have deleted a key never
 * fails with the outcome `notApplied`.
 */
import { randomBytes } from 'node:crypto';
import type {
  DeleteRangeReply,
  DeleteRangeRequest,
  KeyValueMessage,
} from '../../../proto/messages.js';
import type { Awaitable } from '../../runtime/awaitable.js';
import { KiB } from '../../runtime/bytes.js';
import { requestOverheadBytes, type ApiLimits } from '../../config/limits.js';
import { KvError, unknownOutcomeError } from '../../runtime/errors.js';
import { missingResultError } from '../../router/messages/convert.js';
import { isReplyLost } from '../../router/forwarding/delivery-errors.js';
import type { Router, Done, ReadResult, RoutedRequest } from '../../router/router.js';
import { expectKind, type WriteOutcome } from '../../router/messages/outcomes.js';
import { routeWrite } from '../../router/round-writes.js';
import type { Operation, Write } from '../../shard/apply/command.js';
import { Call } from '../../shard/base/call.js';
import { mergePosition, type SlotPosition } from '../../shard/reads/slot-position.js';
import { findCommonPrefix, findIntervalSlot, toKeyInterval } from '../../slots/key-interval.js';
import { isLeaseOrTicket } from '../../slots/lock-tickets.js';
import { keySuccessor } from '../../slots/pins.js';
import { noKey, type Slot } from '../../slots/slot.js';
import { toKvError } from '../../wire/status.js';
import { deadlineError } from '../grpc/unary-call.js';
import { operationOverheadBytes } from './batch-pipeline.js';

/**
 * Up to this many keys, the coordinator schedules a step as a small transaction, and the step locks
 * its slots only briefly.
 */
export const deletionStepKeysMax = 500;
/** Limits the total size of a step's keys. */
const stepBytesMax = 256 * KiB;
/** A delete takes at most this many bytes of a Txn request, besides its key. */
const deleteOverheadBytes = 16;
/** The maximum number of attempts of a step whose replies are lost. */
const attemptsMax = 4;
/** A shard rejects a step that arrives more than this long after it was created. */
const stepLifetimeMs = 45_000;
const clientIdBytes = 16;

export interface RangeDeletionOptions {
  readonly router: Router;
  readonly limits: ApiLimits;
  readonly request: DeleteRangeRequest;
  readonly call: Call;
  /** The deletion calls this before each step, and stops early if it returns false. */
  readonly hasTime: () => boolean;
}

export interface DeletionResult extends Omit<DeleteRangeReply, 'header'> {
  /** The positions of the changed slots, if the request asks for a session token. */
  readonly positions: Iterable<SlotPosition>;
}

/** A listing calls a visitor in the order of the range, and stops when a callback returns false. */
export interface RangeVisitor {
  readonly onKey: (kv: KeyValueMessage) => Awaitable<boolean>;
  /** The listing calls this between two pages, with the key that an empty page has reached, if that is known. */
  readonly onPageEnd: (passedKey: Uint8Array | undefined) => Awaitable<boolean>;
  /** The listing calls this before the first page of each set of views. */
  readonly onNewViews?: () => void;
}

/** Passes the keys of the range to the visitor in ascending order. */
type ListKeys = (visitor: RangeVisitor) => Promise<unknown>;

/** The keys that have been listed, and that the next transaction will delete. */
interface Step {
  readonly keys: Uint8Array[];
  bytes: number;
  skipped: number;
  /** The last key that was added or skipped. */
  lastKey: Uint8Array;
}

export class RangeDeletion {
  private readonly options: RangeDeletionOptions;
  private readonly commonPrefix: Uint8Array;
  private readonly positions = new Map<Slot, SlotPosition>();
  private readonly result: Omit<DeleteRangeReply, 'header'>;
  private readonly isInOneSlot: boolean;
  private step = createStep();
  private finishedSteps = 0;
  /** True from a lost reply until a retry has revealed the step's result. */
  private isInDoubt = false;

  constructor(options: RangeDeletionOptions) {
    const range = toKeyInterval(options.request);
    this.options = options;
    this.commonPrefix = findCommonPrefix(range);
    this.isInOneSlot = findIntervalSlot(range) !== undefined;
    this.result = { deleted: 0, skipped: 0, more: false, nextStart: range.start };
  }

  /** Deletes keys until the range or the time is used up. Rejects with KvError. */
  async run(listKeys: ListKeys): Promise<DeletionResult> {
    const { result } = this;
    try {
      this.authorize();
      await listKeys({ onKey: (kv) => this.addKey(kv), onPageEnd: (key) => this.passKey(key) });
      if (!result.more) await this.finishStep();
    } catch (thrown) {
      const error = toKvError(thrown);
      if (this.isInDoubt) throw unknownStepError(error, result.deleted);
      // Two cases return `more` instead of the error. After a finished step, the client must learn the
      // count, and its next call fails if the error persists. KV_WRONG_TYPE means that a listed key
      // has since become a lease, which the next call skips.
      if (this.finishedSteps === 0 && error.code !== 'KV_WRONG_TYPE')
        throw new KvError(error.message, { ...error.fields, outcome: 'notApplied' });
      result.more = true;
    }
    const nextStart = result.more ? result.nextStart : noKey;
    return { ...result, nextStart, positions: this.positions.values() };
  }

  /** Checks the caller's current write permission. The listing checks the read permission. */
  private authorize(): void {
    const { reauthorize, access } = this.options.call;
    (reauthorize === undefined ? access : reauthorize())?.requireKey('write', this.commonPrefix);
  }

  private async addKey(kv: KeyValueMessage): Promise<boolean> {
    const { reservation } = this.options.call;
    const bytes = kv.key.length + deleteOverheadBytes;
    if (this.isStepFull(bytes)) await this.finishStep();
    if (this.result.more) return false;
    const { step } = this;
    step.lastKey = kv.key;
    if (isLeaseOrTicket(kv)) step.skipped++;
    else {
      // The key is copied, so that the buffer of its page can be garbage-collected.
      step.keys.push(Buffer.from(kv.key));
      step.bytes += bytes;
      reservation?.grow(bytes + operationOverheadBytes);
      if (reservation?.isRefused === true) throw reservation.createError();
    }
    return true;
  }

  /**
   * Ends the step within a run of expired keys, so that the call can stop there. A step that may be
   * atomic stays open, because the rest of its keys may follow the run.
   */
  private async passKey(passedKey: Uint8Array | undefined): Promise<boolean> {
    if (passedKey === undefined || (this.mayBeAtomic && this.stepLength > 0)) return true;
    this.step.lastKey = passedKey;
    await this.finishStep();
    return !this.result.more;
  }

  private get mayBeAtomic(): boolean {
    return this.isInOneSlot && this.finishedSteps === 0;
  }

  /** Skipped keys count too, because the time limit is checked only between steps. */
  private get stepLength(): number {
    return this.step.keys.length + this.step.skipped;
  }

  private isStepFull(addedBytes: number): boolean {
    const { batchLengthMax, requestBytesMax } = this.options.limits;
    const length = this.stepLength;
    const bytes = this.step.bytes + addedBytes;
    if (length === 0) return false;
    if (length >= batchLengthMax || bytes > requestBytesMax - requestOverheadBytes) return true;
    return !this.mayBeAtomic && (length >= deletionStepKeysMax || bytes > stepBytesMax);
  }

  /** Deletes the keys of the current step, or sets `more` if the call has reached its time limit. */
  private async finishStep(): Promise<void> {
    const { result, step } = this;
    result.more = !this.options.hasTime();
    if (result.more) return;
    if (step.keys.length > 0) result.deleted += await this.deleteKeys(step.keys);
    result.skipped += step.skipped;
    result.nextStart = keySuccessor(step.lastKey);
    this.options.call.reservation?.grow(-step.bytes - step.keys.length * operationOverheadBytes);
    if (this.stepLength > 0) this.finishedSteps++;
    this.step = createStep();
  }

  /** Deletes the keys in one transaction, and returns how many of them still existed. */
  private async deleteKeys(keys: readonly Uint8Array[]): Promise<number> {
    const [firstKey = noKey] = keys;
    const notAfterMs = (await this.readLogTime(firstKey)) + stepLifetimeMs;
    const clientId = randomBytes(clientIdBytes);
    const write: Write = {
      operation: { kind: 'transaction', compare: [], then: keys.map(toDelete), else: [] },
      session: { clientId, sequence: 1, firstUnacknowledged: 0, notAfterMs },
    };
    this.authorize();
    this.options.call.markMayHaveApplied();
    for (let attempt = 1; ; attempt++)
      try {
        const { results } = expectKind(await this.sendWrite(firstKey, write), 'transaction');
        this.isInDoubt = false;
        return results.filter((each) => each.kind === 'delete' && each.existed).length;
      } catch (error) {
        this.isInDoubt ||= toKvError(error).outcome === 'unknown';
        if (!isReplyLost(error) || attempt === attemptsMax) throw error;
      }
  }

  private async readLogTime(key: Uint8Array): Promise<number> {
    const level = { kind: 'linearizable' } as const;
    const read = { keys: [key], level, wantLogTime: true, withoutValue: true };
    const { logTimeMs } = await this.route<ReadResult>(key, (request, done) => {
      this.options.router.read({ ...request, ...read }, done);
    });
    return logTimeMs;
  }

  private sendWrite(key: Uint8Array, write: Write): Promise<WriteOutcome> {
    return this.route(key, (request, done) => {
      routeWrite(this.options.router, { ...request, writes: [write] }, write, (error, reply) => {
        const outcome = reply?.results[0];
        if (outcome?.kind === 'transaction' && request.wantPositions)
          for (const each of reply?.getPositions(key) ?? []) mergePosition(this.positions, each);
        done(outcome?.kind === 'failed' ? outcome.error : error, outcome);
      });
    });
  }

  /**
   * Sends one request to the shard of a key. Each request gets its own `Call`, because a
   * rejected step would otherwise reset the caller's `mayHaveApplied`, although earlier steps were applied.
   */
  private route<T>(
    key: Uint8Array,
    send: (request: RoutedRequest, done: Done<T>) => void,
  ): Promise<T> {
    const { call: caller, router, request } = this.options;
    const call = new Call(caller.deadlineMs, caller);
    call.ignoresValues = true;
    const routed: RoutedRequest = {
      call,
      destination: router.findDestination(key),
      redirect: false,
      mapVersion: 0,
      wantPositions: request.header?.returnToken === true,
      waitsForRoom: true,
    };
    return new Promise((resolve, reject) => {
      // `Router` may never answer a call that has ended, but the listing must close its views.
      const stopListening = caller.onEnded(() => reject(deadlineError(caller.mayHaveApplied)));
      if (!caller.ended)
        send(routed, (error, result) => {
          stopListening();
          if (error === undefined && result !== undefined) resolve(result);
          else reject(error ?? missingResultError());
        });
    });
  }
}

function createStep(): Step {
  return { keys: [], bytes: 0, skipped: 0, lastKey: noKey };
}

function toDelete(key: Uint8Array): Operation {
  return { kind: 'delete', key, condition: { kind: 'none' }, returnPrevious: false };
}

function unknownStepError(cause: KvError, deleted: number): KvError {
  return unknownOutcomeError(
    `this call has deleted ${deleted} keys, and perhaps more, because a reply was lost: ${cause.message}`,
    { cause },
  );
}
