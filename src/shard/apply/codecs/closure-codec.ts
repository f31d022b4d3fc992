/**
 * Binary encoding of a shard's closure, in its log and in its summary.
 *
 *   closure = map version u64, is closed u8, and if it is: the standby (length u32, UTF-8)
 */
import { asBuffer, type ByteReader, type ByteWriter } from '../../../runtime/bytes.js';
import type { ShardClosure } from '../command.js';

export function encodeClosure(writer: ByteWriter, closure: ShardClosure): void {
  writer.u64(closure.mapVersion);
  writer.bool(closure.isClosed);
  if (closure.isClosed) writer.lengthPrefixed(Buffer.from(closure.standby));
}

export function decodeClosure(reader: ByteReader): ShardClosure {
  const mapVersion = reader.u64();
  if (!reader.bool()) return { mapVersion, isClosed: false };
  return { mapVersion, isClosed: true, standby: asBuffer(reader.lengthPrefixed()).toString() };
}
