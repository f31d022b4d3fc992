/** Encodes the header blocks of gRPC responses for the lean listener. */
import { encodeHeaderBlock } from '../../http2/hpack-encoder.js';
import {
  buildStatusTrailers,
  buildTrailersOnlyResponse,
  okStatus,
  replyContentType,
  type CallStatus,
} from '../call-status.js';

export const okHeaders = encodeHeaderBlock([
  [':status', '200'],
  ['content-type', replyContentType],
]);
export const okTrailers = encodeTrailers(okStatus);

export function encodeTrailers(status: CallStatus): Uint8Array {
  return encodeHeaderBlock(Object.entries(buildStatusTrailers(status)));
}

export function encodeTrailersOnlyResponse(status: CallStatus): Uint8Array {
  return encodeHeaderBlock(Object.entries(buildTrailersOnlyResponse(status)));
}
