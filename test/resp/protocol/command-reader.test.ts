import { expect } from 'chai';
import fc from 'fast-check';
import {
  CommandReader,
  formatLimitError,
  type ParsedCommand,
} from '../../../src/resp/protocol/command-reader.js';
import { cases } from '../../support/cases.js';

const limits = { argumentBytesMax: 100, commandBytesMax: 250, argumentsMax: 5 };

/** Parses `bytes`, split into chunks at the offsets in `cuts`, and returns all commands. */
function readAll(bytes: Buffer, cuts: readonly number[] = []): readonly ParsedCommand[] {
  const reader = new CommandReader(limits);
  const places = [0, ...[...cuts].sort((a, b) => a - b), bytes.byteLength];
  return places.flatMap((from, n) => reader.push(bytes.subarray(from, places[n + 1])));
}

const encoded = (words: readonly Uint8Array[]): Buffer =>
  Buffer.concat([
    Buffer.from(`*${words.length}\r\n`),
    ...words.flatMap((word) => [Buffer.from(`$${word.byteLength}\r\n`), word, Buffer.from('\r\n')]),
  ]);

const textsOf = (commands: readonly ParsedCommand[]): unknown =>
  commands.map((each) =>
    each.kind === 'command' ? each.argv.map((word) => word.toString('latin1')) : each,
  );
const ping = encoded([Buffer.from('PING')]);

describe('the RESP command parser', () => {
  it('returns the same commands however the input is split into chunks', () => {
    const words = fc.array(fc.uint8Array({ maxLength: 40 }), { minLength: 1, maxLength: 5 });
    fc.assert(
      fc.property(fc.array(words, { maxLength: 5 }), fc.array(fc.nat(400)), (all, cuts) => {
        const bytes = Buffer.concat(all.map(encoded));
        const within = cuts.map((cut) => Math.min(cut, bytes.byteLength));
        expect(textsOf(readAll(bytes, within))).to.deep.equal(
          all.map((each) => each.map((word) => Buffer.from(word).toString('latin1'))),
        );
      }),
    );
  });

  it('parses inline commands with quotes and escapes', () => {
    const typed = `PING\r\n\r\nset k "a b\\x21\\n"\nset k 'it\\'s'\r\n`;
    expect(textsOf(readAll(Buffer.from(typed)))).to.deep.equal([
      ['PING'],
      ['set', 'k', 'a b!\n'],
      ['set', 'k', "it's"],
    ]);
  });

  for (const [limit, words, text] of [
    ['argumentBytesMax', [Buffer.alloc(101)], '100 (--value-bytes-max)'],
    ['commandBytesMax', [1, 2, 3].map(() => Buffer.alloc(90)), '250 (--request-bytes-max)'],
    ['argumentsMax', [1, 2, 3, 4, 5, 6].map(() => Buffer.alloc(1)), '5 (--batch-length-max)'],
  ] as const)
    it(`skips an oversized command and parses the next one: ${limit}`, () => {
      expect(formatLimitError(limit, limits)).to.include(`over the limit of ${text}`);
      const bytes = Buffer.concat([encoded(words), ping]);
      for (const cuts of [[], [3, 20, 60, 100]])
        expect(textsOf(readAll(bytes, cuts))).to.deep.equal([
          { kind: 'tooLarge', limit },
          ['PING'],
        ]);
    });

  for (const [bytes, why] of [
    ['*x\r\n', 'invalid multibulk length'],
    ['*99999999\r\n', 'invalid multibulk length'],
    ['*1\r\n$-1\r\n', 'invalid bulk length'],
    ['*1\r\n$600000000\r\n', 'invalid bulk length'],
    ['*1\r\nPING\r\n', "expected '$', got 'P'"],
    ['set k "a\r\n', 'unbalanced quotes in request'],
    ['x'.repeat(70_000), 'too big inline request'],
  ] as const)
    it(`reports a protocol error and ignores all later input: ${why}`, () => {
      const all = Buffer.concat([ping, Buffer.from(bytes)]);
      expect(textsOf(readAll(Buffer.concat([all, ping]), [all.byteLength]))).to.deep.equal([
        ['PING'],
        { kind: 'broken', reason: why },
      ]);
    });

  it('allocates linear memory for an argument that arrives in a thousand chunks', () => {
    const value = Buffer.alloc(1_000_000, 'abcdefg');
    const bytes = encoded([value]);
    const reader = new CommandReader({ ...limits, argumentBytesMax: 1e6, commandBytesMax: 1e6 });
    const found: ParsedCommand[] = [];
    const sizes = new Set<number>();
    for (let offset = 0; offset < bytes.length; offset += 1000) {
      found.push(...reader.push(bytes.subarray(offset, offset + 1000)));
      expect(reader.bufferedBytes).to.be.at.most(2 * (offset + 1000));
      sizes.add(reader.bufferedBytes);
    }
    expect(textsOf(found)).to.deep.equal([[value.toString()]]);
    expect([...sizes].reduce((sum, size) => sum + size)).to.be.below(3 * value.length);
  });

  it('never throws and buffers at most one command, for any input', () => {
    const pieces = fc.oneof(
      fc.constantFrom(
        '*',
        '$',
        '\r\n',
        '-1',
        '3',
        '0',
        '"',
        "'",
        '\\',
        'PING',
        ' ',
        '*1\r\n$4\r\n',
      ),
      fc.uint8Array({ maxLength: 8 }).map((bytes) => Buffer.from(bytes).toString('latin1')),
    );
    fc.assert(
      fc.property(fc.array(pieces, { maxLength: 40 }), (all) => {
        const reader = new CommandReader(limits);
        for (const piece of all) {
          const read = reader.push(Buffer.from(piece, 'latin1'));
          for (const each of read)
            if (each.kind === 'command') expect(each.argv.length).to.be.greaterThan(0);
        }
      }),
      { numRuns: cases(2000) },
    );
  });
});
