/**
 * Requests as the node reads them that they are passed on to, and its replies as results. Encoded only then: what
 * this node carries out itself never takes this form.
 */
import {
  ReadLevel,
  type OperationMessage,
  type ReplyHeader,
  type RequestHeader,
  type SessionMessage,
} from '../../proto/messages.js';
import type { KvError } from '../errors.js';
import type { KeyValue, Transaction, Write } from '../shard/apply/command.js';
import type { ReadResult, ScanPage, ScanPageRequest } from '../shard/shard.js';
import type { SlotPosition } from '../shard/slot-position.js';
import { noKey, slotOf } from '../slots/slot.js';
import { rpc } from '../wire/rpc.js';
import type { Blocking } from './forwarder.js';
import type { OperationOutcome, WriteOutcome, WriteResults } from './outcomes.js';
import type { Level } from './read-level.js';
import { positionsOf, tokenOf, within, type Positions } from './session-token.js';
import { outcomeOf, compareMessage, operationMessage, noResult } from './convert.js';

export interface Onward<T> {
  readonly path: string;
  readonly request: () => Uint8Array;
  /** Throws for bytes that are no such reply. */
  readonly result: (reply: Uint8Array) => T;
  readonly blocking?: Blocking | undefined;
}

/** What goes with every request that is passed on. */
export interface OnwardTerms {
  readonly clusterId: string;
  /** The version of the map that the client goes by; 0: none. */
  readonly mapVersion: number;
  /** The reply is to say how far its slots have come. */
  readonly wantPositions: boolean;
  /** Told the map version of the node that replies. */
  readonly onMapVersion: (version: number | undefined) => void;
}

export function onwardWrites(writes: readonly Write[], terms: OnwardTerms): Onward<WriteResults> {
  const header = headerOf(terms);
  const [first] = writes;
  if (writes.length === 1 && first?.operation.kind === 'transaction')
    return onwardTransaction(first.operation, first.session, terms);
  return {
    path: rpc.batch.path,
    request: () => rpc.batch.request.encode({ header, operations: writes.map(writeMessage) }),
    result: (bytes) => {
      const { header: answered, results = [] } = rpc.batch.reply.decode(bytes);
      return {
        ...seenIn(answered, terms),
        results: writes.map((write, n) => resultTo(write, outcomeOf(results[n]))),
      };
    },
  };
}

function onwardTransaction(
  { compare, then, else: otherwise }: Transaction,
  session: SessionMessage | undefined,
  terms: OnwardTerms,
): Onward<WriteResults> {
  const request = {
    header: headerOf(terms),
    session,
    compare: compare.map(compareMessage),
    then: then.map((each) => operationMessage(each)),
    else: otherwise.map((each) => operationMessage(each)),
  };
  return {
    path: rpc.txn.path,
    request: () => rpc.txn.request.encode(request),
    result: (bytes) => {
      const { header, succeeded, revision, results = [] } = rpc.txn.reply.decode(bytes);
      const outcome: WriteOutcome = {
        kind: 'transaction',
        succeeded,
        revision,
        results: results.map(outcomeOf),
      };
      return { ...seenIn(header, terms), results: [outcome] };
    },
  };
}

export interface OnwardRead {
  readonly keys: readonly Uint8Array[];
  readonly level: Level;
  readonly wantLogTime: boolean;
  readonly withoutValue: boolean;
}

export function onwardRead(read: OnwardRead, terms: OnwardTerms): Onward<ReadResult> {
  const { keys, level, wantLogTime, withoutValue } = read;
  const header = { ...headerOf(terms), ...tokenIn(level, terms), wantLogTime };
  const gets = keys.map((key) => ({ key, ...levelFields(level), withoutValue }));
  const [only] = gets;
  if (only !== undefined && gets.length === 1)
    return {
      path: rpc.get.path,
      request: () => rpc.get.request.encode({ ...only, header }),
      result: (bytes) => {
        const { header: answered, kv } = rpc.get.reply.decode(bytes);
        return readResult(keys, [kv ?? undefined], new Map(), seenIn(answered, terms));
      },
    };
  return {
    path: rpc.batch.path,
    request: () => rpc.batch.request.encode({ header, operations: gets.map((get) => ({ get })) }),
    result: (bytes) => {
      const { header: answered, results = [] } = rpc.batch.reply.decode(bytes);
      const refused = new Map<number, KvError>();
      const values = keys.map((_, n): KeyValue | undefined => {
        const outcome = outcomeOf(results[n]);
        if (outcome.kind === 'get') return outcome.kv;
        refused.set(n, outcome.kind === 'failed' ? outcome.error : noResult());
        return undefined;
      });
      return readResult(keys, values, refused, seenIn(answered, terms));
    },
  };
}

export function onwardScan(page: ScanPageRequest, terms: OnwardTerms): Onward<ScanPage> {
  const { slot, cursor, afterKey, prefix, keysOnly, collections, ...rest } = page;
  const { level, lengthMax, bytesMax } = rest;
  return {
    path: rpc.scanPage.path,
    request: () =>
      rpc.scanPage.request.encode({
        header: { ...headerOf(terms), ...tokenIn(level, terms) },
        prefix,
        keysOnly,
        ...(collections === true ? { collections } : {}),
        limit: lengthMax,
        pageBytes: bytesMax,
        ...(slot === undefined ? {} : { slot }),
        ...(cursor === undefined ? {} : { cursor }),
        ...(afterKey === undefined ? {} : { afterKey }),
        ...levelFields(level),
      }),
    result: (bytes) => {
      const reply = rpc.scanPage.reply.decode(bytes);
      const { header, kvs = [], cursor: end, done = false, leftOut = 0 } = reply;
      terms.onMapVersion(header?.mapVersion);
      const positions = [...positionsOf(header, terms.clusterId).values()];
      const logTimeMs = header?.logTimeMs ?? 0;
      return { kvs, cursor: end ?? new Uint8Array(), done, leftOut, positions, logTimeMs };
    },
  };
}

function headerOf({ mapVersion, wantPositions }: OnwardTerms): RequestHeader {
  return { mapVersion, returnToken: wantPositions };
}

function tokenIn(level: Level, { clusterId }: OnwardTerms): Pick<RequestHeader, 'token'> {
  return level.kind === 'atLeast' && level.positions.size > 0
    ? { token: tokenOf(level.positions.values(), clusterId) }
    : {};
}

function levelFields(level: Level): { readonly level: number; readonly maxStalenessMs?: number } {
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

/** Another kind of result than that of the write comes only from a node that is broken. */
function resultTo({ operation }: Write, outcome: OperationOutcome): OperationOutcome {
  const isRight = outcome.kind === 'failed' || outcome.kind === operation.kind;
  return isRight ? outcome : { kind: 'failed', error: noResult() };
}

function writeMessage({ operation, session }: Write): OperationMessage {
  if (operation.kind !== 'transaction') return operationMessage(operation, session);
  throw new TypeError('a transaction is passed on alone');
}

interface Seen {
  readonly logTimeMs: number;
  readonly positionsOf: (key: Uint8Array) => readonly SlotPosition[];
}

function seenIn(
  header: ReplyHeader | null | undefined,
  { clusterId, onMapVersion }: OnwardTerms,
): Seen {
  onMapVersion(header?.mapVersion);
  const positions: Positions = positionsOf(header, clusterId);
  return {
    logTimeMs: header?.logTimeMs ?? 0,
    positionsOf: (key) => [...within(positions, slotOf(key)).values()],
  };
}

function readResult(
  keys: readonly Uint8Array[],
  values: readonly (KeyValue | undefined)[],
  refused: ReadonlyMap<number, KvError>,
  { logTimeMs, positionsOf: seen }: Seen,
): ReadResult {
  const positionsAt = (place: number): readonly SlotPosition[] => seen(keys[place] ?? noKey);
  return { values, refused, logTimeMs, positionsAt };
}
