/**
 * Implements the Batch and Pipeline RPCs by scatter-gather. A batch holds many independent
 * operations, and is split into sub-batches by shard. The writes for one shard become one Raft
 * command, and its reads become one read request. A sub-batch for a remote shard is forwarded as a
 * batch of its own.
 *
 * The operations of a batch execute in no particular order. For example, a get may or may not see a
 * put in the same batch.
 */
import { invalid, messageOf } from '../errors.js';
import {
  type BatchReply,
  type BatchRequest,
  type OperationMessage,
  type OperationResultMessage,
  type ReplyHeader,
} from '../../proto/messages.js';
import type { KvError } from '../errors.js';
import type { Write } from '../shard/apply/command.js';
import type { ValueRoom } from '../shard/shard.js';
import { mergePosition, type SlotPosition } from '../shard/slot-position.js';
import { slotOf, type Slot } from '../slots/slot.js';
import { BatchPipeline } from './batch-pipeline.js';
import { checkOperation } from '../router/rpc-permissions.js';
import { overLimit, resultMessage, bodyIn, writeOf, checkKey } from '../router/convert.js';
import {
  isMisrouting,
  isPassing,
  type Dispatch,
  type ReadResult,
  type Asked,
  type Destination,
  growsData,
} from '../router/dispatch.js';
import type { PipelineSink } from './endpoints/stream-methods.js';
import type { ApiLimits } from '../config/limits.js';
import { levelOf, type Level } from '../router/read-level.js';
import { fitted, replyBytesMaxOf } from './reply-size.js';
import { positionsOf, tokenFor, within, type Positions } from '../router/session-token.js';
import { errorDetail, toKvError } from '../wire/status.js';
import type { CallContext, CallTerms, UnaryDone, UnaryMethod } from '../router/unary.js';
import { rpc } from '../wire/rpc.js';
import { isWrite, bodyOf } from '../wire/operations.js';
import type { WriteResults } from '../router/outcomes.js';
import { askedBy } from './request-header.js';

const { request: requestCodec, reply: replyCodec } = rpc.batch;

interface Read {
  readonly key: Uint8Array;
  readonly level: Level;
}

/** An operation together with its index in the request and its routing slot. */
interface Placed<T> {
  readonly at: number;
  readonly what: T;
  readonly key: Uint8Array;
  /** The hash slot of the key. */
  readonly home: Slot;
  /** The slot to route to: the key's pin if this node knows of one, otherwise the hash slot. */
  slot: Slot;
}

export interface BatchServiceOptions extends CallTerms {
  readonly dispatch: Dispatch;
}

export class BatchService {
  private readonly options: BatchServiceOptions;

  constructor(options: BatchServiceOptions) {
    this.options = options;
  }

  /** Handles the unary Batch RPC, from encoded request to encoded reply. */
  readonly unary: UnaryMethod = (bytes, call, done) => {
    let request: BatchRequest;
    try {
      request = requestCodec.decode(bytes);
    } catch (error) {
      done(invalid(`malformed protobuf: ${messageOf(error)}`), undefined);
      return;
    }
    const bytesMax = replyBytesMaxOf(request.header, this.options.limits);
    this.run(
      request,
      call,
      (reply) => {
        const encoded = replyCodec.encode(reply);
        const bytes = encoded.length;
        if (bytes <= bytesMax) done(undefined, encoded);
        else {
          const results = fitted(reply.results ?? [], { bytes, bytesMax });
          done(undefined, replyCodec.encode({ ...reply, results }));
        }
      },
      done,
    );
  };

  /**
   * Handles the Pipeline RPC. Each batch is answered as soon as it is done, so replies may be out
   * of order.
   */
  pipeline(requests: AsyncIterable<BatchRequest>, sink: PipelineSink): Promise<void> {
    return new BatchPipeline(this.options, this.run.bind(this), sink).serve(requests);
  }

  /**
   * Validates and executes a batch. Calls exactly one callback: `done` with the reply, or `reject`
   * if the request as a whole is invalid.
   */
  private run(
    request: BatchRequest,
    call: CallContext,
    done: (reply: BatchReply) => void,
    refuse: UnaryDone,
  ): void {
    const operations = request.operations ?? [];
    const { batchLengthMax } = this.options.limits;
    if (operations.length === 0) {
      refuse(invalid('the batch is empty: give at least one operation'), undefined);
    } else if (operations.length > batchLengthMax) {
      refuse(overLimit('number of operations', operations.length, batchLengthMax), undefined);
    } else {
      new BatchRun(this.options.dispatch, this.options.limits, request, call, done).start(refuse);
    }
  }
}

/**
 * The request context of one sub-batch. Each sub-batch tracks `mayHaveApplied` separately, so that
 * one which certainly failed cannot report `notApplied` for another that may have taken effect
 * (D04).
 */
class ShareCall implements CallContext {
  readonly room: ValueRoom;
  private readonly call: CallContext;
  private readonly onChange: (change: 1 | -1) => void;
  private may = false;

  constructor(call: CallContext, room: ValueRoom, onChange: (change: 1 | -1) => void) {
    this.call = call;
    this.room = room;
    this.onChange = onChange;
  }

  get deadlineMs(): number {
    return this.call.deadlineMs;
  }

  get forwarded(): boolean {
    return this.call.forwarded;
  }

  get ended(): boolean {
    return this.call.ended;
  }

  get mayHaveApplied(): boolean {
    return this.may;
  }

  set mayHaveApplied(may: boolean) {
    if (may === this.may) return;
    this.may = may;
    this.onChange(may ? 1 : -1);
  }
}

/**
 * Executes one batch: dispatches its sub-batches, collects their results, and replies once every
 * operation has a result.
 */
class BatchRun {
  private readonly results: (OperationResultMessage | undefined)[];
  private missing: number;
  /** The retryable errors so far, from operations that may succeed later or on another node. */
  private readonly passing: KvError[] = [];
  private refuse: UnaryDone = () => undefined;
  private logTimeMs = 0;
  private sharesThatMayHaveApplied = 0;
  /**
   * The byte budget for the values that reads return. Writes have a separate budget, because the
   * previous values that they return cannot be read again.
   */
  private readonly room: ValueRoom;
  private readonly writeRoom: ValueRoom;
  /**
   * The slot positions from the batch's session token. `seen` collects the positions for the token
   * in the reply.
   */
  private positions: Positions = new Map();
  private readonly seen = new Map<Slot, SlotPosition>();
  private readonly dispatch: Dispatch;
  private readonly limits: ApiLimits;
  private readonly operations: readonly OperationMessage[];
  private readonly request: BatchRequest;
  private readonly call: CallContext;
  private readonly done: (reply: BatchReply) => void;

  constructor(
    dispatch: Dispatch,
    limits: ApiLimits,
    request: BatchRequest,
    call: CallContext,
    done: (reply: BatchReply) => void,
  ) {
    this.dispatch = dispatch;
    this.limits = limits;
    this.request = request;
    this.operations = request.operations ?? [];
    const bytesMax = replyBytesMaxOf(request.header, limits);
    this.room = { bytesMax, bytes: 0 };
    this.writeRoom = { bytesMax, bytes: 0 };
    this.call = call;
    this.done = done;
    this.results = new Array<OperationResultMessage | undefined>(this.operations.length);
    this.missing = this.operations.length;
  }

  start(refuse: UnaryDone): void {
    this.refuse = refuse;
    try {
      this.positions = positionsOf(this.request.header, this.dispatch.clusterId);
    } catch (error) {
      refuse(toKvError(error), undefined);
      return;
    }
    const writes: Placed<Write>[] = [];
    const reads = new Map<string, Placed<Read>[]>();
    for (const [at, message] of this.operations.entries()) {
      try {
        this.sort(at, message, writes, reads);
      } catch (error) {
        this.fail(at, toKvError(error));
      }
    }
    for (const share of this.sharesOf(writes)) this.write(share);
    for (const placed of reads.values()) {
      for (const share of this.sharesOf(placed)) this.read(share);
    }
  }

  private sort(
    at: number,
    message: OperationMessage,
    writes: Placed<Write>[],
    reads: Map<string, Placed<Read>[]>,
  ): void {
    const body = bodyIn(message);
    if (this.call.access !== undefined) checkOperation(this.call.access, body);
    const { key, header } = body.request;
    const home = slotOf(key);
    const slot = this.dispatch.slotOf(key);
    const own = positionsOf(header, this.dispatch.clusterId, home);
    if (isWrite(body)) {
      writes.push({ at, what: writeOf(body, this.limits), key, home, slot });
      return;
    }
    checkKey(key, this.limits);
    const positions = own.size > 0 ? own : within(this.positions, home);
    const level = levelOf(body.request, positions);
    const bounded = level.kind === 'stale' || level.kind === 'atLeast';
    const name = bounded ? `${level.kind} ${level.maxStalenessMs}` : level.kind;
    const group = reads.get(name);
    const read = { at, what: { key, level }, key, home, slot };
    if (group === undefined) reads.set(name, [read]);
    else group.push(read);
  }

  /** Splits operations into sub-batches by the shard that owns their slot. */
  private sharesOf<T>(placed: readonly Placed<T>[]): readonly (readonly Placed<T>[])[] {
    const shares = new Map<unknown, Placed<T>[]>();
    for (const each of placed) {
      const owner = this.dispatch.ownerOf(each.slot);
      const share = shares.get(owner);
      if (share === undefined) shares.set(owner, [each]);
      else share.push(each);
    }
    return [...shares.values()];
  }

  private write(share: readonly Placed<Write>[]): void {
    const [first] = share;
    if (first === undefined) return;
    const request = Object.assign(this.asked(share, this.writeRoom), {
      writes: share.map(({ what }) => what),
    });
    this.dispatch.write(request, (error, result) => {
      if (error?.code === 'KV_DISK_FULL') this.writeWhatShrinks(share, error);
      else if (error !== undefined)
        this.failOrPart(share, error, (each) => {
          this.write(each);
        });
      else if (result !== undefined) this.takeWritten(share, result);
    });
  }

  /**
   * Handles a full disk by failing only the writes that need space, and retrying the deletes, which
   * free space (R46).
   */
  private writeWhatShrinks(share: readonly Placed<Write>[], error: KvError): void {
    const grows = ({ what }: Placed<Write>): boolean => growsData(what.operation);
    const refused = share.filter(grows);
    // If no write needs space, a remote node rejected even the deletes, so retrying would not help.
    if (refused.length === 0) this.failShare(share, error);
    else {
      this.write(share.filter((each) => !grows(each)));
      this.failShare(refused, error);
    }
  }

  private takeWritten(
    share: readonly Placed<Write>[],
    { results, logTimeMs, positionsOf: positionsAt }: WriteResults,
  ): void {
    this.logTimeMs = Math.max(this.logTimeMs, logTimeMs);
    const misrouted: Placed<Write>[] = [];
    for (const [n, placed] of share.entries()) {
      const { at, key } = placed;
      const result = results[n];
      if (result === undefined || result.kind === 'transaction')
        this.fail(at, toKvError(new Error('a write of a batch has no result')));
      else if (result.kind !== 'failed')
        this.set(
          at,
          resultMessage(
            result,
            this.headerAt(at, () => positionsAt(key)),
          ),
        );
      else if (!this.isSentOn(placed, result.error, misrouted)) this.fail(at, result.error);
    }
    for (const each of bySlot(misrouted)) this.write(each);
  }

  /**
   * If the operation failed because its slot has moved or is moving, updates its route, adds it to
   * `misrouted` and returns true. This handles single operations; a sub-batch that is misrouted as
   * a whole fails with one error.
   */
  private isSentOn<T>(placed: Placed<T>, error: KvError, misrouted: Placed<T>[]): boolean {
    if (!isPassing(error)) return false;
    this.aim(placed, this.explained(error, placed).fields);
    misrouted.push(placed);
    return true;
  }

  /**
   * Executes a sub-batch of reads that share a consistency level. Their session tokens are merged,
   * so that the read satisfies all of them.
   */
  private read(share: readonly Placed<Read>[]): void {
    const [first] = share;
    if (first === undefined) return;
    const request = Object.assign(this.asked(share, this.room), {
      keys: share.map(({ what }) => what.key),
      level: joined(share.map(({ what }) => what.level)),
    });
    this.dispatch.read(request, (error, result) => {
      // Retry the reads one by one, so that only the read with the mismatched session token fails.
      if (error?.code === 'KV_TOKEN_MISMATCH' && share.length > 1)
        for (const each of share) this.read([each]);
      else if (error !== undefined)
        this.failOrPart(share, error, (each) => {
          this.read(each);
        });
      else if (result !== undefined) this.takeRead(share, result);
    });
  }

  private takeRead(share: readonly Placed<Read>[], result: ReadResult): void {
    const { values, positionsAt, logTimeMs, refused } = result;
    this.logTimeMs = Math.max(this.logTimeMs, logTimeMs);
    const misrouted: Placed<Read>[] = [];
    for (const [n, placed] of share.entries()) {
      const error = refused.get(n);
      if (error === undefined) {
        const header = this.headerAt(placed.at, () => positionsAt(n));
        this.set(placed.at, resultMessage({ kind: 'get', kv: values[n] }, header));
      } else if (!this.isSentOn(placed, error, misrouted)) this.fail(placed.at, error);
    }
    for (const each of bySlot(misrouted)) this.read(each);
  }

  /**
   * Records an operation's slot positions for the batch's session token. Returns a header with a
   * token of its own if the operation requested one.
   */
  private headerAt(at: number, seen: () => readonly SlotPosition[]): ReplyHeader | undefined {
    const header = bodyOf(this.operations[at] ?? {})?.request.header;
    const ofBatch = this.request.header?.returnToken === true;
    if (!ofBatch && header?.returnToken !== true) return undefined;
    const positions = seen();
    if (ofBatch) for (const position of positions) mergePosition(this.seen, position);
    const token = tokenFor(header, this.dispatch.clusterId, () => positions);
    return token.token === undefined ? undefined : token;
  }

  /** Builds the request fields that all operations of a sub-batch share. */
  private asked(
    share: readonly Placed<unknown>[],
    room: ValueRoom,
  ): Asked & { readonly destination: Destination; readonly severalSlots: boolean } {
    const [first] = share;
    const { header } = this.request;
    const call = new ShareCall(this.call, room, (change) => {
      this.sharesThatMayHaveApplied += change;
      this.call.mayHaveApplied = this.sharesThatMayHaveApplied > 0;
    });
    const asked = askedBy(header, call);
    const wantPositions = asked.wantPositions || share.some(({ at }) => this.wantsToken(at));
    const destination = {
      home: first?.home ?? (0 as Slot),
      slot: () => first?.slot ?? (0 as Slot),
    };
    const severalSlots = share.some(({ slot }) => slot !== first?.slot);
    return Object.assign(asked, { wantPositions, destination, severalSlots });
  }

  private wantsToken(at: number): boolean {
    return bodyOf(this.operations[at] ?? {})?.request.header?.returnToken === true;
  }

  /**
   * Handles the failure of a whole sub-batch. After a routing error its slots may have different
   * owners, so it is split by slot and retried.
   */
  private failOrPart<T>(
    share: readonly Placed<T>[],
    error: KvError,
    again: (share: readonly Placed<T>[]) => void,
  ): void {
    const parts = isMisrouting(error) ? bySlot(share) : [];
    if (parts.length > 1) for (const each of parts) again(each);
    else this.failShare(share, error);
  }

  private failShare(share: readonly Placed<unknown>[], error: KvError): void {
    for (const placed of share) this.fail(placed.at, this.explained(error, placed));
  }

  private explained(error: KvError, { home, slot }: Placed<unknown>): KvError {
    return this.dispatch.explain(error, { home, slot: () => slot });
  }

  /**
   * Updates an operation's slot from the routing hint in an error, or else from the current
   * topology.
   */
  private aim(placed: Placed<unknown>, said: Parameters<Dispatch['hinted']>[1]): void {
    placed.slot = this.dispatch.hinted(placed.home, said) ?? this.dispatch.slotOf(placed.key);
  }

  private fail(at: number, error: KvError): void {
    if (isPassing(error)) this.passing.push(error);
    this.set(at, { error: errorDetail(error) });
  }

  private set(at: number, result: OperationResultMessage): void {
    this.results[at] = result;
    this.missing -= 1;
    if (this.missing > 0) return;
    const [error] = this.passing;
    // If every operation of a forwarded batch failed with a retryable error, fail the whole RPC, so
    // that the forwarding node reroutes or waits (D41).
    if (this.call.forwarded && this.passing.length === this.operations.length) {
      this.refuse(error, undefined);
      return;
    }
    const header: ReplyHeader = {
      mapVersion: this.dispatch.mapVersion(),
      logTimeMs: this.logTimeMs,
      ...tokenFor(this.request.header, this.dispatch.clusterId, () => this.seen.values()),
    };
    this.done({ header, results: this.results.filter((each) => each !== undefined) });
  }
}

function bySlot<T>(share: readonly Placed<T>[]): readonly (readonly Placed<T>[])[] {
  const slots = new Map<Slot, Placed<T>[]>();
  for (const each of share) {
    const others = slots.get(each.slot);
    if (others === undefined) slots.set(each.slot, [each]);
    else others.push(each);
  }
  return [...slots.values()];
}

/**
 * Merges read levels of the same kind and staleness bound into one level that satisfies them all.
 */
function joined(levels: readonly Level[]): Level {
  const [first = { kind: 'linearizable' }] = levels;
  if (first.kind !== 'atLeast') return first;
  const positions = new Map<Slot, SlotPosition>();
  for (const level of levels)
    if (level.kind === 'atLeast')
      for (const position of level.positions.values()) mergePosition(positions, position);
  return { ...first, positions };
}
