import { createHash } from 'node:crypto';
import { expect } from 'chai';
import { KvError } from '../../../src/runtime/errors.js';
import { MemoryRedis } from '../support/memory-redis.js';
import { isInstalled, RealRedis } from '../support/real-redis.js';
import { cases, itWithAllCases } from '../../support/cases.js';

const keys = ['k', 'z', 'none'];

/** Runs a script with three keys and further arguments. Resolves to the raw reply. */
async function run(
  redis: MemoryRedis | RealRedis,
  script: string,
  ...words: string[]
): Promise<string> {
  const sent = ['EVAL', script, String(keys.length), ...keys, ...words];
  return (await redis.send(sent.map((word) => Buffer.from(word, 'latin1')))).toString('latin1');
}

async function ask(redis: MemoryRedis, ...words: string[]): Promise<string> {
  return (await redis.send(words.map((word) => Buffer.from(word, 'latin1')))).toString('latin1');
}

const hashOf = (script: string): string => createHash('sha1').update(script).digest('hex');

/** Scripts whose replies must match those of redis-server byte for byte. */
const scripts = [
  // Conversion of Lua values to replies.
  'return {1, 2.9, "x", true, false, {3}, nil, 4}',
  'return -1.5',
  'return 1e300',
  'return {err="MINE text"}',
  'return {ok="fine"}',
  'return redis.error_reply("single")',
  'return redis.error_reply("-MINE text")',
  'return redis.status_reply("fine")',
  'return redis.status_reply(1)',
  'return {double=3.5}',
  'return {map={a=1}}',
  'return {set={a=true}}',
  'return _G',
  'redis.setresp(3) return {true, false, 1}',
  'return "a\\0b\\r\\n\\255"',
  // Conversion of replies to Lua values.
  'return cjson.encode({redis.call("set", KEYS[1], "v"), redis.call("get", KEYS[1]), redis.call("get", "none")})',
  'redis.call("zadd", "z", 1.5, "b", 2, "c") return cjson.encode(redis.call("zrange", "z", 0, -1, "withscores"))',
  'redis.setresp(3) return cjson.encode({redis.call("zscore", "z", "b"), redis.call("zrange", "z", 0, -1, "withscores")})',
  'redis.setresp(3) return redis.call("zrange", "z", 0, -1, "withscores")',
  'return {type(redis.call("get", "none")), type(redis.call("strlen", "k"))}',
  // Numbers as command arguments.
  'redis.call("set", "k", 10 / 2) return redis.call("get", "k")',
  'redis.call("set", "k", 0.125) return redis.call("get", "k")',
  'redis.call("set", "k", 9007199254740991) return redis.call("get", "k")',
  'return 1700000000000 .. " " .. tostring(1e15) .. " " .. 1 / 3',
  'return {tostring(cjson.null), tostring(cjson.decode("[null]")[1]), not getmetatable(cjson.null)}',
  // Errors.
  'error("own")',
  'error({err="MINE own"})',
  'local x = nil\nreturn x.y',
  'return undefined',
  'defined = 1',
  'string.rep = 1',
  'return (',
  'local reply = redis.call("get")',
  '\nlocal reply = redis.call("nosuch")',
  'local reply = redis.call()',
  'local reply = redis.call("set", "k", true)',
  'local reply = redis.call("zadd", "k", 1, "a")',
  'local reply = redis.call("eval", "return 1", 0)',
  'return redis.call("zadd", "k", 1, "a")',
  'return redis.pcall("get")',
  'return redis.pcall("zadd", "k", 1, "a").err',
  'local isFine, problem = pcall(redis.call, "nosuch") return {tostring(isFine), problem}',
  'local isFine, problem = pcall(function() redis.call("incr", "z") end) return {tostring(isFine), problem}',
  'return {pcall(function(...) return redis.call("get", "k"), ... end, 1, 2)}',
  'return {xpcall(function() error("a", 0) end, function(problem) return problem .. "b" end)}',
  // Commonly used Lua features.
  'local f = coroutine.wrap(function() for at = 1, 3 do coroutine.yield(redis.call("get", "k") .. at) end end) return {f(), f()}',
  'return loadstring("return KEYS[1]")()',
  'return ("a,b"):gsub(",", "%%") .. string.format("%5.1f|%q", 3.14159, "x")',
  'local t = {3, 1, 2} table.sort(t, function(a, b) return a > b end) return t',
  'return {#ARGV, ARGV[1], KEYS[3]}',
  // The Redis extensions to Lua.
  'return redis.sha1hex("a")',
  'return {bit.band(255, 15), bit.bnot(0), bit.lshift(1, 31), bit.rshift(-1, 28), bit.ror(1, 1), bit.bswap(1)}',
  'return {bit.tohex(255), bit.tohex(-1, -4), bit.tobit(4294967295), bit.arshift(-8, 1), bit.bxor(1, 2, 4)}',
  'return cjson.encode({1, 0.1, 1e20, "a/b\\n\\127\\"", {}, {a = cjson.null}})',
  'return cjson.encode({[1] = 1, [5] = 1})',
  'return cjson.decode("[1, null, {\\"a\\": [true, \\"\\\\u00e9\\\\ud83d\\\\ude00\\"]}]")[3].a[2]',
  'return {pcall(cjson.encode, 0 / 0)}',
  // Calls from places where Lua cannot yield.
  'return (("ab"):gsub(".", function(member) return redis.call("zrank", "z", member) end))',
  'local t = {"c", "b"} table.sort(t, function(a, b) return redis.call("zrank", "z", a) < redis.call("zrank", "z", b) end) return t',
  'return setmetatable({}, {__index = function(_, member) return redis.call("zscore", "z", member) end}).b',
  'for member in function() return redis.call("zrange", "z", 0, 0)[1] end do return member end',
  // The shebang line.
  '#!lua flags=no-writes\nlocal reply = redis.call("set", "k", 1)',
  '#!lua flags=other\nreturn 1',
  '#!lua name=x\nreturn 1',
  '#!other\nreturn 1',
  '#!lua',
];

describe('Redis Lua scripts', () => {
  it('are cached by their hash until the cache is flushed', async () => {
    const redis = new MemoryRedis();
    const [noScript, hash] = [
      '-NOSCRIPT No matching script. Please use EVAL.\r\n',
      hashOf('return 7'),
    ];
    expect(await ask(redis, 'SCRIPT', 'FLUSH')).to.equal('+OK\r\n');
    expect(await ask(redis, 'EVALSHA', hash, '0')).to.equal(noScript);
    expect(await ask(redis, 'SCRIPT', 'LOAD', 'return 7')).to.equal(`$40\r\n${hash}\r\n`);
    expect(await ask(redis, 'EVALSHA', hash.toUpperCase(), '0')).to.equal(':7\r\n');
    expect(await ask(redis, 'EVAL', 'return 8', '0')).to.equal(':8\r\n');
    expect(await ask(redis, 'SCRIPT', 'EXISTS', hash, hashOf('return 8'), 'x')).to.equal(
      '*3\r\n:1\r\n:1\r\n:0\r\n',
    );
    await ask(redis, 'SCRIPT', 'FLUSH', 'ASYNC');
    expect(await ask(redis, 'EVALSHA', hash, '0')).to.equal(noScript);
  });

  it('need no SCRIPT KILL, and are described by SCRIPT HELP', async () => {
    const redis = new MemoryRedis();
    expect(await ask(redis, 'SCRIPT', 'KILL')).to.match(/^-NOTBUSY /);
    expect(await ask(redis, 'SCRIPT', 'HELP')).to.include('+LOAD <script>');
  });

  it('with a shebang need the flag no-writes for EVAL_RO', async () => {
    const redis = new MemoryRedis();
    expect(await ask(redis, 'EVAL_RO', '#!lua\nreturn 1', '0')).to.equal(
      '-ERR Can not execute a script with write flag using *_ro command.\r\n',
    );
    expect(await ask(redis, 'EVAL_RO', '#!lua flags=no-writes\nreturn 1', '0')).to.equal(':1\r\n');
  });

  it('can change the environment of a function', async () => {
    const script = 'local f = setfenv(function() return x end, {x = 7}) return {f(), getfenv(f).x}';
    expect(await run(new MemoryRedis(), script)).to.equal('*2\r\n:7\r\n:7\r\n');
  });

  it('cannot write under EVAL_RO', async () => {
    const redis = new MemoryRedis();
    const script = 'local reply = redis.call("set", KEYS[1], 1)';
    expect(await ask(redis, 'EVAL_RO', script, '1', 'k')).to.match(
      /^-ERR Write commands are not allowed from read-only scripts\. script: /,
    );
    expect(await ask(redis, 'EXISTS', 'k')).to.equal(':0\r\n');
  });

  it('that call TIME get the time from the same clock that expires keys', async () => {
    const redis = new MemoryRedis();
    redis.nowMs = 1_700_000_000_123;
    expect(await run(redis, 'return table.concat(redis.call("time"), ".")')).to.equal(
      '$17\r\n1700000000.123000\r\n',
    );
  });

  const endlessScripts = [
    'while true do end',
    'while true do pcall(function() while true do end end) end',
    'while true do pcall(error) end',
    'coroutine.wrap(function() while true do end end)()',
    'redis.call("set", KEYS[1], "new") while true do redis.call("get", KEYS[1]) for _ = 1, 1200 do end end',
  ];
  for (const endless of endlessScripts.slice(0, cases(endlessScripts.length)))
    it(`are aborted without any effect if they do not terminate: ${endless}`, async () => {
      const redis = new MemoryRedis();
      await ask(redis, 'SET', 'k', 'old');
      const problem: unknown = await run(redis, endless).catch((error: unknown) => error);
      expect(problem).to.be.instanceOf(KvError).with.property('outcome', 'notApplied');
      expect(await ask(redis, 'GET', 'k')).to.equal('$3\r\nold\r\n');
    });

  itWithAllCases(
    'block neither the node nor queued scripts, even with an endless pattern match (D65)',
    async () => {
      const redis = new MemoryRedis();
      let turns = 0;
      const timer = setInterval(() => turns++, 50);
      const script = 'return string.find(string.rep("a", 100000), string.rep(".-", 10) .. "b")';
      await ask(redis, 'SCRIPT', 'LOAD', script);
      const stopped = run(redis, script).catch((error: unknown) => error);
      const behind = ask(redis, 'EVAL', 'return redis.call("incr", KEYS[1])', '1', 'count');
      const problem: unknown = await stopped;
      clearInterval(timer);
      expect(await behind).to.equal(':1\r\n');
      expect(String(problem)).to.include('over the limit of 5000 ms');
      expect(turns).to.be.above(10);
      expect(await run(redis, 'return 1')).to.equal(':1\r\n');
    },
  );

  it('cannot put line breaks into status replies', async () => {
    const redis = new MemoryRedis();
    expect(await run(redis, 'return {ok="a\\r\\n+b"}')).to.equal('+a +b\r\n');
  });

  itWithAllCases('are aborted when their result is too large to copy', async () => {
    const script = 'local t = {string.rep("x", 1e6)} for _ = 1, 40 do t = {t, t} end return t';
    const problem: unknown = await run(new MemoryRedis(), script).catch((error: unknown) => error);
    expect(String(problem)).to.include('a value is over the limit of 67108864 bytes');
  });

  itWithAllCases('have a memory limit, and release their memory for the next script', async () => {
    const redis = new MemoryRedis();
    const script = 'local text = "x" while true do text = text .. text end';
    const problem: unknown = await run(redis, script).catch((error: unknown) => error);
    expect(String(problem)).to.include('over the limit of 150994944 bytes of memory');
    expect(await run(redis, 'return #string.rep("x", 1000000)')).to.equal(':1000000\r\n');
  });

  it('cannot access files, processes or state left by other scripts', async () => {
    const redis = new MemoryRedis();
    for (const name of [
      'io',
      'debug',
      'package',
      'require',
      'dofile',
      'loadfile',
      'print',
      'newproxy',
      'markReadonly',
      'null',
      'start',
    ])
      expect(await run(redis, `return ${name}`), name).to.include('nonexistent global variable');
    await run(redis, 'rawset(_G, "left", 1) rawset(string, "left", 1) rawset(redis, "call", 1)');
    expect(await run(redis, 'return {type(redis.call), tostring(string.left)}')).to.equal(
      '*2\r\n$8\r\nfunction\r\n$3\r\nnil\r\n',
    );
    expect(await run(redis, 'return left')).to.include('nonexistent global variable');
  });

  describe('reply as with redis-server', () => {
    let real: RealRedis | undefined;

    before(async function () {
      if (!isInstalled) this.skip();
      real = await RealRedis.start();
    });

    after(() => {
      real?.close();
    });

    for (const version of [2, 3] as const)
      it(`in RESP${version}`, async () => {
        if (real === undefined) throw new Error('redis-server does not run');
        const memory = new MemoryRedis();
        memory.version = version;
        await real.send([Buffer.from('HELLO'), Buffer.from(String(version))]);
        await real.send([Buffer.from('FLUSHALL')]);
        for (const script of scripts)
          expect(await run(memory, script, 'word'), script).to.equal(
            await run(real, script, 'word'),
          );
      });
  });
});
