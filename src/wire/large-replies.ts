/**
 * Encodes large batch and transaction replies in time slices. In one call, 40 MiB take
 * over 100 ms, because the encoder copies its buffer whenever it grows. Protobuf merges concatenated
 * messages and appends their lists, so each result can be encoded as a message of its own.
 */
import type { Codec } from '../../proto/definitions.js';
import type { OperationResultMessage } from '../../proto/messages.js';
import { MiB } from '../runtime/bytes.js';
import { timeSlice, type SliceClock } from '../runtime/time-slice.js';
import { sumValueBytes } from './operations.js';

const valueBytesPerTurnMax = 8 * MiB;

export interface ReplyWithResults {
  readonly results?: OperationResultMessage[];
}

export function isLargeReply({ results = [] }: ReplyWithResults): boolean {
  return sumValueBytes(results) > valueBytesPerTurnMax;
}

/** Resolves with the encoded reply, or with undefined if the call has ended meanwhile. */
export async function encodeLargeReply(
  codec: Pick<Codec<ReplyWithResults>, 'encode'>,
  { results = [], ...otherFields }: ReplyWithResults,
  clock: SliceClock,
  call: { readonly ended: boolean },
): Promise<Uint8Array | undefined> {
  const pause = timeSlice(clock);
  const parts = [codec.encode(otherFields)];
  for (const result of results) {
    parts.push(codec.encode({ results: [result] }));
    await pause();
    if (call.ended) return undefined;
  }
  const encoded = Buffer.allocUnsafe(parts.reduce((sum, { length }) => sum + length, 0));
  let offset = encoded.length;
  // The parts are popped from the end, so that each can be garbage-collected as soon as it is copied.
  for (let part = parts.pop(); part !== undefined; part = parts.pop()) {
    offset -= part.length;
    encoded.set(part, offset);
    await pause();
  }
  return encoded;
}
