/** Binary encoding of a shard's closure, in its log and in its summary: map version u64, is closed u8. */
import type { ByteReader, ByteWriter } from '../../../runtime/bytes.js';
import type { ShardClosure } from '../command.js';

export function encodeClosure(writer: ByteWriter, { mapVersion, isClosed }: ShardClosure): void {
  writer.u64(mapVersion);
  writer.bool(isClosed);
}

export function decodeClosure(reader: ByteReader): ShardClosure {
  return { mapVersion: reader.u64(), isClosed: reader.bool() };
}
