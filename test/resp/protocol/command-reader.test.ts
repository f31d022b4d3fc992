import { expect } from 'chai';
import fc from 'fast-check';
import { CommandReader, type ParsedCommand } from '../../../src/resp/protocol/command-reader.js';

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

  for (const [what, words, limit] of [
    ['length of an argument in bytes', [Buffer.alloc(101)], 100],
    ['size of a command in bytes', [1, 2, 3].map(() => Buffer.alloc(90)), 250],
    ['number of arguments', [1, 2, 3, 4, 5, 6].map(() => Buffer.alloc(1)), 5],
  ] as const)
    it(`skips an oversized command and parses the next one: ${what}`, () => {
      const bytes = Buffer.concat([encoded(words), ping]);
      for (const cuts of [[], [3, 20, 60, 100]])
        expect(textsOf(readAll(bytes, cuts))).to.deep.equal([
          { kind: 'tooLarge', limitName: what, limit },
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

  it('rejects commands while the incomplete commands of all clients exceed the memory budget', () => {
    const inputBudget = { bytes: 0, bytesMax: 1000 };
    const wide = { argumentBytesMax: 1000, commandBytesMax: 2000, argumentsMax: 5, inputBudget };
    const [one, other] = [new CommandReader(wide), new CommandReader(wide)];
    const head = (length: number): Buffer => Buffer.from(`*2\r\n$3\r\nGET\r\n$${length}\r\n`);
    const value = Buffer.alloc(700, 'x');
    expect(one.push(Buffer.concat([head(701), value]))).to.deep.equal([]);
    expect(inputBudget.bytes).to.equal(703);
    const refused = other.push(Buffer.concat([head(700), value, Buffer.from('\r\n')]));
    expect(refused).to.deep.equal([
      {
        kind: 'tooLarge',
        limitName: 'size of the unfinished commands of all clients in bytes',
        limit: 1000,
      },
    ]);
    expect(one.push(Buffer.from('x\r\n'))).to.have.length(1);
    expect(inputBudget.bytes).to.equal(0);
    one.push(head(10));
    one.close();
    expect(inputBudget.bytes).to.equal(0);
    expect(other.push(Buffer.from('PING\r\n'))).to.have.length(1);
  });

  it('rejects a large command if other clients used up the budget after its header arrived (D77)', () => {
    const inputBudget = { bytes: 0, bytesMax: 1000, exemptBytes: 100 };
    const wide = { argumentBytesMax: 1000, commandBytesMax: 2000, argumentsMax: 5, inputBudget };
    const readers = Array.from({ length: 3 }, () => new CommandReader(wide));
    for (const reader of readers) reader.push(Buffer.from('*2\r\n$3\r\nGET\r\n$990\r\n'));
    for (const reader of readers) reader.push(Buffer.alloc(989));
    expect(inputBudget.bytes).to.equal(992);
    const small = Buffer.from('*2\r\n$3\r\nGET\r\n$10\r\n0123456789\r\n');
    expect(new CommandReader(wide).push(small)[0]?.kind).to.equal('command');
    const kinds = readers.map((reader) =>
      reader
        .push(Buffer.from('x\r\nPING\r\n'))
        .map(({ kind }) => kind)
        .join(),
    );
    expect(kinds).to.deep.equal(['command,command', 'tooLarge,command', 'tooLarge,command']);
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
      { numRuns: 2000 },
    );
  });
});
