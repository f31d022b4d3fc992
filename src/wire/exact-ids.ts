/**
 * Ids of the batches of a Pipeline. A client may choose any uint64, and numbers are exact up to 2^53 only: a
 * larger id is kept as the bytes it came in, and goes back as these.
 */
import protobuf from 'protobufjs';
import type { BatchReply, BatchRequest } from '../../proto/messages.js';
import { rpc } from './rpc.js';

/** Field 2 of BatchRequest and BatchReply, a varint. */
const idTag = 0x10;

/** A batch, or the reply to one, with an id that no number holds. */
export interface ExactId {
  readonly exactId?: Uint8Array;
}

/** Throws on malformed bytes. */
export function decodeBatch(bytes: Uint8Array): BatchRequest & ExactId {
  const request = rpc.pipeline.request.decode(bytes);
  return Number.isSafeInteger(request.id ?? 0)
    ? request
    : Object.assign(request, { exactId: idIn(bytes) });
}

export function encodeBatchReply(reply: BatchReply & ExactId): Uint8Array {
  const { exactId } = reply;
  if (exactId === undefined) return rpc.pipeline.reply.encode(reply);
  return Buffer.concat([rpc.pipeline.reply.encode({ ...reply, id: 0 }), Buffer.of(idTag), exactId]);
}

/** The last one counts. */
function idIn(bytes: Uint8Array): Uint8Array {
  const reader = protobuf.Reader.create(bytes);
  let id = Uint8Array.of(0);
  while (reader.pos < reader.len) {
    const tag = reader.uint32();
    const from = reader.pos;
    reader.skipType(tag & 7);
    if (tag === idTag) id = bytes.slice(from, reader.pos);
  }
  return id;
}
