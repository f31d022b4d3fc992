/** Encodes write results for session records, so that a retry receives the original result. */
import { ByteReader, ByteWriter } from '../../../runtime/bytes.js';
import type { KeyValue, OperationResult, RejectionReason, WriteResult } from '../command.js';
import { encodeType, parseStoredType, decodeStoredType } from '../../values/collection-type.js';

const resultKindCodes = {
  get: 1,
  put: 2,
  delete: 3,
  increment: 4,
  transaction: 5,
  refused: 6,
  grant: 7,
  renew: 8,
  revoke: 9,
  summary: 10,
} as const;
/**
 * The rejections that can be stored; the index is the stored code. `resultForgotten` is absent
 * because it is stored as a summary.
 */
const rejectionCodes: readonly RejectionReason[] = [
  'wrongShard',
  'notInteger',
  'outOfRange',
  'sessionExpired',
  'sessionForgotten',
  'sessionMismatch',
  'tooManySlots',
  'moving',
  'wrongType',
  'holdsLease',
  'leaseGone',
  'leaseFull',
  'closed',
];

export function encodeResult(result: WriteResult): Uint8Array {
  const writer = new ByteWriter();
  writeResult(writer, result);
  return writer.finish();
}

export function writeResult(writer: ByteWriter, result: WriteResult): void {
  if (result.kind === 'leftOut') throw new TypeError('a result without its value cannot be stored');
  if (result.kind === 'refused' && result.remembered !== undefined) {
    const { succeeded, hasWritten, revision } = result.remembered;
    writer.u8(resultKindCodes.summary);
    writer.bool(succeeded);
    writer.bool(hasWritten);
    writer.u64(revision);
    return;
  }
  writer.u8(resultKindCodes[result.kind]);
  switch (result.kind) {
    case 'get':
      writeKv(writer, result.kv);
      break;
    case 'put':
      writer.bool(result.applied);
      writer.u64(result.revision);
      writeKv(writer, result.previous);
      break;
    case 'delete':
      writer.bool(result.applied);
      writer.bool(result.existed);
      writer.u64(result.revision);
      writeKv(writer, result.previous);
      break;
    case 'increment':
      writer.f64(result.value);
      writer.u64(result.revision);
      break;
    case 'transaction':
      writer.bool(result.succeeded);
      writer.u64(result.revision);
      writer.u32(result.results.length);
      for (const each of result.results) writeResult(writer, each);
      break;
    case 'grant':
      writer.bool(result.applied);
      writer.u64(result.revision);
      break;
    case 'renew':
      writer.u64(result.ttlMs);
      break;
    case 'revoke':
      break;
    case 'refused':
      writer.u8(rejectionCodes.indexOf(result.refusal));
      break;
  }
}

function writeKv(writer: ByteWriter, kv: KeyValue | undefined): void {
  // The tag is 0 for no value, 1 for a string, and otherwise the collection's type code.
  writer.u8(kv === undefined ? 0 : encodeType(kv.type ? parseStoredType(kv.type) : undefined));
  if (kv === undefined) return;
  writer.lengthPrefixed(kv.key);
  writer.lengthPrefixed(kv.value);
  writer.u64(kv.revision);
  writer.u64(kv.expiresAtMs);
}

export function decodeResult(bytes: Uint8Array): WriteResult {
  const reader = new ByteReader(bytes);
  const result = readResult(reader);
  reader.expectEnd('result');
  return result;
}

export function readResult(reader: ByteReader): WriteResult {
  const kind = reader.u8();
  if (kind === resultKindCodes.transaction) {
    const [succeeded, revision] = [reader.bool(), reader.u64()];
    return {
      kind: 'transaction',
      succeeded,
      revision,
      results: reader.list(() => readOperationResult(reader, reader.u8())),
    };
  }
  if (kind === resultKindCodes.refused) {
    const refusal = rejectionCodes[reader.u8()];
    if (refusal === undefined) throw new RangeError('unknown refusal in a session record');
    return { kind: 'refused', refusal };
  }
  if (kind === resultKindCodes.summary) {
    const [succeeded, hasWritten, revision] = [reader.bool(), reader.bool(), reader.u64()];
    const remembered = { succeeded, hasWritten, revision };
    return { kind: 'refused', refusal: 'resultForgotten', remembered };
  }
  if (kind === resultKindCodes.grant)
    return { kind: 'grant', applied: reader.bool(), revision: reader.u64() };
  if (kind === resultKindCodes.renew) return { kind: 'renew', ttlMs: reader.u64() };
  if (kind === resultKindCodes.revoke) return { kind: 'revoke' };
  return readOperationResult(reader, kind);
}

function readOperationResult(reader: ByteReader, kind: number): OperationResult {
  switch (kind) {
    case resultKindCodes.get:
      return { kind: 'get', kv: readKv(reader) };
    case resultKindCodes.put:
      return {
        kind: 'put',
        applied: reader.bool(),
        revision: reader.u64(),
        previous: readKv(reader),
      };
    case resultKindCodes.delete:
      return {
        kind: 'delete',
        applied: reader.bool(),
        existed: reader.bool(),
        revision: reader.u64(),
        previous: readKv(reader),
      };
    case resultKindCodes.increment:
      return { kind: 'increment', value: reader.f64(), revision: reader.u64() };
    default:
      throw new RangeError(`result kind ${kind} in a session record`);
  }
}

function readKv(reader: ByteReader): KeyValue | undefined {
  const code = reader.u8();
  if (code === 0) return undefined;
  const type = decodeStoredType(code);
  return {
    ...(type === undefined ? {} : { type }),
    key: reader.lengthPrefixed(),
    value: reader.lengthPrefixed(),
    revision: reader.u64(),
    expiresAtMs: reader.u64(),
  };
}
