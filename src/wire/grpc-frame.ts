/**
 * gRPC's own framing: each message is preceded by one byte (0 = not compressed) and its length as
 * u32, big-endian. And the few headers that a unary call needs.
 */
import { invalid } from '../errors.js';

export const framePrefixBytes = 5;

/** The message with its prefix, in one buffer. */
export function frameMessage(message: Uint8Array): Buffer {
  const framed = Buffer.allocUnsafe(framePrefixBytes + message.length);
  framed[0] = 0;
  framed.writeUInt32BE(message.length, 1);
  framed.set(message, framePrefixBytes);
  return framed;
}

/** A message as it came: `isCompressed` by what the header grpc-encoding names. */
export interface FramedMessage {
  readonly bytes: Uint8Array;
  readonly isCompressed: boolean;
}

/** The one message of a unary body. Throws KvError KV_INVALID. */
export function messageIn(body: Buffer): FramedMessage {
  if (body.length < framePrefixBytes) {
    throw invalid(
      `request body of ${body.length} bytes holds no gRPC message: it needs a 5-byte prefix`,
    );
  }
  const flag = body[0] ?? 0;
  if (flag > 1) throw invalid(`gRPC prefix begins with ${flag}: 0 is plain, 1 is compressed`);
  const length = body.readUInt32BE(1);
  if (length !== body.length - framePrefixBytes) {
    throw invalid(
      `gRPC prefix announces ${length} bytes, the body holds ${body.length - framePrefixBytes}: ` +
        'a unary call sends exactly one message',
    );
  }
  return { bytes: body.subarray(framePrefixBytes), isCompressed: flag === 1 };
}

const unitMs: Readonly<Record<string, number>> = {
  H: 3_600_000,
  M: 60_000,
  S: 1000,
  m: 1,
  u: 0.001,
  n: 0.000001,
};

/** `grpc-timeout` ("250m") in milliseconds; undefined when absent. Throws KV_INVALID when malformed. */
export function parseTimeoutMs(header: string | undefined): number | undefined {
  if (header === undefined) return undefined;
  const match = /^(\d{1,8})([HMSmun])$/.exec(header);
  const unit = unitMs[match?.[2] ?? ''];
  if (match === null || unit === undefined) {
    throw invalid(`grpc-timeout '${header}' is malformed: up to 8 digits and one of H M S m u n`);
  }
  return Number(match[1]) * unit;
}

/** A remaining time as a `grpc-timeout` header. */
export function formatTimeout(remainingMs: number): string {
  const whole = Math.max(0, Math.floor(remainingMs));
  return whole <= 99_999_999 ? `${whole}m` : `${Math.min(99_999_999, Math.floor(whole / 1000))}S`;
}

/** `grpc-message` is percent-encoded UTF-8. */
export function encodeGrpcMessage(text: string): string {
  return Array.from(Buffer.from(text, 'utf8'), (byte) =>
    byte >= 0x20 && byte <= 0x7e && byte !== 0x25
      ? String.fromCharCode(byte)
      : `%${byte.toString(16).toUpperCase().padStart(2, '0')}`,
  ).join('');
}

/** The text of a `grpc-message` of any sender: as it came where a `%` begins no code. Never throws. */
export function decodeGrpcMessage(header: string): string {
  try {
    return decodeURIComponent(header);
  } catch {
    return header;
  }
}
