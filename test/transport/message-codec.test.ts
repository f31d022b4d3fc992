import { expect } from 'chai';
import fc from 'fast-check';
import { ByteReader, ByteWriter } from '../../src/runtime/bytes.js';
import {
  decodeMessage,
  decodeSnapshotMeta,
  encodeMessage,
  encodeSnapshotMeta,
  MalformedMessage,
  decodeOrReject,
} from '../../src/transport/message-codec.js';
import type { GroupMessage } from '../../src/transport/transport.js';
import { anyMessage, anyMessageOf, anySnapshotMeta, messageTypes } from './arbitraries.js';
import { cases } from '../support/cases.js';

function encoded(...messages: readonly GroupMessage[]): Buffer {
  const writer = new ByteWriter();
  for (const message of messages) encodeMessage(writer, message);
  return writer.finish();
}

/** Collects all numbers in a nested value, except those in byte arrays. */
function numbersOf(value: unknown): number[] {
  if (typeof value === 'number') return [value];
  if (typeof value !== 'object' || value === null || value instanceof Uint8Array) return [];
  return Object.values(value).flatMap(numbersOf);
}

/**
 * Checks that arbitrary bytes decode to a message with safe integers, or throw MalformedMessage.
 */
function expectTypedErrorOrSafe(bytes: Uint8Array): void {
  let decoded: GroupMessage;
  try {
    decoded = decodeMessage(new ByteReader(bytes));
  } catch (error) {
    expect(error).to.be.instanceOf(MalformedMessage);
    return;
  }
  for (const number of numbersOf(decoded)) {
    expect(Number.isSafeInteger(number) && number >= 0, String(number)).to.equal(true);
  }
}

describe('an encoded Raft message', () => {
  for (const type of messageTypes) {
    it(`round-trips through the codec: ${type}`, () => {
      fc.assert(
        fc.property(anyMessageOf(type), (message) => {
          const reader = new ByteReader(encoded(message));
          expect(decodeMessage(reader)).to.deep.equal(message);
          expect(reader.remaining).to.equal(0);
        }),
      );
    });
  }

  it('can be concatenated with others without a separator', () => {
    fc.assert(
      fc.property(fc.array(anyMessage, { maxLength: 20 }), (messages) => {
        const reader = new ByteReader(encoded(...messages));
        const read: GroupMessage[] = [];
        while (reader.remaining > 0) read.push(decodeMessage(reader));
        expect(read).to.deep.equal(messages);
      }),
    );
  });

  it('is malformed if it is truncated anywhere', () => {
    fc.assert(
      fc.property(anyMessage, fc.double({ min: 0, max: 1, noNaN: true }), (message, where) => {
        const bytes = encoded(message);
        const cut = bytes.subarray(0, Math.floor(where * (bytes.byteLength - 1)));
        expect(() => decodeMessage(new ByteReader(cut))).to.throw(MalformedMessage);
      }),
    );
  });

  it('replaced by random bytes either throws MalformedMessage or decodes with all numbers as safe integers', () => {
    fc.assert(fc.property(fc.uint8Array({ maxLength: 200 }), expectTypedErrorOrSafe), {
      numRuns: cases(500),
    });
  });

  it('with random bytes after a valid version and type either throws MalformedMessage or decodes with all numbers as safe integers', () => {
    const body = fc.uint8Array({ maxLength: 300 });
    fc.assert(
      fc.property(fc.integer({ min: 0, max: 13 }), body, (type, bytes) => {
        expectTypedErrorOrSafe(Buffer.from([3, type, ...bytes]));
      }),
      { numRuns: cases(2000) },
    );
  });

  it('with corrupted bytes either throws MalformedMessage or decodes with all numbers as safe integers', () => {
    const change = fc.record({ at: fc.nat(), byte: fc.integer({ min: 0, max: 255 }) });
    fc.assert(
      fc.property(
        anyMessage,
        fc.array(change, { minLength: 1, maxLength: 4 }),
        (message, changes) => {
          const bytes = encoded(message);
          for (const { at, byte } of changes) bytes[at % bytes.byteLength] = byte;
          expectTypedErrorOrSafe(bytes);
        },
      ),
      { numRuns: cases(2000) },
    );
  });

  it('D16: is rejected if it has another version, and the error names both versions', () => {
    fc.assert(
      fc.property(anyMessage, fc.integer({ min: 0, max: 255 }), (message, version) => {
        fc.pre(version !== 3);
        const bytes = encoded(message);
        bytes[0] = version;
        expect(() => decodeMessage(new ByteReader(bytes))).to.throw(
          MalformedMessage,
          `version ${version}, this binary supports 3`,
        );
      }),
    );
  });

  it('is rejected before any allocation if it claims more entries than its bytes can hold', () => {
    const writer = new ByteWriter();
    writer.raw(Buffer.from([3, 5]));
    writer.u32(1);
    writer.u64(0);
    for (const id of [1, 2]) writer.u32(id);
    for (const number of [1, 1, 1, 1]) writer.u64(number);
    writer.u32(0xffff_ffff);
    expect(() => decodeMessage(new ByteReader(writer.finish()))).to.throw(
      MalformedMessage,
      '4294967295 entries in 0 bytes',
    );
  });

  it('D01: carries the replica ids of sender and receiver, which must not be 0', () => {
    fc.assert(
      fc.property(anyMessage, fc.constantFrom(14, 18), (message, at) => {
        const bytes = encoded(message);
        bytes.writeUInt32BE(0, at);
        expect(() => decodeMessage(new ByteReader(bytes))).to.throw(MalformedMessage, 'replica id');
      }),
    );
  });
});

describe('encoded snapshot metadata', () => {
  it('round-trips through the codec, and is malformed if truncated', () => {
    fc.assert(
      fc.property(anySnapshotMeta, fc.double({ min: 0, max: 1, noNaN: true }), (meta, where) => {
        const writer = new ByteWriter();
        encodeSnapshotMeta(writer, meta);
        const bytes = writer.finish();
        expect(decodeSnapshotMeta(new ByteReader(bytes))).to.deep.equal(meta);
        const cut = bytes.subarray(0, Math.floor(where * (bytes.byteLength - 1)));
        const read = (): unknown =>
          decodeOrReject('head', () => decodeSnapshotMeta(new ByteReader(cut)));
        expect(read).to.throw(MalformedMessage);
      }),
    );
  });
});
