/**
 * Limits the size of batch and transaction replies, by replacing the values that do not fit with
 * errors.
 */
import type { Codec } from '../../../proto/definitions.js';
import type {
  OperationMessage,
  OperationResultMessage,
  RequestHeader,
} from '../../../proto/messages.js';
import type { ApiLimits } from '../../config/limits.js';
import type { Clock } from '../../runtime/clock.js';
import type { UnaryDone } from '../../router/calls/unary.js';
import { valueOmittedError } from '../../router/messages/outcomes.js';
import type { ValueOrigin } from '../../shard/apply/command.js';
import type { Call } from '../../shard/base/call.js';
import { toErrorDetail, toKvError } from '../../wire/status.js';
import { encodeLargeReply, isLargeReply, type ReplyWithResults } from '../../wire/large-replies.js';
import { countValueBytes } from '../../wire/operations.js';
import { deadlineError } from '../grpc/unary-call.js';

/** An upper bound on the encoded size of one error in a reply. */
const errorBytesMax = 250;

/**
 * Returns the size limit of a reply, which is what the client says it accepts, up to the node's own
 * limit. A client that says nothing gets the default receive limit of gRPC.
 */
export function getReplyBytesMax(
  header: RequestHeader | null | undefined,
  { replyBytesMax, largeReplyBytesMax }: ApiLimits,
): number {
  const acceptedBytes = header?.replyBytesMax ?? 0;
  return acceptedBytes > 0 ? Math.min(acceptedBytes, largeReplyBytesMax) : replyBytesMax;
}

export function returnsValue({ get, put, delete: remove }: OperationMessage): boolean {
  return Boolean(get) || put?.returnPrevious === true || remove?.returnPrevious === true;
}

export interface ReplyTarget {
  readonly bytesMax: number;
  readonly clock: Clock;
  readonly call: Call;
  readonly done: UnaryDone;
}

/** Encodes the reply of a Batch or Txn, without the values that exceed `bytesMax`, and sends it. */
export function sendResults<Reply extends ReplyWithResults>(
  codec: Codec<Reply>,
  reply: Reply,
  target: ReplyTarget,
): void {
  const { bytesMax, clock, call, done } = target;
  const onEncoded = (encoded: Uint8Array | undefined): void => {
    if (encoded === undefined) done(deadlineError(call.mayHaveApplied), undefined);
    else if (encoded.length <= bytesMax) done(undefined, encoded);
    else {
      const results = fitResultsToLimit(reply.results ?? [], { bytes: encoded.length, bytesMax });
      sendResults(codec, { ...reply, results }, { ...target, bytesMax: Infinity });
    }
  };
  if (!isLargeReply(reply)) onEncoded(codec.encode(reply));
  else
    encodeLargeReply(codec, reply, clock, call).then(onEncoded, (error: unknown) =>
      done(toKvError(error), undefined),
    );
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
