/**
 * Encodes requests for forwarding to another node, and decodes the replies. Encoding is lazy, so
 * requests that are executed locally never pay for it.
 */
import type { RpcMethod } from '../../../proto/definitions.js';
import {
  ReadLevel,
  type OperationMessage,
  type PutReply,
  type ReplyHeader,
  type RequestHeader,
  type SessionMessage,
} from '../../../proto/messages.js';
import type { KvError } from '../../runtime/errors.js';
import type {
  KeyOperation,
  KeyValue,
  LeaseId,
  LeaseOperation,
  Transaction,
  Write,
} from '../../shard/apply/command.js';
import type { ReadResult, ScanPage, ScanPageRequest } from '../../shard/shard.js';
import type { SlotPosition } from '../../shard/reads/slot-position.js';
import type { LeaseContents } from '../../shard/transactions/grpc/lease-records.js';
import { noKey, slotOf } from '../../slots/slot.js';
import { rpc } from '../../wire/rpc.js';
import type { BlockingControl } from './forwarder.js';
import type { OperationOutcome, WriteOutcome, WriteResults } from '../messages/outcomes.js';
import type { Level } from '../messages/read-level.js';
import {
  decodeToken,
  encodeToken,
  filterPositions,
  type Positions,
} from '../messages/session-token.js';
import {
  parseOutcome,
  parseTxnOutcomes,
  toCompareMessage,
  toOperationMessage,
  missingResultError,
} from '../messages/convert.js';

export interface ForwardedRequest<T> {
  readonly path: string;
  readonly encodeRequest: () => Uint8Array;
  /** See `ForwardRequest.tail`. */
  readonly tail?: Uint8Array | undefined;
  /** Decodes the reply, and throws if it is malformed. */
  readonly decodeReply: (reply: Uint8Array) => T;
  /** Set only for a blocking command, such as BLPOP, so that it can be unblocked early. */
  readonly blocking?: BlockingControl | undefined;
}

/** The context that every forwarded request carries. */
export interface ForwardingContext {
  readonly clusterId: string;
  /** The newest version of the slot map that the client or this node has. */
  readonly mapVersion: number;
  /** The size limit of the reply to a batch or transaction. */
  readonly replyBytesMax: number;
  /** True if the reply must include slot positions for a session token. */
  readonly wantPositions: boolean;
  /** True for a part of a merged batch. Even one operation then travels as a batch, which has that flag. */
  readonly isMerged?: boolean;
  /** Receives the slot map version of the replying node. */
  readonly onMapVersion: (version: number | undefined) => void;
}

export function buildForwardedWrites(
  writes: readonly Write[],
  context: ForwardingContext,
): ForwardedRequest<WriteResults> {
  const [first] = writes;
  const { isMerged: merged = false } = context;
  if (writes.length === 1 && first !== undefined && !merged) {
    const { operation, session } = first;
    if (isKeyOperation(operation)) return buildForwardedWrite(operation, session, context);
    return operation.kind === 'transaction'
      ? buildForwardedTransaction(operation, session, context)
      : buildForwardedLeaseWrite(operation, session, context);
  }
  const header = buildHeader(context);
  return {
    path: rpc.batch.path,
    encodeRequest: () =>
      rpc.batch.request.encode({ header, merged, operations: writes.map(toWriteMessage) }),
    decodeReply: (bytes) => {
      const { header: replyHeader, results = [] } = rpc.batch.reply.decode(bytes);
      return {
        results: writes.map((write, n) => checkResultKind(write, parseOutcome(results[n]))),
        ...readReplyMetadata(replyHeader, context),
      };
    },
  };
}

/** Forwards a single write with its own RPC, which costs the leader less than a batch. */
function buildForwardedWrite(
  operation: KeyOperation,
  session: SessionMessage | undefined,
  context: ForwardingContext,
): ForwardedRequest<WriteResults> {
  const { kind } = operation;
  const { path, request, reply } = writeRpcs[kind];
  return {
    path,
    encodeRequest: () => {
      const message = toOperationMessage(operation, session)[kind] ?? {};
      return request.encode(Object.assign(message, { header: buildHeader(context) }));
    },
    decodeReply: (bytes) => {
      const message = reply.decode(bytes);
      const { logTimeMs, getPositions } = readReplyOfOneWrite(message.header, context);
      // Every reply of a node has a header. An empty message would decode as "not applied".
      const outcome = parseOutcome(message.header ? { [kind]: message } : undefined);
      return { logTimeMs, getPositions, results: [outcome] };
    },
  };
}

const writeRpcs: Readonly<
  Record<KeyOperation['kind'], RpcMethod<object, Pick<PutReply, 'header'>>>
> = rpc;

function isKeyOperation(operation: Write['operation']): operation is KeyOperation {
  return operation.kind === 'put' || operation.kind === 'delete' || operation.kind === 'increment';
}

function buildForwardedLeaseWrite(
  operation: LeaseOperation,
  session: SessionMessage | undefined,
  context: ForwardingContext,
): ForwardedRequest<WriteResults> {
  const header = buildHeader(context);
  const forward = <Q extends object, R extends Pick<PutReply, 'header'>>(
    { path, request, reply }: RpcMethod<Q, R>,
    message: Q,
    parseReply: (reply: R) => WriteOutcome,
  ): ForwardedRequest<WriteResults> => ({
    path,
    encodeRequest: () => request.encode(message),
    decodeReply: (bytes) => {
      const decoded = reply.decode(bytes);
      const outcome = decoded.header ? parseReply(decoded) : parseOutcome(undefined);
      return { results: [outcome], ...readReplyOfOneWrite(decoded.header, context) };
    },
  });
  if (operation.kind === 'grant') {
    const { key, ttlMs } = operation;
    return forward(rpc.grant, { header, session, key, ttlMs }, ({ applied, lease }) => ({
      kind: 'grant',
      applied,
      revision: lease?.revision ?? 0,
    }));
  }
  const lease = { key: operation.key, revision: operation.revision };
  if (operation.kind === 'revoke')
    return forward(rpc.revoke, { header, session, lease }, () => ({ kind: 'revoke' }));
  return forward(rpc.renew, { header, leases: [lease] }, ({ results }) => {
    const ttlMs = results?.[0]?.ttlMs ?? 0;
    return ttlMs === 0 ? parseOutcome(undefined) : { kind: 'renew', ttlMs };
  });
}

export interface ShownLease extends LeaseContents {
  /** This is 0 if the leader's version does not report it. */
  readonly remainingMs: number;
}

export function buildForwardedLeaseRead(
  lease: LeaseId,
  context: ForwardingContext,
): ForwardedRequest<ShownLease> {
  const { path, request, reply } = rpc.showLease;
  return {
    path,
    encodeRequest: () => request.encode({ header: buildHeader(context), lease }),
    decodeReply: (bytes) => {
      const { header, ttlMs, keys = [], remainingMs = 0 } = reply.decode(bytes);
      context.onMapVersion(header?.mapVersion);
      return { ttlMs, keys, remainingMs };
    },
  };
}

function buildForwardedTransaction(
  { compare, then, else: otherwise }: Transaction,
  session: SessionMessage | undefined,
  context: ForwardingContext,
): ForwardedRequest<WriteResults> {
  const request = {
    header: buildHeader(context),
    session,
    compare: compare.map(toCompareMessage),
    then: then.map((each) => toOperationMessage(each)),
    else: otherwise.map((each) => toOperationMessage(each)),
  };
  return {
    path: rpc.txn.path,
    encodeRequest: () => rpc.txn.request.encode(request),
    decodeReply: (bytes) => {
      const { header, succeeded, revision, results = [] } = rpc.txn.reply.decode(bytes);
      const outcome: WriteOutcome = {
        kind: 'transaction',
        succeeded,
        revision,
        results: parseTxnOutcomes(results),
      };
      return { results: [outcome], ...readReplyOfOneWrite(header, context) };
    },
  };
}

export interface ForwardedRead {
  readonly keys: readonly Uint8Array[];
  /** The consistency level of the read. */
  readonly level: Level;
  /** True if the leader must serve the read and report the shard's clock (log time). */
  readonly wantLogTime: boolean;
  readonly withoutValue: boolean;
}

export function buildForwardedRead(
  read: ForwardedRead,
  context: ForwardingContext,
): ForwardedRequest<ReadResult> {
  const { keys, level, wantLogTime, withoutValue } = read;
  const header = { ...buildHeader(context), ...buildTokenField(level, context), wantLogTime };
  const gets = keys.map((key) => ({ key, ...buildLevelFields(level), withoutValue }));
  const [only] = gets;
  const { isMerged: merged = false } = context;
  if (only !== undefined && gets.length === 1 && !merged)
    return {
      path: rpc.get.path,
      encodeRequest: () => rpc.get.request.encode({ header, ...only }),
      decodeReply: (bytes) => {
        const { header: replyHeader, kv } = rpc.get.reply.decode(bytes);
        return buildReadResult(
          keys,
          [kv ?? undefined],
          new Map(),
          readReplyMetadata(replyHeader, context),
        );
      },
    };
  return {
    path: rpc.batch.path,
    encodeRequest: () =>
      rpc.batch.request.encode({ header, merged, operations: gets.map((get) => ({ get })) }),
    decodeReply: (bytes) => {
      const { header: replyHeader, results = [] } = rpc.batch.reply.decode(bytes);
      const refused = new Map<number, KvError>();
      const values = keys.map((_, n): KeyValue | undefined => {
        const outcome = parseOutcome(results[n]);
        if (outcome.kind === 'get') return outcome.kv;
        refused.set(n, outcome.kind === 'failed' ? outcome.error : missingResultError());
        return undefined;
      });
      return buildReadResult(keys, values, refused, readReplyMetadata(replyHeader, context));
    },
  };
}

export function buildForwardedScan(
  page: ScanPageRequest,
  context: ForwardingContext,
): ForwardedRequest<ScanPage> {
  const { slot, cursor, afterKey, prefix, keysOnly, collections, ...rest } = page;
  const { level, lengthMax, bytesMax } = rest;
  return {
    path: rpc.scanPage.path,
    encodeRequest: () =>
      rpc.scanPage.request.encode({
        header: { ...buildHeader(context), ...buildTokenField(level, context) },
        prefix,
        keysOnly,
        ...(collections === true ? { collections } : {}),
        limit: lengthMax,
        pageBytes: bytesMax,
        ...(slot === undefined ? {} : { slot }),
        ...(cursor === undefined ? {} : { cursor }),
        ...(afterKey === undefined ? {} : { afterKey }),
        ...buildLevelFields(level),
      }),
    decodeReply: (bytes) => {
      const reply = rpc.scanPage.reply.decode(bytes);
      const { header, kvs = [], cursor: end, done = false, leftOut = 0 } = reply;
      context.onMapVersion(header?.mapVersion);
      const positions = [...decodeToken(header, context.clusterId).values()];
      const logTimeMs = header?.logTimeMs ?? 0;
      return { kvs, cursor: end ?? new Uint8Array(), done, leftOut, positions, logTimeMs };
    },
  };
}

function buildHeader(context: ForwardingContext): RequestHeader {
  const { mapVersion, replyBytesMax, wantPositions } = context;
  return { mapVersion, replyBytesMax, returnToken: wantPositions };
}

function buildTokenField(
  level: Level,
  { clusterId }: ForwardingContext,
): Pick<RequestHeader, 'token'> {
  return level.kind === 'atLeast' && level.positions.size > 0
    ? { token: encodeToken(level.positions.values(), clusterId) }
    : {};
}

function buildLevelFields(level: Level): {
  readonly level: number;
  readonly maxStalenessMs?: number;
} {
  switch (level.kind) {
    case 'linearizable':
      return { level: ReadLevel.LINEARIZABLE };
    case 'lease':
      return { level: ReadLevel.LEASE };
    case 'stale':
      return { level: ReadLevel.STALE, maxStalenessMs: level.maxStalenessMs };
    case 'atLeast':
      return { level: ReadLevel.AT_LEAST, maxStalenessMs: level.maxStalenessMs };
  }
}

/** Turns a result of the wrong kind, which only a faulty node would send, into an error. */
function checkResultKind({ operation }: Write, outcome: OperationOutcome): OperationOutcome {
  const isExpected = outcome.kind === 'failed' || outcome.kind === operation.kind;
  return isExpected ? outcome : { kind: 'failed', error: missingResultError() };
}

function toWriteMessage({ operation, session }: Write): OperationMessage {
  if (isKeyOperation(operation)) return toOperationMessage(operation, session);
  throw new TypeError(`a ${operation.kind} is passed on alone`);
}

interface ReplyMetadata {
  readonly logTimeMs: number;
  readonly getPositions: (key: Uint8Array) => readonly SlotPosition[];
}

function readReplyMetadata(
  header: ReplyHeader | null | undefined,
  { clusterId, onMapVersion }: ForwardingContext,
): ReplyMetadata {
  onMapVersion(header?.mapVersion);
  const positions: Positions = decodeToken(header, clusterId);
  return {
    logTimeMs: header?.logTimeMs ?? 0,
    getPositions: (key) => [...filterPositions(positions, [slotOf(key)]).values()],
  };
}

/** All positions in the reply belong to its write, which may span slots. */
function readReplyOfOneWrite(
  header: ReplyHeader | null | undefined,
  { clusterId, onMapVersion }: ForwardingContext,
): ReplyMetadata {
  onMapVersion(header?.mapVersion);
  const positions = decodeToken(header, clusterId);
  return { logTimeMs: header?.logTimeMs ?? 0, getPositions: () => [...positions.values()] };
}

function buildReadResult(
  keys: readonly Uint8Array[],
  values: readonly (KeyValue | undefined)[],
  refused: ReadonlyMap<number, KvError>,
  { logTimeMs, getPositions: seen }: ReplyMetadata,
): ReadResult {
  const positionsAt = (index: number): readonly SlotPosition[] => seen(keys[index] ?? noKey);
  return { values, keyErrors: refused, logTimeMs, positionsAt };
}
