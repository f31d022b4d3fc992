/**
 * Encodes a value as the reply of Redis' DUMP command. The payload gets the lowest version that holds the
 * whole value, because RESTORE refuses any version above that of its own server.
 */
import { ByteWriter, KiB } from '../runtime/bytes.js';
import { Crc64 } from './crc64.js';
import { emitElement, emitPreamble, type Emit, type PlainEncoding } from './element-writer.js';
import { Encoding, type Element, type ValueType } from './format.js';
import { encodeInteger } from './scalar-writer.js';
import { shortBackLengthVersion, StreamWriter } from './stream-writer.js';

/** The RDB version that has introduced each encoding, but at least 6, the first with DUMP (Redis 2.6). */
const firstVersions = {
  string: 6,
  list: 6,
  set: 6,
  hash: 6,
  zset: 8,
  stream1: 9,
  stream2: 10,
  stream3: 11,
  expiringHash: 12,
} as const;

const bytesPerStep = 64 * KiB;

type Elements = Iterable<Element> | AsyncIterable<Element>;

/**
 * The encoder calls this after each element, and after each step of the checksum, with the numbers of
 * strings and bytes that it has processed. It awaits the result, so that a node can serve other clients.
 */
export type ChargeWork = (strings: number, bytes: number) => Promise<void> | undefined;

/** Returns consecutive pieces of the payload, which the caller concatenates. */
export async function encodePayloadPieces(
  type: ValueType | 'expiringHash',
  elements: Elements,
  charge: ChargeWork,
): Promise<readonly Buffer[]> {
  const body = new PieceList();
  const { head, version } = await (type === 'stream'
    ? writeStream(body.emit, elements, charge)
    : writeElements(body.emit, type, elements, charge));
  const pieces = [...head, ...body.finish(), Buffer.of(version, 0)];
  const checksum = new Crc64();
  for (const piece of pieces)
    for (let at = 0; at < piece.length; at += bytesPerStep) {
      const step = piece.subarray(at, at + bytesPerStep);
      checksum.update(step);
      await charge(0, step.length);
    }
  return [...pieces, checksum.digest()];
}

interface PayloadFrame {
  /** What precedes the elements: the encoding, and usually a count. */
  readonly head: readonly Buffer[];
  readonly version: number;
}

async function writeElements(
  emit: Emit,
  encoding: Exclude<PlainEncoding, 'valkeyExpiringHash'>,
  elements: Elements,
  charge: ChargeWork,
): Promise<PayloadFrame> {
  let count = 0;
  for await (const element of elements) {
    count++;
    emitElement(emit, encoding, element);
    await charge(element.length, 0);
  }
  const head: Buffer[] = [Buffer.of(Encoding[encoding])];
  emitPreamble((...parts) => head.push(...parts), encoding);
  if (encoding !== 'string') head.push(encodeInteger(count));
  return { head, version: firstVersions[encoding] };
}

async function writeStream(emit: Emit, rows: Elements, charge: ChargeWork): Promise<PayloadFrame> {
  const stream = new StreamWriter(emit, 'payload');
  for await (const row of rows) {
    stream.addRow(row);
    // Unlike other elements, an entry is copied as it is encoded.
    const bytes = row.reduce((sum, { length }) => sum + length, 0);
    await charge(row.length, bytes);
  }
  const { encoding, listpackCount, needsShortBackLength } = stream;
  return {
    head: [Buffer.of(Encoding[encoding]), encodeInteger(listpackCount)],
    version: needsShortBackLength ? shortBackLengthVersion : firstVersions[encoding],
  };
}

/** Joins short buffers into pieces of about `bytesPerStep`, and keeps long ones without copying them. */
class PieceList {
  private readonly pieces: Buffer[] = [];
  private readonly current = new ByteWriter();

  readonly emit: Emit = (...parts) => {
    for (const part of parts) {
      if (this.current.size + part.length > bytesPerStep) this.pieces.push(this.current.finish());
      if (part.length > bytesPerStep) this.pieces.push(part);
      else this.current.raw(part);
    }
  };

  finish(): readonly Buffer[] {
    return [...this.pieces, this.current.finish()];
  }
}
