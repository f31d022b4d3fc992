/**
 * Tracks one get, put, delete or increment through batching and retries, until it is resolved or
 * rejected.
 */
import type {
  BatchReply,
  OperationMessage,
  OperationResultMessage,
  ReplyHeader,
  SessionMessage,
} from '../../../proto/messages.js';
import { KvError } from '../../runtime/errors.js';
import { slotOf, type Slot } from '../../slots/slot.js';
import { unwatchAbort, watchAbort } from '../abort-watch.js';
import { Attempts } from '../attempts.js';
import type { Cancel, Clock } from '../../runtime/clock.js';
import { isForAnyReplica } from '../requests.js';
import { cancelledError } from '../unary-call.js';
import { unwrapOperation, isWrite, getResultRecord, unwrapResult } from '../../wire/operations.js';

/**
 * The estimated encoded size of an operation apart from its key and value: the session, field tags
 * and lengths.
 */
const encodingOverheadBytes = 96;

export interface OperationSpec {
  /** The request, including its session. Every attempt sends the same message. */
  readonly message: OperationMessage;
  /** The deadline in milliseconds since 1970. */
  readonly deadline: number;
  readonly signal?: AbortSignal | undefined;
  /** Called exactly once, with either an error or a result. */
  readonly done: (error: KvError | undefined, result: OperationResultMessage | undefined) => void;
}

export class Operation {
  readonly message: OperationMessage;
  readonly deadline: number;
  readonly attempts: Attempts;
  /** The key by which the operation is routed. Without a key, any node may receive it. */
  readonly key: Uint8Array | undefined;
  /**
   * The hash slot of the key, even if the key is pinned to a dedicated slot. The client limits its
   * unacknowledged writes per hash slot.
   */
  readonly hashSlot: Slot | undefined;
  /** The slot that the last error named for this key. The next attempt is routed by it. */
  slotHint: Slot | undefined;
  /** True for a read that followers may answer. */
  readonly anyReplica: boolean;
  /** The approximate encoded size of the operation. */
  readonly bytes: number;
  readonly isWrite: boolean;
  /** The session within `message`, if this is a write. */
  readonly session: SessionMessage | null | undefined;
  /** True if the result may contain a value. */
  readonly returnsValue: boolean;
  /** True while the operation has been sent and its reply has not arrived. */
  inFlight = false;
  /** The endpoint of the most recent attempt. */
  endpoint = '';
  /**
   * True if the operation must be sent by itself, because a batch that contained it was rejected as
   * a whole, or could outlast its deadline.
   */
  sendAlone = false;
  /**
   * True if the operation has found its slot blocked, or may need a transaction for its lease. It then
   * shares batches only with others of that kind, so that it delays nobody else.
   */
  mayWait: boolean;
  /** True once the operation has been resolved or rejected. */
  settled = false;
  /** Set by the batcher, which releases the operation's resources in this callback. */
  onSettled: () => void = () => undefined;
  private readonly signal: AbortSignal | undefined;
  private readonly done: OperationSpec['done'];
  private readonly cancelDeadline: Cancel;

  constructor(spec: OperationSpec, clock: Clock) {
    // Do not retain `spec`. V8 may then pretenure that object literal, and each dead one would keep
    // its whole operation alive until a full garbage collection.
    const { message, deadline, signal, done } = spec;
    const body = unwrapOperation(message);
    const key = body?.request.key;
    this.signal = signal;
    this.done = done;
    this.message = message;
    this.deadline = deadline;
    this.isWrite = body !== undefined && isWrite(body);
    this.session = body !== undefined && isWrite(body) ? body.request.session : undefined;
    this.attempts = new Attempts(!this.isWrite, clock);
    this.mayWait = Boolean(message.put?.lease);
    this.anyReplica = isForAnyReplica(message.get?.level);
    this.key = key instanceof Uint8Array ? key : undefined;
    this.hashSlot = this.key && slotOf(this.key);
    this.bytes =
      (key?.byteLength ?? 0) + (message.put?.value.byteLength ?? 0) + encodingOverheadBytes;
    this.returnsValue = !this.isWrite || mayReturnPrevious(message);
    this.cancelDeadline = clock.after(deadline - clock.wallMs(), this.failOnDeadline);
    watchAbort(signal, this.failOnAbort);
  }

  resolve(result: OperationResultMessage): void {
    if (this.markSettled()) this.done(undefined, result);
  }

  /** Rejects the operation, given the error of its last attempt. */
  fail(error: KvError): void {
    if (this.markSettled()) this.done(this.attempts.toFinalError(error), undefined);
  }

  private get outcome(): KvError['outcome'] {
    return this.inFlight ? 'unknown' : this.attempts.outcome;
  }

  private readonly failOnDeadline = (): void => {
    const text = this.inFlight
      ? 'no answer within the deadline'
      : 'the deadline passed before it could be sent';
    const { lastFailure } = this.attempts;
    const where = this.inFlight ? `${this.endpoint}: ` : '';
    const message = `${where}${text}${lastFailure === undefined ? '' : `; before that: ${lastFailure.message}`}`;
    this.fail(new KvError(message, { code: 'KV_DEADLINE', outcome: this.outcome }));
  };

  private readonly failOnAbort = (): void => {
    this.fail(cancelledError(this.outcome));
  };

  private markSettled(): boolean {
    if (this.settled) return false;
    this.settled = true;
    this.cancelDeadline();
    unwatchAbort(this.signal, this.failOnAbort);
    this.onSettled();
    return true;
  }
}

/**
 * Returns whether a write's reply may contain the previous value: on request, or because a
 * condition failed.
 */
function mayReturnPrevious({ put, delete: del }: OperationMessage): boolean {
  return (
    put?.ifAbsent === true ||
    put?.returnPrevious === true ||
    typeof put?.ifRevision === 'number' ||
    del?.returnPrevious === true ||
    typeof del?.ifRevision === 'number'
  );
}

/**
 * Gives a result its own header and buffers, so that it looks like a unary reply and retains
 * nothing of the batch. Returns the size of its value.
 */
export function detachResult(result: OperationResultMessage, batch: BatchReply): number {
  const header: ReplyHeader | undefined = batch.header ?? undefined;
  const body = unwrapResult(result);
  if (body === undefined) return 0;
  const { reply } = body;
  const token = reply.header?.token ?? new Uint8Array();
  if (header !== undefined)
    reply.header = token.byteLength > 0 ? { ...header, token: Buffer.from(token) } : header;
  const kv = getResultRecord(body);
  if (!kv) return 0;
  // Decoded bytes are views of the whole reply, so without a copy a short value could keep
  // megabytes alive.
  kv.key = Buffer.from(kv.key);
  kv.value = Buffer.from(kv.value);
  return kv.value.byteLength;
}
