import { expect } from 'chai';
import fc from 'fast-check';
import { crc32 } from 'node:zlib';
import {
  FrameKind,
  FrameParser,
  FrameWriter,
  frameBytesMax,
  encodeFrame,
  encodeSnapshotChunkHead,
  smallFrameBytesMax,
  type Frame,
} from '../../src/transport/frame.js';
import { MalformedMessage } from '../../src/transport/message-codec.js';
import { seededBytes } from '../support/seeded-random.js';

interface Sent {
  readonly kind: FrameKind;
  readonly body: Uint8Array;
}

const anyFrame: fc.Arbitrary<Sent> = fc.record({
  kind: fc.constantFrom(...Object.values(FrameKind)),
  body: fc.oneof(
    fc.uint8Array({ maxLength: 40 }),
    fc.integer({ min: 0, max: 9000 }).map((length) => Buffer.alloc(length, length)),
  ),
});
const anyFrames = fc.array(anyFrame, { minLength: 1, maxLength: 8 });
const anySizes = fc.array(fc.integer({ min: 1, max: 5000 }), { minLength: 1, maxLength: 20 });

const streamOf = (frames: readonly Sent[]): Buffer =>
  Buffer.concat(frames.map(({ kind, body }) => encodeFrame(kind, body)));

/** Splits a stream into chunks, cycling through the given sizes. */
function* piecesOf(stream: Buffer, sizes: readonly number[]): Generator<Buffer> {
  for (let at = 0, n = 0; at < stream.byteLength; n++) {
    const size = sizes[n % sizes.length] ?? 1;
    yield stream.subarray(at, at + size);
    at += size;
  }
}

const asSent = ({ kind, body }: Frame | Sent): { kind: number; body: string } => ({
  kind,
  body: Buffer.from(body).toString('hex'),
});

describe('frames of the node-to-node protocol', () => {
  it('are the same when the end of the payload is sent without a copy', () => {
    const body = seededBytes(100);
    const writer = new FrameWriter();
    writer.begin(FrameKind.calls);
    writer.payload.raw(body.subarray(0, 30));
    const tail = body.subarray(30);
    expect(Buffer.concat([writer.end(tail), tail])).to.deep.equal(
      encodeFrame(FrameKind.calls, body),
    );
  });

  it('are parsed as they were written, however the stream is split', () => {
    fc.assert(
      fc.property(anyFrames, anySizes, (frames, sizes) => {
        const parser = new FrameParser();
        const taken: unknown[] = [];
        for (const piece of piecesOf(streamOf(frames), sizes)) {
          parser.push(piece, (frame) => taken.push(asSent(frame)));
        }
        expect(taken).to.deep.equal(frames.map(asSent));
      }),
    );
  });

  it('are delivered exactly at their last byte when they arrive byte by byte', () => {
    const parser = new FrameParser();
    const frame = encodeFrame(FrameKind.messages, Buffer.from('abc'));
    let taken = 0;
    for (let at = 0; at < frame.byteLength; at++) {
      expect(taken).to.equal(0);
      parser.push(frame.subarray(at, at + 1), () => taken++);
    }
    expect(taken).to.equal(1);
  });

  it('are rejected from the first corrupt frame on', () => {
    fc.assert(
      fc.property(anyFrames, anySizes, fc.nat(), fc.nat(7), (frames, sizes, at, bit) => {
        const stream = streamOf(frames);
        const place = at % stream.byteLength;
        stream[place] = (stream[place] ?? 0) ^ (1 << bit);
        const [parser, taken] = [new FrameParser(), [] as unknown[]];
        try {
          for (const piece of piecesOf(stream, sizes))
            parser.push(piece, (frame) => taken.push(asSent(frame)));
        } catch (error) {
          expect(error).to.be.instanceOf(MalformedMessage);
        }
        let [whole, end] = [0, 0];
        for (const { body } of frames) {
          end += 9 + body.byteLength;
          if (end <= place) whole++;
        }
        expect(taken).to.deep.equal(frames.slice(0, whole).map(asSent));
      }),
      { numRuns: 300 },
    );
  });

  it('are rejected by their header if they are too long, before their payload is buffered', () => {
    for (const [length, max] of [
      [0, frameBytesMax],
      [frameBytesMax + 1, frameBytesMax],
      [0xffff_ffff, frameBytesMax],
      [smallFrameBytesMax + 1, smallFrameBytesMax],
    ] as const) {
      const head = Buffer.alloc(8);
      head.writeUInt32BE(length);
      const parser = new FrameParser(max);
      expect(() => {
        parser.push(head, () => undefined);
      }).to.throw(MalformedMessage, `frame of ${length} bytes`);
    }
  });

  it('are checked against a raised size limit at once, even if they arrived in the chunk that raised it', () => {
    const parser = new FrameParser(100);
    const stream = streamOf([
      { kind: FrameKind.hello, body: Buffer.alloc(50) },
      { kind: FrameKind.messages, body: Buffer.alloc(5000) },
    ]);
    const kinds: number[] = [];
    parser.push(stream, ({ kind }) => {
      kinds.push(kind);
      parser.payloadBytesMax = 10_000;
    });
    expect(kinds).to.deep.equal([FrameKind.hello, FrameKind.messages]);
  });

  it("have the same checksum when it is derived from a snapshot chunk's own", () => {
    fc.assert(
      fc.property(fc.integer({ min: 5, max: 300_000 }), (length) => {
        const chunk = seededBytes(length);
        chunk.writeUInt32BE(crc32(chunk.subarray(0, -4)), length - 4);
        const frame = encodeFrame(FrameKind.snapshotChunk, chunk);
        expect(Buffer.concat([encodeSnapshotChunkHead(chunk), chunk]).equals(frame)).to.equal(true);
        const parsed: Frame[] = [];
        new FrameParser().push(frame, (each) => parsed.push(each));
        expect(parsed.map(({ body }) => body.equals(chunk))).to.deep.equal([true]);
      }),
    );
  });

  it('are identical whether built with FrameWriter or encoded from a payload', () => {
    fc.assert(
      fc.property(anyFrames, (frames) => {
        const writer = new FrameWriter();
        for (const { kind, body } of frames) {
          expect(writer.isEmpty).to.equal(true);
          writer.begin(kind);
          writer.payload.raw(body);
          expect(writer.isEmpty).to.equal(false);
          expect(writer.end().equals(encodeFrame(kind, body))).to.equal(true);
        }
      }),
    );
  });
});
