import { expect } from 'chai';
import { itWithAllCases } from '../../support/cases.js';
import { MemoryRedis } from '../support/memory-redis.js';
import { isInstalled, RealRedis } from '../support/real-redis.js';
import { createUntimedLua } from '../support/untimed-lua.js';

async function run(redis: MemoryRedis | RealRedis, script: string, word = ''): Promise<string> {
  const words = ['EVAL', script, '1', 'k', word].map((each) => Buffer.from(each, 'latin1'));
  return (await redis.send(words)).toString('latin1');
}

/** The parentheses prevent a tail call, in which Lua forgets the name of the function. */
const returning = (...expressions: string[]): string[] =>
  expressions.map((expression) => `return {(${expression})}`);

/** C does not define casts of numbers that are out of range. Quorate follows Redis on x86. */
const onX86 = (...scripts: string[]): string[] => (process.arch === 'x64' ? scripts : []);

const formats = (numbers: string, letters: string): string => `local out = {}
  for _, number in ipairs({${numbers}}) do for letter in ("${letters}"):gmatch(".") do
    for _, flags in ipairs({"", "24", "-24", "024", "+", " ", "#", "#024", ".20", "+024.18", ".0"}) do
      out[#out + 1] = string.format("<%" .. flags .. letter .. ">", number)
    end end end
  return out`;

const scripts: Readonly<Record<string, readonly string[]>> = {
  'integers of 64 bits': [
    formats('0, 7, 2^31 - 1, 2^31, 2^32, 1798208384123.9, "4102444800000", 2^62', 'diouxX'),
    formats('-0.5, -1, -2^31 - 1, -2^63', 'di'),
    ...returning(
      'string.format("%%d %s %5.1f %d %q\\0%d", 2^40, 2^40, 2^40, "a", 2^41)',
      'string.format("%d %d", 2^40)',
      'string.format("%d %y", 2^40, 1)',
      'string.format("%d", "x")',
      ...['"1a2b3c4d5e6f", 16', '" 0xFFffffffff ", 16', '"zzzzzzzzzz", 36', '"-1", 16', '"0xz", 36']
        .concat('string.rep("1", 70), 2', '"12", 2', '11, 2', '"0x1ffffffff"', '"1", 99', 'nil')
        .map((given) => `tostring(tonumber(${given}))`),
      'tostring(0x1ffffffff) .. 2^53 % 1000',
      'string.sub("hello", 2, 2^31) .. string.sub("hello", -2^40, "4294967298") .. ("a"):sub(2^32)',
      'table.concat({string.byte("hello", -2^35, 2^35)}, ",")',
      'tostring(string.find("hello", "l", 2^32)) .. string.match("hello", ".", -2^32)',
      'string.rep("a", 2^32 + 2) .. string.char(2^32 + 65) .. string.gsub("aaa", "a", "b", 2^32 + 1)',
      'table.concat({1, 2, 3}, "", 2^32 + 2) .. table.remove({4, 5}, 2^32 + 1)',
      'select(2^32 + 2, "a", "b") .. unpack({1, 2}, 2^32 + 2) .. math.ldexp(1, 2^32 + 3)',
      'unpack({}, 0, 2^31 - 1)',
      'string.sub("a", {})',
    ),
    'local t = {1} table.insert(t, 2^32 + 1, 2^40) table.insert(t, 2^41) return t',
    'redis.call("set", "k", 1) redis.call("pexpireat", "k", ("%d"):format(4102444800000)) return redis.call("get", "k")',
    ...onX86(formats('-1, -2^40, 2^63, 2^64, 1 / 0', 'dx'), 'return ("abc"):sub(1, math.huge)'),
  ],
  'random numbers': [
    'math.randomseed(2^40 + 5) return {tostring(math.random()), math.random(10), math.random(-5, 9999999999)}',
    'math.randomseed(-3) return {math.random(1e9), math.random(1e9)}',
    ...returning('math.random(0)', 'math.random(2, 1)', 'math.random(1, 2, 3)'),
  ],
  bit: [
    'local bits = 0 for at = 1, 50000 do bits = bit.bxor(bits, at * 7) end return bits',
    'return {bit.tobit(2.5), bit.tobit(3.5), bit.tobit(-2.5), bit.tobit(2^40 + 1), bit.tobit(2^53), bit.tobit("0x10")}',
    ...returning('bit.band()', 'bit.bor(1, {})', 'bit.lshift(1)', 'bit.bnot("")'),
    ...returning('bit.tohex(255, 0)', 'bit.tohex(255, 20)', 'bit.rol(5, 0)'),
  ],
  'cjson.encode': [
    ...['nil', '', '1, 2', 'type', '{1, type}', '{[true] = 1}', '{[20] = 1}', '{[1.5] = -1 / 0}']
      .concat(
        '{a = 1, b = {2, 3}, c = "\\0\\200", [7] = false}',
        '{-1 / (1 / 0), 1e15, 2^53, 1e-5}',
      )
      .flatMap((given) => returning(`cjson.encode(${given})`)),
    'local t = {} t[1] = t return {pcall(cjson.encode, t)}',
    ...onX86('return cjson.encode({[1798208384123] = 1})'),
  ],
  'cjson.decode': [
    ...[
      '"a\tb"',
      '',
      ' [1, 2] x',
      '[1,]',
      '[1 2]',
      '{"a" 1}',
      '{1:2}',
      '{"a":1,}',
      '{"a":1 "b"',
      'tru',
    ]
      .concat(
        '"a',
        '"\\x"',
        '"\\ud83d"',
        '"\\u00e9\\u0000\\n\\/"',
        '"\\u12"',
        '-',
        '[+1, 0x1f, 007, 1.]',
      )
      .concat(
        '{"b":1,"a":null,"10":[],"2":{"b":true},"b":2}',
        '[12.5, 12e2, 120]',
        '[1e400]',
        '[-Infinity]',
        '.5',
        '1e',
      )
      .flatMap((text) => returning(`cjson.encode(cjson.decode([==[${text}]==]))`)),
    ...returning('cjson.decode("1\\0")', 'cjson.decode(12)', 'cjson.decode(nil)'),
    'return #cjson.encode(cjson.decode(string.rep("[", 1000) .. string.rep("]", 1000)))',
    'return {pcall(cjson.decode, string.rep("[", 1001))}',
  ],
  // In Redis a cjson setting persists after the script, so each script restores it.
  'the settings of cjson': [
    ['encode_sparse_array', 'true, 2, 3', 'false, 2, 10', 'encode, {[5] = 1}'],
    ['encode_max_depth', '1', '1000', 'encode, {{}}'],
    ['decode_max_depth', '1', '1000', 'decode, "[[]]"'],
    ['encode_number_precision', '3', '14', 'encode, 1234.5'],
    ['encode_invalid_numbers', '"null"', '"off"', 'encode, 1 / 0'],
    ['decode_invalid_numbers', 'false', 'true', 'decode, "0x1"'],
    ['encode_keep_buffer', 'false', 'true', 'encode, 1'],
  ].map(
    ([name, changed, usual, call]) =>
      `return {{cjson.${name}()}, {cjson.${name}(${changed})}, {pcall(cjson.${call})}, {cjson.${name}(${usual})}}`,
  ),
  'functions that Lua itself calls': [
    'local t = {"[2]", "[1]"} table.sort(t, function(a, b) return cjson.decode(a)[1] < cjson.decode(b)[1] end) return t',
    ...returning('("1 2"):gsub("%d", bit.tohex)', '("a b"):gsub("%a", redis.sha1hex)'),
    'return setmetatable({}, {__index = function(_, key) return cjson.encode(key) end}).a',
  ],
  'the rest of the library': [
    ...returning('redis.sha1hex(0.1)', 'redis.sha1hex({})', 'redis.sha1hex("a\\0\\255")'),
    'return {type(redis.REDIS_VERSION), math.floor(redis.REDIS_VERSION_NUM / 65536) >= 7}',
    'redis.set_repl(redis.REPL_ALL) return {redis.REPL_NONE, redis.REPL_AOF, redis.REPL_REPLICA}',
    'return {pcall(redis.set_repl, 9)}',
    'return {collectgarbage(), type(collectgarbage("count"))}',
    'return select(2, pcall(loadstring, "return KEYS[1]"))()',
    'return {1, type, cjson.null, 4}',
    'return {redis.call("ping"), redis.call("ping", "a"), redis.pcall("config", "get", "x").err}',
    'getmetatable(_G).__index = {}',
    'rawset(_G, 1, 1)',
    'table.insert(string, 1)',
    'setmetatable(redis, {})',
    'coroutine.yield()',
    'redis.log(1)',
    'redis.log("a", 1)',
    'redis.log(9, 1)',
    'redis.log(redis.LOG_DEBUG, 1)',
    'return {redis.breakpoint(), type(gcinfo()), cjson._VERSION, getmetatable("").__index.rep("a", 2)}',
    'local own = cjson.new() own.encode_number_precision(2) return {own.encode(1 / 3), cjson.encode(1 / 3), own.new().encode(1 / 3), own.null == cjson.null}',
    'local own = cjson.new() own.decode("[")',
    'local pieces = {"return ", 4, "2"} return load(function() return table.remove(pieces, 1) end)()',
    ...returning('load("return 1")'),
    ...returning('select(2, loadstring(string.dump(function() end), "=dump"))'),
    'redis.call("set", "k", "\\0\'\\\\\\r\\n\\n\\r") return redis.call("get", "k")',
  ],
};

describe('the Lua standard library in Redis scripts', () => {
  it('formats integers beyond 32 bits, such as millisecond timestamps, exactly with %d and %x', async () => {
    const script = 'return string.format("%d %x", 1798208384123, tonumber("1a2ad926c7b", 16))';
    expect(await run(new MemoryRedis(), script)).to.equal('$25\r\n1798208384123 1a2ad926c7b\r\n');
  });

  itWithAllCases('encodes 250,000 strings as JSON', () => {
    const script = 'local t = {} for at = 1, 250000 do t[at] = "a" end return #cjson.encode(t)';
    expect(createUntimedLua()(script)).to.include({ value: 1_000_001 });
  });

  itWithAllCases("decodes more numbers than Lua's limit on constants per function", () => {
    const json = JSON.stringify(Array.from({ length: 2 ** 18 + 1 }, (_, at) => at));
    expect(createUntimedLua()('return #cjson.decode(ARGV[1])', json)).to.include({
      value: 262_145,
    });
  });

  it('refuses to unpack a range whose length overflows', async () => {
    expect(await run(new MemoryRedis(), 'return {unpack({}, -2^31, 2^31 - 1)}')).to.include(
      'too many results to unpack',
    );
  });

  describe('gives the results and errors of redis-server', () => {
    let real: RealRedis | undefined;

    before(async function () {
      if (!isInstalled) this.skip();
      real = await RealRedis.start();
    });

    after(() => {
      real?.close();
    });

    for (const [subject, sources] of Object.entries(scripts))
      it(`for ${subject}`, async () => {
        if (real === undefined) throw new Error('redis-server does not run');
        const memory = new MemoryRedis();
        for (const script of sources)
          expect(await run(memory, script), script).to.equal(await run(real, script));
      });
  });
});
