/**
 * Limits the size of batch and transaction replies, by replacing the values that do not fit with
 * errors.
 */
import type {
  OperationMessage,
  OperationResultMessage,
  RequestHeader,
} from '../../../proto/messages.js';
import type { ApiLimits } from '../../config/limits.js';
import { valueOmittedError } from '../../router/outcomes.js';
import type { ValueOrigin } from '../../shard/apply/command.js';
import { toErrorDetail } from '../../wire/status.js';
import { unwrapResult, getResultRecord } from '../../wire/operations.js';

/** An upper bound on the encoded size of one error in a reply. */
const errorBytesMax = 250;

/**
 * Returns the largest reply that the client accepts. Plain gRPC clients accept 4 MiB by default. A
 * client that sends a slot map version is assumed to be a QuorateClient, which accepts more.
 */
export function getReplyBytesMax(
  header: RequestHeader | null | undefined,
  { replyBytesMax, largeReplyBytesMax }: ApiLimits,
): number {
  return (header?.mapVersion ?? 0) > 0 ? largeReplyBytesMax : replyBytesMax;
}

/** Returns the size of the value and its lease in an operation's result, or 0 if it has none. */
export function countValueBytes(result: OperationResultMessage): number {
  const body = unwrapResult(result);
  const record = body && getResultRecord(body);
  return record ? record.value.length + (record.lease?.key.length ?? 0) : 0;
}

export function returnsValue({ get, put, delete: remove }: OperationMessage): boolean {
  return Boolean(get) || put?.returnPrevious === true || remove?.returnPrevious === true;
}

export function sumValueBytes(results: readonly OperationResultMessage[]): number {
  return results.reduce((sum, result) => sum + countValueBytes(result), 0);
}

/**
 * Replaces values with errors until the reply fits into `bytesMax`, as far as possible. Reads are
 * replaced first, because they can be repeated, starting from the last. `bytes` is the size of the
 * reply with all values.
 */
export function fitResultsToLimit(
  results: readonly OperationResultMessage[],
  { bytes, bytesMax }: { readonly bytes: number; readonly bytesMax: number },
): OperationResultMessage[] {
  const left = [...results];
  const replacements: Partial<Record<ValueOrigin, OperationResultMessage>> = {};
  let excess = bytes - bytesMax;
  for (const isCandidate of [isRead, isWrite])
    for (let at = left.length - 1; at >= 0 && excess > 0; at--) {
      const result = left[at] ?? {};
      const saved = countValueBytes(result) - errorBytesMax;
      if (saved <= 0 || !isCandidate(result)) continue;
      const origin = classifyResult(result);
      left[at] = replacements[origin] ??= {
        error: toErrorDetail(valueOmittedError(origin, { size: bytes, limit: bytesMax })),
      };
      excess -= saved;
    }
  return left;
}

function classifyResult({ get, put, delete: del }: OperationResultMessage): ValueOrigin {
  if (get) return 'read';
  return (put ?? del)?.applied === true ? 'applied' : 'notApplied';
}

const isRead = ({ get }: OperationResultMessage): boolean => Boolean(get);
const isWrite = (result: OperationResultMessage): boolean => !isRead(result);
