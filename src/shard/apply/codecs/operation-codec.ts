/**
 * Binary encoding of the operations in a `writes` command (command-codec.ts). Integers are big-endian.
 *
 *   operation   = kind u8: put (1) key, value, ttl u64, condition, flags u8 (1: return previous)
 *                          delete (2) key, condition, flags
 *                          increment (3) key, delta as f64, ttl u64
 *                          transaction (4) compares, then, else, each list preceded by count u32
 *                          get (5) key
 *                          grant (6) key, ttl u64
 *                          renew (7) lease
 *                          revoke (8) lease, timed renewal u64 (0: unconditional)
 *                          put with a lease (9) lease, then the fields of a put
 *                          one-phase commit (10) the fields of a transaction
 *                          one-phase commit with a receipt (11) the fields of a transaction, key index u32,
 *                                  session id, sequence u64, result prefix
 *                          put that keeps the expiry (12) a put, including its kind
 *                          one-phase commit with a receipt that may be buffered (13) the fields of 11
 *   lease       = key, grant revision u64
 *   condition   = kind u8: none (0), absent (1), revision (2) u64
 *   key, value, session id, result prefix = length u32, bytes
 */
import { ByteWriter, type ByteReader } from '../../../runtime/bytes.js';
import type { OnePhaseReceipt, Operation, Transaction, Write, WriteOperation } from '../command.js';
import { findReceiptKey, isOnePhase, keepsExpiry } from '../commands/write-slot.js';
import {
  decodeCompare,
  decodeCondition,
  encodeCompare,
  encodeCondition,
} from './condition-codec.js';
import { UnknownCommand } from './unknown-command.js';
import { decodeLeaseId, encodeLeaseId } from './value-codec.js';

const operationKind = {
  put: 1,
  delete: 2,
  increment: 3,
  transaction: 4,
  get: 5,
  grant: 6,
  renew: 7,
  revoke: 8,
  leasedPut: 9,
  onePhase: 10,
  onePhaseWithReceipt: 11,
  keepsExpiry: 12,
  onePhaseWithBufferedReceipt: 13,
} as const;

export function encodeOperation(
  writer: ByteWriter,
  operation: Operation | Write['operation'],
): void {
  if (isOnePhase(operation) && operation.receipt !== undefined) {
    encodeWithReceipt(writer, operation, operation.receipt);
    return;
  }
  if (keepsExpiry(operation)) writer.u8(operationKind.keepsExpiry);
  const lease = operation.kind === 'put' ? operation.lease : undefined;
  const kind = isOnePhase(operation) ? 'onePhase' : operation.kind;
  writer.u8(operationKind[lease === undefined ? kind : 'leasedPut']);
  if (lease !== undefined) encodeLeaseId(writer, lease);
  switch (operation.kind) {
    case 'put':
      writer.lengthPrefixed(operation.key);
      writer.lengthPrefixed(operation.value);
      writer.u64(operation.ttlMs);
      encodeCondition(writer, operation.condition);
      writer.u8(operation.returnPrevious ? 1 : 0);
      break;
    case 'delete':
      writer.lengthPrefixed(operation.key);
      encodeCondition(writer, operation.condition);
      writer.u8(operation.returnPrevious ? 1 : 0);
      break;
    case 'increment':
      writer.lengthPrefixed(operation.key);
      writer.f64(operation.delta);
      writer.u64(operation.ttlMs);
      break;
    case 'get':
      writer.lengthPrefixed(operation.key);
      break;
    case 'transaction':
      encodeTransaction(writer, operation);
      break;
    case 'grant':
      writer.lengthPrefixed(operation.key);
      writer.u64(operation.ttlMs);
      break;
    case 'renew':
      encodeLeaseId(writer, operation);
      break;
    case 'revoke':
      encodeLeaseId(writer, operation);
      writer.u64(operation.ifRenewal);
      break;
  }
}

/**
 * Returns the bytes whose hash identifies a write when its client retries it. They omit `keepsExpiry`, because
 * a node of 0.6.0 drops that field, and a newer node must still recognise the retry.
 */
export function encodeForFingerprint(operation: Write['operation']): Uint8Array {
  const strip = <T extends Operation | Write['operation']>(each: T): T =>
    keepsExpiry(each) ? { ...each, keepsExpiry: false } : each;
  const writer = new ByteWriter();
  encodeOperation(
    writer,
    operation.kind === 'transaction'
      ? { ...operation, then: operation.then.map(strip), else: operation.else.map(strip) }
      : strip(operation),
  );
  return writer.finish();
}

function encodeTransaction(writer: ByteWriter, transaction: Transaction): void {
  writer.u32(transaction.compare.length);
  for (const compare of transaction.compare) encodeCompare(writer, compare);
  writer.u32(transaction.then.length);
  for (const operation of transaction.then) encodeOperation(writer, operation);
  writer.u32(transaction.else.length);
  for (const operation of transaction.else) encodeOperation(writer, operation);
}

function encodeWithReceipt(
  writer: ByteWriter,
  commit: Transaction,
  receipt: OnePhaseReceipt,
): void {
  // A wrong index must fail its request here, because in the log it would stop every replica.
  findReceiptKey(commit, receipt);
  const { onePhaseWithReceipt, onePhaseWithBufferedReceipt } = operationKind;
  writer.u8(receipt.mayBeBuffered === true ? onePhaseWithBufferedReceipt : onePhaseWithReceipt);
  encodeTransaction(writer, commit);
  writer.u32(receipt.keyIndex);
  writer.lengthPrefixed(receipt.sessionId);
  writer.u64(receipt.sequence);
  writer.lengthPrefixed(receipt.resultPrefix);
}

export function decodeOperation(
  reader: ByteReader,
): WriteOperation | Transaction | Extract<Operation, { kind: 'get' }> {
  const kind = reader.u8();
  switch (kind) {
    case operationKind.transaction:
      return decodeTransaction(reader);
    case operationKind.onePhase:
      return Object.assign(decodeTransaction(reader), { isOnePhase: true });
    case operationKind.onePhaseWithReceipt:
    case operationKind.onePhaseWithBufferedReceipt:
      return Object.assign(decodeTransaction(reader), {
        isOnePhase: true,
        receipt: decodeReceipt(reader, kind === operationKind.onePhaseWithBufferedReceipt),
      });
    case operationKind.grant:
      return { kind: 'grant', key: reader.lengthPrefixed(), ttlMs: reader.u64() };
    case operationKind.renew:
      return { kind: 'renew', ...decodeLeaseId(reader) };
    case operationKind.revoke:
      return { kind: 'revoke', ...decodeLeaseId(reader), ifRenewal: reader.u64() };
    default:
      return decodeSingleOperation(reader, kind);
  }
}

function decodePut(reader: ByteReader): Extract<Operation, { kind: 'put' }> {
  return {
    kind: 'put',
    key: reader.lengthPrefixed(),
    value: reader.lengthPrefixed(),
    ttlMs: reader.u64(),
    condition: decodeCondition(reader),
    returnPrevious: reader.bool(),
  };
}

function decodeSingleOperation(reader: ByteReader, kind: number): Operation {
  switch (kind) {
    case operationKind.put:
      return decodePut(reader);
    case operationKind.keepsExpiry:
      if (reader.u8() !== operationKind.put) throw new RangeError('only a put keeps an expiry');
      return { ...decodePut(reader), keepsExpiry: true };
    case operationKind.leasedPut:
      return { lease: decodeLeaseId(reader), ...decodePut(reader) };
    case operationKind.delete:
      return {
        kind: 'delete',
        key: reader.lengthPrefixed(),
        condition: decodeCondition(reader),
        returnPrevious: reader.bool(),
      };
    case operationKind.increment:
      return {
        kind: 'increment',
        key: reader.lengthPrefixed(),
        delta: reader.f64(),
        ttlMs: reader.u64(),
      };
    case operationKind.get:
      return { kind: 'get', key: reader.lengthPrefixed() };
    default:
      throw new UnknownCommand(`operation kind ${kind}: use a newer program`);
  }
}

function decodeTransaction(reader: ByteReader): Transaction {
  const compare = reader.list(() => decodeCompare(reader));
  const then = reader.list(() => decodeSingleOperation(reader, reader.u8()));
  return {
    kind: 'transaction',
    compare,
    then,
    else: reader.list(() => decodeSingleOperation(reader, reader.u8())),
  };
}

function decodeReceipt(reader: ByteReader, mayBeBuffered: boolean): OnePhaseReceipt {
  return {
    keyIndex: reader.u32(),
    sessionId: reader.lengthPrefixed(),
    sequence: reader.u64(),
    resultPrefix: reader.lengthPrefixed(),
    mayBeBuffered,
  };
}
