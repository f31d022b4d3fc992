/**
 * Reads fixed-size frame payloads, and strips the padding and priority fields from DATA and HEADERS
 * payloads (RFC 9113, 6.1 and 6.2).
 */
import { Flag, frameSizeError, protocolError, streamIdMax, type FrameHeader } from './frames.js';

const priorityBytes = 5;

export function stripPadding(flags: number, payload: Buffer): Buffer {
  if ((flags & Flag.PADDED) === 0) return payload;
  const padding = payload[0];
  if (padding === undefined) {
    throw frameSizeError('a padded frame without its length');
  }
  if (padding >= payload.length) {
    throw protocolError('more padding than payload');
  }
  return payload.subarray(1, payload.length - padding);
}

/**
 * Removes the priority fields from a HEADERS payload. Priorities are validated but otherwise
 * ignored (RFC 9113, 5.3.2).
 */
export function stripPriority({ flags, streamId }: FrameHeader, payload: Buffer): Buffer {
  if ((flags & Flag.PRIORITY) === 0) return payload;
  if (payload.length < priorityBytes) {
    throw frameSizeError('HEADERS without their priority');
  }
  checkPriority(streamId, payload);
  return payload.subarray(priorityBytes);
}

/**
 * Throws if a stream depends on itself (RFC 7540, 5.3.1). `payload` must start with the 5 priority
 * bytes.
 */
export function checkPriority(streamId: number, payload: Buffer): void {
  if ((payload.readUInt32BE(0) & streamIdMax) === streamId) {
    throw protocolError('a stream that depends on itself');
  }
}

export function readUint32Payload(what: string, payload: Buffer): number {
  if (payload.length !== 4) throw frameSizeError(`a ${what} that is not 4 bytes`);
  return payload.readUInt32BE(0);
}
