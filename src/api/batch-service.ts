/**
 * Batch and Pipeline: many operations in one message, each on its own. The writes of a shard go
 * into one command and the reads into one read; a shard that is led elsewhere gets its share as a
 * batch of its own.
 *
 * Operations of one batch are carried out in no particular order: a read may or may not see a write
 * of the same batch.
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
import { toErrorDetail, toKvError } from '../wire/status.js';
import type { CallContext, CallTerms, UnaryDone, UnaryMethod } from '../router/unary.js';
import { rpc } from '../wire/rpc.js';
import { isWrite, unwrapOperation } from '../wire/operations.js';
import type { WriteResults } from '../router/outcomes.js';
import { askedBy } from './request-header.js';

const { request: requestCodec, reply: replyCodec } = rpc.batch;

interface Read {
  readonly key: Uint8Array;
  readonly level: Level;
}

/** An operation with its place in the request. */
interface Placed<T> {
  readonly at: number;
  readonly what: T;
  readonly key: Uint8Array;
  /** By hash. */
  readonly home: Slot;
  /** Where it is looked for: a pin, if it belongs to one as far as is known. */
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

  /** The unary call: bytes in, bytes out. */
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

  /** Answers each batch as soon as it is done; they may overtake one another. */
  pipeline(requests: AsyncIterable<BatchRequest>, sink: PipelineSink): Promise<void> {
    return new BatchPipeline(this.options, this.run.bind(this), sink).serve(requests);
  }

  /** Calls exactly one of `done` and, for a request that is wrong as a whole, `refuse`. */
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
 * The call as one share of a batch sees it. What a share knows of its own effect must not speak for the
 * others: one that surely had none would make a promise for one that may have had (rule D04).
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

/** One batch under way: fills in results until none is missing. */
class BatchRun {
  private readonly results: (OperationResultMessage | undefined)[];
  private missing: number;
  /** Errors of operations that may succeed at another node, or later. */
  private readonly passing: KvError[] = [];
  private refuse: UnaryDone = () => undefined;
  private logTimeMs = 0;
  private sharesThatMayHaveApplied = 0;
  /** For the values that its shares read, and for those that its writes bring: these cannot be read again. */
  private readonly room: ValueRoom;
  private readonly writeRoom: ValueRoom;
  /** What the token of the batch as a whole names, and what the one of its reply will. */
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

  /** The operations by owner. */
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

  /** Only what needs room is refused: deletes that came with it make room (rule R46). */
  private writeWhatShrinks(share: readonly Placed<Write>[], error: KvError): void {
    const grows = ({ what }: Placed<Write>): boolean => growsData(what.operation);
    const refused = share.filter(grows);
    // Without any that grow the disk of another node is full in a way that deletes do not help.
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
   * Whether the operation continues by itself: its slot has moved, or is about to. Not all of a share do that, or
   * the whole would have been refused.
   */
  private isSentOn<T>(placed: Placed<T>, error: KvError, misrouted: Placed<T>[]): boolean {
    if (!isPassing(error)) return false;
    this.aim(placed, this.explained(error, placed).fields);
    misrouted.push(placed);
    return true;
  }

  /** All of one level; with session tokens the answer serves the furthest of them. */
  private read(share: readonly Placed<Read>[]): void {
    const [first] = share;
    if (first === undefined) return;
    const request = Object.assign(this.asked(share, this.room), {
      keys: share.map(({ what }) => what.key),
      level: joined(share.map(({ what }) => what.level)),
    });
    this.dispatch.read(request, (error, result) => {
      // Whose token was it?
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

  /** Notes what was seen for the token of the batch; gives an operation that asked its own. */
  private headerAt(at: number, seen: () => readonly SlotPosition[]): ReplyHeader | undefined {
    const header = unwrapOperation(this.operations[at] ?? {})?.request.header;
    const ofBatch = this.request.header?.returnToken === true;
    if (!ofBatch && header?.returnToken !== true) return undefined;
    const positions = seen();
    if (ofBatch) for (const position of positions) mergePosition(this.seen, position);
    const token = tokenFor(header, this.dispatch.clusterId, () => positions);
    return token.token === undefined ? undefined : token;
  }

  /** What all operations of a share have in common. */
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
    return unwrapOperation(this.operations[at] ?? {})?.request.header?.returnToken === true;
  }

  /** A share of several slots that is not where it was looked for may belong in several places by now. */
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

  /** Where it goes next: by what was said of it, or by what is known by now. */
  private aim(placed: Placed<unknown>, said: Parameters<Dispatch['hinted']>[1]): void {
    placed.slot = this.dispatch.hinted(placed.home, said) ?? this.dispatch.slotOf(placed.key);
  }

  private fail(at: number, error: KvError): void {
    if (isPassing(error)) this.passing.push(error);
    this.set(at, { error: toErrorDetail(error) });
  }

  private set(at: number, result: OperationResultMessage): void {
    this.results[at] = result;
    this.missing -= 1;
    if (this.missing > 0) return;
    const [error] = this.passing;
    // Who passed it on knows better where else to go, or waits (rule D41).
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

/** Levels of one kind and bound as one. */
function joined(levels: readonly Level[]): Level {
  const [first = { kind: 'linearizable' }] = levels;
  if (first.kind !== 'atLeast') return first;
  const positions = new Map<Slot, SlotPosition>();
  for (const level of levels)
    if (level.kind === 'atLeast')
      for (const position of level.positions.values()) mergePosition(positions, position);
  return { ...first, positions };
}
