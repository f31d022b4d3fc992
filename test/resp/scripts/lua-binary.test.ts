import { expect } from 'chai';
import fc from 'fast-check';
import { cases } from '../../support/cases.js';
import { MemoryRedis } from '../support/memory-redis.js';
import { isInstalled, RealRedis } from '../support/real-redis.js';
import { createUntimedLua } from '../support/untimed-lua.js';

const randomCases = 100;

const toLiteral = (bytes: Iterable<number>): string =>
  `"${[...bytes].map((byte) => `\\${byte}`).join('')}"`;

const numbers = fc.oneof(
  fc.double({ noNaN: true, noDefaultInfinity: true }).map(String),
  fc
    .tuple(fc.constantFrom('', '-'), fc.nat(65), fc.constantFrom(-1, 0, 0.5, 1))
    .map(([sign, power, step]) => `${sign}2^${power} + ${step}`),
  fc.constantFrom('1 / 0', '-1 / 0'),
);
const strings = fc.oneof(
  fc.uint8Array().map(toLiteral),
  fc.constantFrom(31, 32, 255, 256).map((length) => `("a"):rep(${length})`),
);
/** Lua expressions. Only short string keys are used, whose order is the same on all machines. */
const { value: values } = fc.letrec<{ value: string }>((tie) => ({
  value: fc.oneof(
    { maxDepth: 3 },
    fc.oneof(numbers, strings, fc.constantFrom('true', 'false', 'type', 'cjson.null')),
    fc.array(tie('value'), { maxLength: 4 }).map((items) => `{${items.join()}}`),
    fc
      .array(fc.tuple(fc.constantFrom('a', 'id', 'name'), tie('value')), { maxLength: 3 })
      .map((entries) => `{${entries.map((entry) => entry.join('=')).join()}}`),
  ),
}));
const formats = fc
  .array(
    fc.constantFrom(...'b B h H l L T i I i3 I7 i9 I16 f d x s c c0 c3 < > ! !2 z'.split(' ')),
    {
      maxLength: 5,
    },
  )
  .map((options) => `"${options.join('')}"`);

/** Packs the results again, because a reply would drop fractions and the keys of tables. */
const repack = (call: string): string => `cmsgpack.pack(0, ${call})`;

const fixedCases = [
  ...['', 'nil', '{1, nil, 3}', '{[2] = 1, [1] = 2}', '{[0] = 1}', '{[{}] = 1}']
    .concat('("a"):rep(65535), ("b"):rep(65536)', '{("a"):rep(16):byte(1, -1)}')
    .map((given) => `cmsgpack.pack(${given})`),
  '(function() local t = {} t[1] = {a = t} return cmsgpack.pack(t) end)()',
  '(function() local t = {} for at = 1, 65536 do t[at] = 1 end return #cmsgpack.unpack(cmsgpack.pack(t)) end)()',
  ...[
    '""',
    '"\\129\\192\\1"',
    '"\\130\\192\\0"',
    '"\\129\\192"',
    '"\\130\\202\\255\\255\\255\\255\\0"',
    '"\\196\\1a"',
    '"\\221\\255\\255\\255\\255"',
    '"\\207" .. ("\\255"):rep(8)',
    '{}',
  ]
    .concat(
      '("\\1"):rep(100)',
      '("\\1"):rep(8000)',
      '("\\145"):rep(5000)',
      '("\\145"):rep(3000) .. "\\1"',
    )
    .map((given) => repack(`cmsgpack.unpack(${given})`)),
  ...['', ', 1', ', 3', ', 4', ', -1'].map((rest) => repack(`cmsgpack.unpack_one("abc"${rest})`)),
  ...['', ', 0', ', 2', ', 0, 1', ', 9, 1', ', -1'].map((rest) =>
    repack(`cmsgpack.unpack_limit("abc"${rest})`),
  ),
  ...['"i33", 1', '"!3"', '"!0"', '"c99999999999"', '"=i", 1', '"b\\0z", 1', '" i0 ", 1', ''].map(
    (given) => `struct.pack(${given})`,
  ),
  ...[
    '"bc0", "\\2abc"',
    '"bc0", "\\255a"',
    '"b", "a", 0',
    '"b", "a", -1',
    '"", "a", 9',
    '("b"):rep(8000), ("a"):rep(8000)',
  ].map((given) => repack(`struct.unpack(${given})`)),
];

describe('the Lua libraries for binary data, compared with redis-server', () => {
  const memory = new MemoryRedis();
  let real: RealRedis | undefined;

  before(async function () {
    // C does not define casts of numbers that are out of range. Quorate follows Redis on x86.
    if (!isInstalled || process.arch !== 'x64') this.skip();
    real = await RealRedis.start();
  });

  after(() => {
    real?.close();
  });

  async function compare(expression: string): Promise<void> {
    const words = ['EVAL', `return {${expression}}`, '0'].map((word) => Buffer.from(word));
    const expected = (await real?.send(words))?.toString('latin1');
    expect(expected, expression).not.to.include('Error compiling');
    expect((await memory.send(words)).toString('latin1'), expression).to.equal(expected);
  }

  it('give the same results at their limits, and the same errors', async () => {
    for (const expression of fixedCases) await compare(expression);
  });

  const randomExpressions: Readonly<Record<string, fc.Arbitrary<string>>> = {
    'cmsgpack on random values': values.map(
      (value) => `cmsgpack.pack(${value}), ${repack(`cmsgpack.unpack(cmsgpack.pack(${value}))`)}`,
    ),
    'cmsgpack.unpack on random bytes': fc
      .uint8Array({ maxLength: 10 })
      .map((bytes) => `select("#", cmsgpack.unpack_one(${toLiteral(bytes)}))`),
    'struct.pack on random values': fc
      .tuple(formats, fc.array(numbers, { minLength: 3, maxLength: 5 }))
      .map(([format, given]) => `struct.pack(${format}, ${given.join()})`),
    // Bytes below 255 and other than 127 never form a NaN, whose bits JavaScript may change.
    'struct.unpack on random bytes': fc
      .tuple(
        formats,
        fc.array(
          fc.nat(254).filter((byte) => byte !== 127),
          { minLength: 20, maxLength: 40 },
        ),
      )
      .map(([format, bytes]) => repack(`struct.unpack(${format}, ${toLiteral(bytes)}, 2)`)),
    'struct.size on random formats': formats.map((format) => `struct.size(${format})`),
  };
  for (const [subject, expressions] of Object.entries(randomExpressions))
    it(`give the same results for ${subject}`, () =>
      fc.assert(fc.asyncProperty(expressions, compare), { numRuns: randomCases }));
});

describe('cmsgpack', () => {
  const lengths = [
    { length: 65_535, array: 'dcffff', map: 'deffff', text: 'daffff' },
    { length: 65_536, array: 'dd00010000', map: 'df00010000', text: 'db00010000' },
  ];
  for (const { length, array, map, text } of lengths.slice(0, cases(lengths.length)))
    it(`packs and unpacks an array, a map and a string of length ${length}`, () => {
      const source = `
        local array, map, text = {}, {}, ("t"):rep(${length})
        for n = 1, #text do array[n], map["k" .. n] = n, -n end
        local packed = cmsgpack.pack(array, map, text)
        local mapOffset, arrayCopy = cmsgpack.unpack_one(packed)
        local textOffset, mapCopy = cmsgpack.unpack_limit(packed, 1, mapOffset)
        local endOffset, textCopy = cmsgpack.unpack_one(packed, textOffset)
        assert(endOffset == -1 and textCopy == text and #arrayCopy == #array)
        for n = 1, #text do assert(arrayCopy[n] == n and mapCopy["k" .. n] == -n) end
        local function header(offset) return packed:sub(offset + 1, offset + ${array.length / 2}) end
        return header(0) .. header(mapOffset) .. header(textOffset)`;
      const headers = Buffer.from(array + map + text, 'hex').toString('latin1');
      expect(createUntimedLua()(source)).to.deep.equal({ kind: 'value', value: headers });
    });
});
