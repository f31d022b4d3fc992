/** How large the reply to a batch or a transaction may be, and what becomes of values that do not fit. */
import type { OperationResultMessage, RequestHeader } from '../../proto/messages.js';
import type { ApiLimits } from '../config/limits.js';
import { leftOut } from '../router/outcomes.js';
import type { ValueOwner } from '../shard/apply/command.js';
import { toErrorDetail } from '../wire/status.js';
import { unwrapResult, getResultRecord } from '../wire/operations.js';

/** What an error takes in a reply, at most. */
const errorBytesMax = 250;

/**
 * What the sender of a request takes in one message. Clients of gRPC take 4 MiB unless they are told otherwise;
 * one that goes by the slot map is a QuorateClient, or is written like one, and takes more.
 */
export function replyBytesMaxOf(
  header: RequestHeader | null | undefined,
  { replyBytesMax, largeReplyBytesMax }: ApiLimits,
): number {
  return (header?.mapVersion ?? 0) > 0 ? largeReplyBytesMax : replyBytesMax;
}

/** Bytes of the value that a result brings. */
export function valueBytesOf(result: OperationResultMessage): number {
  const body = unwrapResult(result);
  return (body && getResultRecord(body))?.value.length ?? 0;
}

/**
 * The results in a message of at most `bytesMax`, if that can be: errors stand where values do not fit, from the
 * last one on, and of reads first, since these can be repeated. `bytes`: of the message with all values.
 */
export function fitted(
  results: readonly OperationResultMessage[],
  { bytes, bytesMax }: { readonly bytes: number; readonly bytesMax: number },
): OperationResultMessage[] {
  const left = [...results];
  let excess = bytes - bytesMax;
  for (const isTurn of [isRead, isWrite])
    for (let at = left.length - 1; at >= 0 && excess > 0; at--) {
      const result = left[at] ?? {};
      const saved = valueBytesOf(result) - errorBytesMax;
      if (saved <= 0 || !isTurn(result)) continue;
      left[at] = {
        error: toErrorDetail(leftOut(ownerOf(result), { size: bytes, limit: bytesMax })),
      };
      excess -= saved;
    }
  return left;
}

function ownerOf({ get, put, delete: del }: OperationResultMessage): ValueOwner {
  if (get) return 'read';
  return (put ?? del)?.applied === true ? 'applied' : 'notApplied';
}

const isRead = ({ get }: OperationResultMessage): boolean => Boolean(get);
const isWrite = (result: OperationResultMessage): boolean => !isRead(result);
