/**
 * gRPC message framing, and the `grpc-timeout` and `grpc-message` headers. Each message is prefixed
 * with a compression flag (one byte, 0 for uncompressed) and its length as a big-endian u32.
 */
import { invalid } from '../runtime/errors.js';
import { ProtocolError } from './protocol-errors.js';

export const framePrefixBytes = 5;

/** Returns the message with its 5-byte prefix, in one buffer. */
export function frameMessage(message: Uint8Array): Buffer {
  const framed = Buffer.allocUnsafe(framePrefixBytes + message.length);
  framed[0] = 0;
  framed.writeUInt32BE(message.length, 1);
  framed.set(message, framePrefixBytes);
  return framed;
}

/** Returns only the prefix, for a message that is too long to be copied. */
export function encodeFramePrefix(messageBytes: number): Buffer {
  const prefix = Buffer.alloc(framePrefixBytes);
  prefix.writeUInt32BE(messageBytes, 1);
  return prefix;
}

/** A received message. If it is compressed, the `grpc-encoding` header names the algorithm. */
export interface FramedMessage {
  readonly bytes: Uint8Array;
  readonly isCompressed: boolean;
}

/**
 * Extracts the single message from the body of a unary request. Throws KV_INVALID if the framing is
 * wrong.
 */
export function parseUnaryBody(body: Buffer): FramedMessage {
  if (body.length < framePrefixBytes) {
    throw new ProtocolError(
      body.length === 0 ? 'UNIMPLEMENTED' : 'INTERNAL',
      `request body of ${body.length} bytes holds no gRPC message: it needs a 5-byte prefix`,
    );
  }
  const flag = body[0] ?? 0;
  if (flag > 1)
    throw new ProtocolError(
      'INTERNAL',
      `gRPC prefix begins with ${flag}: 0 is plain, 1 is compressed`,
    );
  const length = body.readUInt32BE(1);
  if (length !== body.length - framePrefixBytes) {
    throw new ProtocolError(
      length < body.length - framePrefixBytes ? 'UNIMPLEMENTED' : 'INTERNAL',
      `gRPC prefix announces ${length} bytes, the body holds ${body.length - framePrefixBytes}: ` +
        'a unary call sends exactly one message',
    );
  }
  return { bytes: body.subarray(framePrefixBytes), isCompressed: flag === 1 };
}

const msPerTimeoutUnit: Readonly<Record<string, number>> = {
  H: 3_600_000,
  M: 60_000,
  S: 1000,
  m: 1,
  u: 0.001,
  n: 0.000001,
};

/**
 * Converts a `grpc-timeout` header such as "250m" to milliseconds. Returns undefined if it is
 * absent, and throws KV_INVALID if it is malformed.
 */
export function parseTimeoutMs(header: string | undefined): number | undefined {
  if (header === undefined) return undefined;
  const match = /^(\d{1,8})([HMSmun])$/.exec(header);
  const unit = msPerTimeoutUnit[match?.[2] ?? ''];
  if (match === null || unit === undefined) {
    throw invalid(`grpc-timeout '${header}' is malformed: up to 8 digits and one of H M S m u n`);
  }
  return Number(match[1]) * unit;
}

/** Formats the remaining time as a `grpc-timeout` header. */
export function formatTimeout(remainingMs: number): string {
  const whole = Math.max(0, Math.floor(remainingMs));
  return whole <= 99_999_999 ? `${whole}m` : `${Math.min(99_999_999, Math.floor(whole / 1000))}S`;
}

/** Encodes text for the `grpc-message` header, as percent-encoded UTF-8. */
export function encodeGrpcMessage(text: string): string {
  return Array.from(Buffer.from(text, 'utf8'), (byte) =>
    byte >= 0x20 && byte <= 0x7e && byte !== 0x25
      ? String.fromCharCode(byte)
      : `%${byte.toString(16).toUpperCase().padStart(2, '0')}`,
  ).join('');
}

/**
 * Decodes a `grpc-message` header. Returns the header unchanged if its percent-encoding is invalid.
 */
export function decodeGrpcMessage(header: string): string {
  try {
    return decodeURIComponent(header);
  } catch {
    return header;
  }
}
