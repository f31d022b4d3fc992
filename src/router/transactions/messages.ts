/**
 * The calls of transactions as they travel between nodes. They use
 * only the peer port, so no client can lock a slot or forge a decision.
 *
 *   request = shard u32, the call's request
 *   reply   = 0, the call's reply
 *           | 1, the error KV_WRONG_SHARD, map version u64, the owners of the keys that have moved
 */
import { asBuffer, ByteReader, ByteWriter } from '../../runtime/bytes.js';
import type { SlotOwner } from '../../cluster/cluster-view.js';
import type { KvError } from '../../runtime/errors.js';
import * as partCodec from '../../shard/apply/transactions/part-codec.js';
import type * as part from '../../shard/apply/transactions/part.js';
import { readStage, writeStage } from '../../shard/apply/transactions/stage-codec.js';
import type { SlotPosition } from '../../shard/reads/slot-position.js';
import type * as call from '../../shard/transactions/calls.js';
import { groupId, KeyKind, type GroupId } from '../../shard/transactions/calls.js';
import { toSlotOrPin, type Slot } from '../../slots/slot.js';
import { decodeError, encodeError } from '../../wire/status.js';
import { transactionPaths } from '../forwarding/peer-forwarder.js';
import { bool, branded, bytes, f64, list, nothing, oneOf, optional } from './formats.js';
import { struct, text, u32, u64, union, type Format } from './formats.js';
import type { Landmark, RankSearch, RankTarget } from '../../shard/values/ranks/rank-search.js';

export type CallName = keyof call.TransactionCalls;
export type RequestOf<N extends CallName> = Parameters<call.TransactionCalls[N]>[0];
export type ReplyOf<N extends CallName> = Awaited<ReturnType<call.TransactionCalls[N]>>;

export interface CallDefinition<Q, R> {
  readonly path: string;
  readonly request: Format<Q>;
  readonly reply: Format<R>;
  /** Returns the time after which the caller gives up. */
  readonly timeoutMs: (request: Q) => number;
  /** Makes the call on a replica. */
  readonly invoke: (replica: call.TransactionCalls, request: Q) => Promise<R>;
  /** Returns the keys whose new owners a caller needs after KV_WRONG_SHARD. */
  readonly listKeys?: (request: Q) => readonly Uint8Array[];
}

/** The timeout of calls that other jobs wait for. It is short, in case the leader is unresponsive. */
const shortTimeoutMs = 2000;
/** The timeout of calls that may carry megabytes or wait for the log. */
const longTimeoutMs = 5000;

const shard = branded(groupId);
const slot = branded(toSlotOrPin);
const round: Format<part.RoundId> = { write: partCodec.writeRoundId, read: partCodec.readRoundId };
const slotRead: Format<part.SlotRead> = {
  write: partCodec.writeSlotRead,
  read: partCodec.readSlotRead,
};
const prepare: Format<part.Prepare> = {
  write: (writer, value) => writer.lengthPrefixed(partCodec.encodePrepare(value)),
  read: (reader) => partCodec.decodePrepare(reader.lengthPrefixed()),
};
const recordKind = oneOf(Object.values(KeyKind));
const vote = oneOf<call.RoundVote>(['valid', 'changed', 'wounded']);
const claim = optional(struct<call.Claim>({ round, arrivedAtMs: f64 }));
const pinStart = optional(
  struct<SlotPosition>({ slot, epoch: u64, revision: u64, logTimeMs: f64 }),
);

const reserveReply = union<call.ReserveReply>({
  granted: {
    time: struct({ wallMs: f64, logMs: f64, appliedMs: f64, isLeader: bool }),
    slots: list(struct({ slot, epoch: u64, change: u64, historyPosition: text, pinStart })),
    keys: list(struct({ slot, record: optional(bytes) })),
    isDiskFull: bool,
  },
  busy: { keyIndexes: list(u32), lockedBy: optional(shard) },
  wounded: {},
  occupied: { keyIndexes: list(u32) },
});

const buffer: Format<Buffer> = { ...bytes, read: (reader) => asBuffer(bytes.read(reader)) };
const landmark = struct<Landmark>({ id: buffer, rank: u64 });
const search = struct<RankSearch>({
  target: union<RankTarget>({ id: { id: buffer }, rank: { rank: u64 } }),
  low: landmark,
  high: landmark,
});

const query = union<call.SlotQuery>({
  record: { recordKind, key: bytes },
  page: {
    range: struct({
      kind: recordKind,
      start: bytes,
      end: optional(bytes),
      reverse: bool,
      lengthMax: f64,
    }),
  },
  history: { key: bytes, position: text, storedRevision: u64 },
  rank: { collectionId: buffer, size: u64, search },
});

const answer = union<call.SlotAnswer>({
  record: { record: optional(bytes) },
  page: { pairs: list(struct({ key: bytes, value: bytes })) },
  history: { hadValue: bool },
  rank: { search },
});

export const callDefinitions: {
  readonly [N in CallName]: CallDefinition<RequestOf<N>, ReplyOf<N>>;
} = {
  reserve: {
    path: transactionPaths.reserve,
    request: struct({ claim, keys: list(bytes), withoutValues: optional(bool) }),
    reply: reserveReply,
    timeoutMs: () => shortTimeoutMs,
    invoke: (replica, request) => replica.reserve(request),
    listKeys: ({ keys }) => keys,
  },
  read: {
    path: transactionPaths.read,
    request: struct({ claim, queries: list(struct({ slot, change: u64, query })) }),
    reply: union({ answered: { answers: list(answer) }, changed: {}, wounded: {} }),
    timeoutMs: () => longTimeoutMs,
    invoke: (replica, request) => replica.read(request),
  },
  prepare: {
    path: transactionPaths.prepare,
    request: prepare,
    reply: vote,
    timeoutMs: () => longTimeoutMs,
    invoke: (replica, request) => replica.prepare(request),
  },
  stage: {
    path: transactionPaths.stage,
    request: { write: writeStage, read: readStage },
    reply: struct({ vote, logTimeMs: u64 }),
    timeoutMs: () => longTimeoutMs,
    invoke: (replica, request) => replica.stage(request),
  },
  probe: {
    path: transactionPaths.probe,
    request: struct({ key: bytes, round: optional(round) }),
    reply: bool,
    timeoutMs: () => shortTimeoutMs,
    invoke: (replica, request) => replica.probe(request),
    listKeys: ({ key }) => [key],
  },
  finish: {
    path: transactionPaths.finish,
    request: struct({ round, decision: oneOf(['committed', 'aborted']) }),
    reply: nothing,
    timeoutMs: () => longTimeoutMs,
    invoke: (replica, request) => replica.finish(request),
  },
  status: {
    path: transactionPaths.status,
    request: round,
    reply: oneOf(['committed', 'aborted', 'pending']),
    timeoutMs: () => shortTimeoutMs,
    invoke: (replica, request) => replica.status(request),
  },
  check: {
    path: transactionPaths.check,
    request: struct({ round: optional(round), reads: list(slotRead) }),
    reply: vote,
    timeoutMs: () => longTimeoutMs,
    invoke: (replica, request) => replica.check(request),
  },
  awaitChange: {
    path: transactionPaths.awaitChange,
    request: struct({ key: bytes, revision: u64, timeoutMs: f64 }),
    reply: oneOf(['changed', 'timedOut']),
    timeoutMs: ({ timeoutMs }) => timeoutMs + shortTimeoutMs,
    invoke: (replica, request) => replica.awaitChange(request),
    listKeys: ({ key }) => [key],
  },
};

/** What a node knows of the keys that one of its shards has refused with KV_WRONG_SHARD. */
export interface Redirect {
  readonly error: KvError;
  readonly mapVersion: number;
  readonly owners: readonly (SlotOwner & { readonly slot: Slot })[];
}

export type Outcome<R> =
  { readonly kind: 'answered'; readonly reply: R } | ({ readonly kind: 'moved' } & Redirect);

const redirect = struct<Redirect>({
  error: {
    write: (writer, error) => writer.lengthPrefixed(encodeError(error)),
    read: (reader) => decodeError(reader.lengthPrefixed()),
  },
  mapVersion: u64,
  owners: list(struct({ slot, shard: u32, epoch: u64 })),
});

export function encodeRequest<Q>(format: Format<Q>, to: GroupId, request: Q): Uint8Array {
  const writer = new ByteWriter();
  shard.write(writer, to);
  format.write(writer, request);
  return writer.finish();
}

/** Throws RangeError for a malformed request. */
export function decodeRequest<Q>(
  format: Format<Q>,
  encoded: Uint8Array,
): { readonly to: GroupId; readonly request: Q } {
  const reader = new ByteReader(encoded);
  const decoded = { to: shard.read(reader), request: format.read(reader) };
  reader.expectEnd('a call of a transaction');
  return decoded;
}

export function encodeOutcome<R>(format: Format<R>, outcome: Outcome<R>): Uint8Array {
  const writer = new ByteWriter();
  writer.bool(outcome.kind === 'moved');
  if (outcome.kind === 'moved') redirect.write(writer, outcome);
  else format.write(writer, outcome.reply);
  return writer.finish();
}

/** Throws RangeError for a malformed reply. */
export function decodeOutcome<R>(format: Format<R>, encoded: Uint8Array): Outcome<R> {
  const reader = new ByteReader(encoded);
  const outcome: Outcome<R> = reader.bool()
    ? { kind: 'moved', ...redirect.read(reader) }
    : { kind: 'answered', reply: format.read(reader) };
  reader.expectEnd('a reply to a call of a transaction');
  return outcome;
}
