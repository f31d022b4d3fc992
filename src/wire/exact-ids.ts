/**
 * Preserves 64-bit batch ids on a Pipeline stream. A client may choose any uint64, but JavaScript
 * numbers are exact only up to 2^53. A larger id is kept as its encoded bytes and echoed unchanged.
 */
import { protobuf } from '../../proto/embedded.js';
import type { BatchReply, BatchRequest } from '../../proto/messages.js';
import { rpc } from './rpc.js';

/** The protobuf tag of the `id` field in BatchRequest and BatchReply: field 2, wire type varint. */
const idTag = 0x10;

/** Carries the encoded id of a batch or reply whose id is not a safe integer. */
export interface ExactId {
  readonly exactId?: Uint8Array;
}

/**
 * Decodes a batch, and keeps the encoded id if it is not a safe integer. Throws on malformed bytes.
 */
export function decodeBatch(bytes: Uint8Array): BatchRequest & ExactId {
  const request = rpc.pipeline.request.decode(bytes);
  return Number.isSafeInteger(request.id ?? 0)
    ? request
    : Object.assign(request, { exactId: findEncodedId(bytes) });
}

export function encodeBatchReply(reply: BatchReply & ExactId): Uint8Array {
  const { exactId } = reply;
  if (exactId === undefined) return rpc.pipeline.reply.encode(reply);
  return Buffer.concat([rpc.pipeline.reply.encode({ ...reply, id: 0 }), Buffer.of(idTag), exactId]);
}

/**
 * Returns the encoded id of a batch. If the field occurs more than once the last one wins, as
 * protobuf requires.
 */
function findEncodedId(bytes: Uint8Array): Uint8Array {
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
