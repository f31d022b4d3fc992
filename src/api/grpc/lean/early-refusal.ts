/**
 * Load shedding at a call's HEADERS frame, before the call has a stream, a deadline or a memory
 * reservation. An overloaded node refuses most of its calls, so their cost decides how much time is
 * left for the others.
 *
 * Invariant: a call is refused early only if its headers pass every check, and the admission
 * queue would refuse it. For example, a put with a malformed timeout gets `KV_INVALID`, however busy
 * its connection is. The body of a refused call is never examined.
 */
import { overloadError } from '../../../router/admission/admission-queue.js';
import { parseTimeoutMs } from '../../../wire/grpc-frame.js';
import { toStatusTrailers } from '../../../wire/status.js';
import { holdMsMax, type Refusal } from '../../http2/skipped-streams.js';
import type { ReplyFlowControl } from '../reply-flow.js';
import { admittedPaths, computeDeadline } from '../unary-call.js';
import type { GrpcCallHeaders } from './call-fields.js';
import { encodeTrailersOnlyResponse } from './header-blocks.js';

export const overloadResponse = encodeTrailersOnlyResponse(toStatusTrailers(overloadError));
const heldRefusal: Refusal = { response: overloadResponse, isUrgent: false };
const urgentRefusal: Refusal = { response: overloadResponse, isUrgent: true };

/**
 * The refusal of a call with a shorter timeout than this is not held back, because the delay could
 * exceed a tenth of that timeout.
 */
const heldTimeoutMsMin = 10 * holdMsMax;

/** Returns the refusal of an authorized gRPC call, or undefined if the call takes the ordinary path. */
export function refuseEarly(
  { path, forwarded, previousAttempts, timeout }: GrpcCallHeaders,
  { queue, terms }: ReplyFlowControl,
): Refusal | undefined {
  // A forwarded call may be exempt from admission. A retried call cannot use the shared response,
  // because its error has a longer retry delay and, for a write, an unknown outcome.
  if (forwarded || previousAttempts > 0) return undefined;
  if (queue?.mayRefuse !== true || !admittedPaths.has(path)) return undefined;
  let timeoutMs: number;
  try {
    // With a start time of 0, the deadline equals the timeout after its default and maximum apply.
    timeoutMs = computeDeadline(parseTimeoutMs(timeout), 0, terms.limits);
  } catch {
    // The timeout is malformed, and the ordinary path reports that.
    return undefined;
  }
  // A timeout of 0 has already passed, so the ordinary path answers it with `KV_DEADLINE`.
  if (timeoutMs === 0 || !queue.refuses(timeoutMs)) return undefined;
  return timeoutMs < heldTimeoutMsMin ? urgentRefusal : heldRefusal;
}
