/** Collects a header block that spans a HEADERS frame and CONTINUATION frames (RFC 9113, 6.10). */
import { ConnectionError, ErrorCode } from './frames.js';
import type { Http2Limits } from './limits.js';

/** A header block that is still waiting for CONTINUATION frames. */
export interface PendingHeaderBlock {
  readonly streamId: number;
  readonly endStream: boolean;
  /** The payloads of the frames received so far. */
  readonly parts: Buffer[];
  /** The total size of `parts`. */
  bytes: number;
}

/** Adds a CONTINUATION payload to the block. Throws if the block then exceeds a limit. */
export function appendContinuation(
  block: PendingHeaderBlock,
  payload: Buffer,
  limits: Http2Limits,
): void {
  const { headerBlockBytesMax, continuationsMax } = limits;
  block.bytes += payload.length;
  // `parts` holds the HEADERS frame and the earlier continuations, so its length equals the
  // number of this CONTINUATION.
  if (block.bytes > headerBlockBytesMax || block.parts.length > continuationsMax) {
    throw new ConnectionError(
      ErrorCode.ENHANCE_YOUR_CALM,
      `a header block of ${block.bytes} bytes in ${block.parts.length + 1} frames: ` +
        `the limits are ${headerBlockBytesMax} and ${continuationsMax + 1}`,
    );
  }
  block.parts.push(payload);
}
