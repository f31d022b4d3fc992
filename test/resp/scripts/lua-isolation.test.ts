import { expect } from 'chai';
import { KvError } from '../../../src/errors.js';
import { runLua, type HostCallHandler } from '../../../src/resp/scripts/lua.js';
import type { LuaValue } from '../../../src/resp/scripts/lua-values.js';

const noCalls: HostCallHandler = () => Promise.reject(new Error('the script should call nothing'));

/** Resolves to the value of the script, or to the text of its error. */
async function run(source: string, host = noCalls): Promise<LuaValue> {
  const result = await runLua({ source, keys: ['key'], args: [], seed: 0.5 }, host);
  return result.kind === 'value' ? result.value : result.text;
}

/** Runs a script, and calls `meanwhile` while the script waits for the reply to its second call. */
function runAround(source: string, meanwhile: () => Promise<unknown>): Promise<LuaValue> {
  let calls = 0;
  return run(source, async () => {
    const call = ++calls;
    if (call === 2) await meanwhile();
    return call;
  });
}

describe('a Lua script that shares the interpreter with other users', () => {
  /** This script uses all the global state that another script could try to modify. */
  const observer = `
    local first = math.random(1e9) redis.call("a") redis.call("b")
    return table.concat({
      first, math.random(1e9), math.max(1, 5), ("a"):upper(), cjson.encode({{1 / 3}}), KEYS[1], bit.band(3, 1),
      tostring(pcall(function() return left end)), tostring(string.left), loadstring("return KEYS[1]")(),
    }, " ")`;

  for (const change of [
    'local _, f = xpcall(function() error("math.max = math.min", 0) end, loadstring) f()',
    'select(2, pcall(loadstring, "string.upper = string.lower"))()',
    'coroutine.wrap(loadstring)("left = 1")()',
    'local _, f = xpcall(function() error("rawset(math, \'max\', math.min)", 0) end, loadstring) f()',
    'rawset(_G, "left", 1) rawset(string, "left", 1) rawset(bit, "band", bit.bor) KEYS[1] = "other"',
    'getmetatable("").__index.upper = string.lower',
    'math.randomseed(7) math.random()',
    'cjson.encode_number_precision(2) cjson.encode_max_depth(1)',
    'error(setmetatable({}, {__tostring = error, __index = error}))',
  ])
    it(`is not affected by another script that runs: ${change} (D64)`, async () => {
      const alone = await runAround(observer, () => Promise.resolve());
      expect(alone).to.match(/^\d+ \d+ 5 A \[\[0.33333333333333]] key 1 false nil key$/);
      expect(await runAround(observer, () => run(change)), 'meanwhile').to.equal(alone);
      expect(await runAround(observer, () => Promise.resolve()), 'afterwards').to.equal(alone);
    });

  it("starts with the garbage collector running and the previous script's memory freed (D64)", async () => {
    const hog = `collectgarbage("stop") collectgarbage("setpause", 1e6)
      local t, text = {}, string.rep("x", 2 ^ 20) for at = 1, 100 do t[at] = text .. at end`;
    const churn = `redis.call("a") redis.call("b")
      local text = string.rep("y", 2 ^ 21) for at = 1, 50 do local _ = text .. at end return 1`;
    let hogged: LuaValue;
    expect(await runAround(churn, async () => (hogged = await run(hog)))).to.equal(1);
    expect(hogged).to.equal('ERR not enough memory');
  });

  describe('whose worker thread is crashed by another script', () => {
    /** Crashes the worker thread with a pattern that overflows the interpreter's stack. */
    async function crash(): Promise<void> {
      const script = 'return string.rep("a", 1e6):find(string.rep("a?", 1e6))';
      const problem: unknown = await run(script).catch((error: unknown) => error);
      expect(problem).to.be.instanceOf(KvError).with.property('code', 'KV_INVALID');
    }

    it('continues without executing any of its Redis commands twice (D65)', async () => {
      const script = `local first = redis.call("a", math.random())
        return first .. redis.call("b") .. redis.call("c")`;
      expect(await runAround(script, crash)).to.equal('123');
    });

    for (const [what, script] of [
      ['makes other calls', 'redis.call("a", collectgarbage("count")) redis.call("b")'],
      ['has sent too much', 'redis.call("a", ("x"):rep(3000):rep(3000)) redis.call("b")'],
    ] as const)
      it(`fails with a retryable error if it ${what} (D65)`, async () => {
        // After this the memory in use differs from that of a new thread.
        await run('return string.rep("x", 1e5)');
        const problem: unknown = await runAround(script, crash).catch((error: unknown) => error);
        expect(problem).to.include({ code: 'KV_OVERLOADED', outcome: 'notApplied' });
      });
  });
});
