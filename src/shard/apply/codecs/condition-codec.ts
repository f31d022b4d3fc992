/** Binary encoding of the conditions of writes and the compares of transactions; see operation-codec.ts. */
import type { ByteReader, ByteWriter } from '../../../runtime/bytes.js';
import type { Compare, Condition } from '../command.js';
import { UnknownCommand } from './unknown-command.js';

const conditionKind = { none: 0, absent: 1, revision: 2 } as const;
const compareKind = { exists: 1, revision: 2, value: 3 } as const;

export function encodeCondition(writer: ByteWriter, condition: Condition): void {
  writer.u8(conditionKind[condition.kind]);
  if (condition.kind === 'revision') writer.u64(condition.revision);
}

export function encodeCompare(writer: ByteWriter, compare: Compare): void {
  writer.u8(compareKind[compare.kind]);
  writer.lengthPrefixed(compare.key);
  if (compare.kind === 'exists') writer.u8(compare.exists ? 1 : 0);
  else if (compare.kind === 'revision') writer.u64(compare.revision);
  else writer.lengthPrefixed(compare.value);
}

export function decodeCondition(reader: ByteReader): Condition {
  const kind = reader.u8();
  if (kind === conditionKind.none) return { kind: 'none' };
  if (kind === conditionKind.absent) return { kind: 'absent' };
  if (kind === conditionKind.revision) return { kind: 'revision', revision: reader.u64() };
  throw new UnknownCommand(`condition kind ${kind}: use a newer program`);
}

export function decodeCompare(reader: ByteReader): Compare {
  const kind = reader.u8();
  const key = reader.lengthPrefixed();
  if (kind === compareKind.exists) return { kind: 'exists', key, exists: reader.bool() };
  if (kind === compareKind.revision) return { kind: 'revision', key, revision: reader.u64() };
  if (kind === compareKind.value) return { kind: 'value', key, value: reader.lengthPrefixed() };
  throw new UnknownCommand(`compare kind ${kind}: use a newer program`);
}
