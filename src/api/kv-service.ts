/**
 * The KV service: decode, check, route, carry out or pass on, encode. One implementation behind
 * both endpoints. Callbacks and no Promise, because every put and get comes through here.
 */
import { type RpcMethod } from '../../proto/definitions.js';
import type { ReplyHeader, RequestHeader } from '../../proto/messages.js';
import { KvError, invalid, messageOf } from '../errors.js';
import type { Write } from '../shard/apply/command.js';
import type { SlotPosition } from '../shard/slot-position.js';
import { slotOf } from '../slots/slot.js';
import {
  checkKey,
  resultMessage,
  sessionOf,
  transactionKeys,
  transactionOf,
  writeOf,
} from '../router/convert.js';
import { checkGet, checkOperation, checkTransaction } from '../router/rpc-permissions.js';
import type { Dispatch } from '../router/dispatch.js';
import type { ApiLimits } from '../config/limits.js';
import { toKvError } from '../wire/status.js';
import { levelOf } from '../router/read-level.js';
import { fitted, replyBytesMaxOf } from './reply-size.js';
import { positionsOf, tokenFor } from '../router/session-token.js';
import type { CallContext, UnaryDone, UnaryMethod, UnaryMethods } from '../router/unary.js';
import type { WriteKind, WriteBody } from '../wire/operations.js';
import { rpc } from '../wire/rpc.js';
import { writeKinds } from '../wire/operations.js';
import type { WriteOutcome } from '../router/outcomes.js';
import { askedBy } from './request-header.js';
import { refusalError } from '../router/rejections.js';

/** Decoding fails on the client's bytes, not on ours: say so. */
function decoded<T extends object>(
  { request }: Pick<RpcMethod<T, object>, 'request'>,
  bytes: Uint8Array,
): T {
  try {
    return request.decode(bytes);
  } catch (error) {
    throw invalid(`malformed protobuf: ${messageOf(error)}`);
  }
}

/** A throw on the way in is an error of the request. */
function guard(method: UnaryMethod): UnaryMethod {
  return (bytes, call, done) => {
    try {
      method(bytes, call, done);
    } catch (error) {
      done(toKvError(error), undefined);
    }
  };
}

/** What one unary write needs, taken out of its request. */
interface WriteCall {
  readonly header: RequestHeader | null | undefined;
  readonly write: Write;
  /** One of them. */
  readonly key: Uint8Array;
  readonly reply: (result: WriteOutcome, header: ReplyHeader) => Uint8Array;
}

/** The calls of single writes: their replies are the results of a batch. */
const writeCalls: Readonly<Record<WriteKind, RpcMethod<WriteBody['request'], object>>> = rpc;

export class KvService {
  readonly unaryMethods: UnaryMethods;
  private readonly dispatch: Dispatch;
  private readonly limits: ApiLimits;

  constructor(options: { readonly dispatch: Dispatch; readonly limits: ApiLimits }) {
    this.dispatch = options.dispatch;
    this.limits = options.limits;
    const guarded = (method: UnaryMethod): UnaryMethod => guard(method.bind(this));
    this.unaryMethods = new Map([
      [rpc.get.path, guarded(this.get)],
      [rpc.txn.path, guarded(this.txn)],
      ...writeKinds.map((kind) => [writeCalls[kind].path, guarded(this.single(kind))] as const),
    ]);
  }

  private get(bytes: Uint8Array, call: CallContext, done: UnaryDone): void {
    const request = decoded(rpc.get, bytes);
    checkKey(request.key, this.limits);
    const mayRead = call.access === undefined || checkGet(call.access, request);
    const destination = this.dispatch.destinationOf(request.key);
    const positions = positionsOf(request.header, this.dispatch.clusterId, destination.home);
    const level = levelOf(request, positions);
    const { redirect, mapVersion, wantPositions } = askedBy(request.header, call);
    this.dispatch.read(
      {
        // Field by field: a spread here takes 8 % of a read's CPU time.
        call,
        redirect,
        mapVersion,
        wantPositions,
        destination,
        keys: [request.key],
        level,
        wantLogTime: request.header?.wantLogTime === true,
        withoutValue: request.withoutValue === true,
      },
      (error, result) => {
        const failed = error ?? result?.refused.get(0);
        if (failed !== undefined || result === undefined) {
          done(failed && this.dispatch.explain(failed, destination), undefined);
          return;
        }
        const { values, logTimeMs, positionsAt } = result;
        const header = this.header(request.header, logTimeMs, () => positionsAt(0));
        const found = mayRead ? values[0] : undefined;
        const kv =
          found !== undefined && request.withoutValue === true
            ? { ...found, value: new Uint8Array() }
            : found;
        done(undefined, rpc.get.reply.encode({ header, found: kv !== undefined, kv }));
      },
    );
  }

  /** A put, delete or increment as a call of its own. */
  private single(kind: WriteKind): UnaryMethod {
    const { reply, ...codecs } = writeCalls[kind];
    const encode: WriteCall['reply'] = (result, header) =>
      reply.encode(resultMessage(expectKind(result, kind), header)[kind] ?? {});
    return (bytes, call, done) => {
      const request = decoded(codecs, bytes);
      const body = { kind, request } as WriteBody;
      const write = writeOf(body, this.limits);
      if (call.access !== undefined) checkOperation(call.access, body);
      this.write(call, { header: request.header, write, key: request.key, reply: encode }, done);
    };
  }

  private txn(bytes: Uint8Array, call: CallContext, done: UnaryDone): void {
    const request = decoded(rpc.txn, bytes);
    const operation = transactionOf(request, this.limits);
    if (call.access !== undefined) checkTransaction(call.access, request);
    const keys = transactionKeys(operation);
    const [key] = keys;
    // Whether some of them are pinned is for the shard to say.
    if (key === undefined || new Set(keys.map(slotOf)).size !== 1)
      throw refusalError('tooManySlots');
    const bytesMax = replyBytesMaxOf(request.header, this.limits);
    call.room = { bytesMax, bytes: 0 };
    this.write(
      call,
      {
        header: request.header,
        write: { operation, session: sessionOf(request.session) },
        key,
        reply: (result, header) => {
          const { succeeded, results, revision } = expectKind(result, 'transaction');
          const messages = results.map((each) => resultMessage(each, undefined));
          const reply = { header, succeeded, results: messages, revision };
          const encoded = rpc.txn.reply.encode(reply);
          const bytes = encoded.length;
          return bytes <= bytesMax
            ? encoded
            : rpc.txn.reply.encode({ ...reply, results: fitted(messages, { bytes, bytesMax }) });
        },
      },
      done,
    );
  }

  private write(call: CallContext, called: WriteCall, done: UnaryDone): void {
    const { header, write, key, reply } = called;
    // Names no condition of a write, but it must be of this cluster.
    positionsOf(header, this.dispatch.clusterId);
    const destination = this.dispatch.destinationOf(key);
    const { redirect, mapVersion, wantPositions } = askedBy(header, call);
    this.dispatch.write(
      { call, redirect, mapVersion, wantPositions, destination, writes: [write] },
      (error, result) => {
        const first = result?.results[0];
        const failed = first?.kind === 'failed' ? first.error : error;
        if (failed !== undefined) done(this.dispatch.explain(failed, destination), undefined);
        else if (result === undefined || first === undefined)
          done(toKvError(new Error('a command of one write has no result')), undefined);
        else {
          const seen = (): readonly SlotPosition[] => result.positionsOf(key);
          done(undefined, reply(first, this.header(header, result.logTimeMs, seen)));
        }
      },
    );
  }

  private header(
    asked: RequestHeader | null | undefined,
    logTimeMs: number,
    seen: () => readonly SlotPosition[],
  ): ReplyHeader {
    const { token } = tokenFor(asked, this.dispatch.clusterId, seen);
    const mapVersion = this.dispatch.mapVersion();
    return token === undefined ? { mapVersion, logTimeMs } : { mapVersion, logTimeMs, token };
  }
}

/** The result of a write is of the write's own kind: anything else is a bug. */
function expectKind<K extends WriteOutcome['kind']>(
  result: WriteOutcome,
  kind: K,
): Extract<WriteOutcome, { kind: K }> {
  if (result.kind === kind) return result as Extract<WriteOutcome, { kind: K }>;
  throw new KvError(`internal error: a ${kind} returned a result of kind ${result.kind}`, {
    code: 'KV_INTERNAL',
    outcome: 'unknown',
  });
}
