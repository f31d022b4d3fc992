import { isDeepStrictEqual } from 'node:util';
import { expect } from 'chai';
import { KvError } from '../../../src/runtime/errors.js';
import type { Pause } from '../../../src/runtime/time-slice.js';
import { runLua, type HostCallHandler } from '../../../src/resp/scripts/lua.js';
import type { LuaValue } from '../../../src/resp/scripts/lua-values.js';
import {
  LuaInterpreter,
  LuaRun,
  stopwatch,
  suspended,
  type LuaScript,
} from '../../../src/resp/scripts/lua-interpreter.js';
import { runInWorker, workerThreadsMax } from '../../../src/resp/scripts/lua-workers.js';
import { itWithAllCases } from '../../support/cases.js';
import { createUntimedLua } from '../support/untimed-lua.js';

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

/** A script that begins with this moves to the worker thread, because of the large argument. */
const inWorker = 'redis.sha1hex(("x"):rep(2^10):rep(2^9)) ';

describe('a Lua script that shares the interpreter with other users', () => {
  // Scripts on the main thread see only the time that a test lets pass. With the real time, a pause of
  // this process would move a script to a worker thread, which changes what these tests observe.
  const { monotonicMs } = stopwatch;
  let nowMs = 1;
  before(() => Object.assign(stopwatch, { monotonicMs: () => nowMs }));
  after(() => Object.assign(stopwatch, { monotonicMs }));

  /** This script uses all the global state that another script could try to modify. */
  const observer = `
    local first = math.random(1e9) redis.call("a") redis.call("b")
    return table.concat({
      first, math.random(1e9), math.max(1, 5), ("a"):upper(), cjson.encode({{1 / 3}}), KEYS[1], bit.band(3, 1),
      tostring(pcall(function() return left end)), tostring(string.left), loadstring("return KEYS[1]")(),
      tostring(string[1]), tostring(rawget(getfenv(pcall), "left")),
    }, " ")`;

  for (const change of [
    'local _, f = xpcall(function() error("math.max = math.min", 0) end, loadstring) f()',
    'select(2, pcall(loadstring, "string.upper = string.lower"))()',
    'coroutine.wrap(loadstring)("left = 1")()',
    'local _, f = xpcall(function() error("rawset(math, \'max\', math.min)", 0) end, loadstring) f()',
    'rawset(_G, "left", 1) rawset(string, "left", 1) rawset(bit, "band", bit.bor) KEYS[1] = "other"',
    'getmetatable("").__index.upper = string.lower',
    'table.insert(string, "left") table.insert(_G, "left")',
    'rawset(getfenv(0), "left", 1)',
    'rawset(getfenv(pcall), "left", 1)',
    'rawset(getmetatable("").__index, "upper", string.lower)',
    'setfenv(0, {KEYS = {"other"}})',
    'setfenv(pcall, {left = 1})',
    'KEYS[1] = "other"',
    'math.randomseed(7) math.random()',
    'cjson.encode_number_precision(2) cjson.encode_max_depth(1)',
    'error(setmetatable({}, {__tostring = error, __index = error}))',
  ])
    it(`is not affected by another script that runs: ${change} (D64)`, async () => {
      const alone = await runAround(observer, () => Promise.resolve());
      expect(alone).to.match(/^\d+ \d+ 5 A \[\[0.33333333333333]] key 1 false nil key nil nil$/);
      expect(await runAround(observer, () => run(change)), 'meanwhile').to.equal(alone);
      expect(await runAround(observer, () => Promise.resolve()), 'afterwards').to.equal(alone);
      expect(await runAround(inWorker + observer, () => Promise.resolve()), 'worker').to.equal(
        alone,
      );
    });

  itWithAllCases(
    "starts with the garbage collector running and the previous script's memory freed (D64)",
    () => {
      const hog = `collectgarbage("stop") collectgarbage("setpause", 1e6)
      local t, text = {}, ("x"):rep(2^10):rep(2^10) for at = 1, 40 do t[at] = text .. at end return #t`;
      const churn = `local text = ("y"):rep(2^10):rep(2^11) for at = 1, 50 do local _ = text .. at end return 1`;
      const runUntimed = createUntimedLua();
      expect(runUntimed(hog)).to.include({ value: 40 });
      expect(runUntimed(hog)).to.include({ value: 40 });
      expect(runUntimed(churn)).to.include({ value: 1 });
    },
  );

  it('has its own keys while the same script runs with others', async () => {
    const source = 'redis.call("a") return KEYS[1]';
    const results = await Promise.all(
      ['a', 'b'].map((key) =>
        runLua({ source, keys: [key], args: [], seed: 0 }, () => Promise.resolve(1)),
      ),
    );
    expect(results).to.deep.equal(['a', 'b'].map((value) => ({ kind: 'value', value })));
  });

  it('lets the event loop turn while many short scripts run', async () => {
    let [finished, finishedAtTurn] = [0, 0];
    // The time slice may end within the first script, and only a turn after it proves anything.
    const observeTurn = (): void => {
      if (finished === 0) setImmediate(observeTurn).unref();
      finishedAtTurn = finished;
    };
    setImmediate(observeTurn);
    for (; finished < 100; finished++) await run('redis.call("a")', () => nowMs++);
    expect(finishedAtTurn).to.be.within(1, 99);
  });

  it('lets the event loop turn between slow commands that finish in microtasks', async () => {
    let hasTurned = false;
    const slowCommand = async (): Promise<boolean> => {
      setImmediate(() => (hasTurned = true));
      await Promise.resolve();
      nowMs += 10;
      return hasTurned;
    };
    // No turn that an earlier script has requested may be pending.
    await run('return 1');
    await new Promise((resolve) => setImmediate(resolve));
    expect(await run('redis.call("a") return redis.call("b")', slowCommand)).to.equal(true);
  });

  for (const source of [
    'return pcall(redis.call, "a")',
    'return pcall(function() redis.call("a") end)',
    `${inWorker} return pcall(redis.call, "a")`,
  ])
    it(`cannot catch a failure of the node: ${source}`, async () => {
      const failure = new Error('the disk has failed');
      const outcome = await run(source, () => {
        throw failure;
      }).catch((error: unknown) => error);
      expect(outcome).to.equal(failure);
    });

  const endlessScripts = [
    {
      activity: 'computes in a worker thread',
      source: 'redis.call("a") return ("a"):rep(1e5):find(".-.-.-b")',
      otherSource: `${inWorker} return 7`,
      // A worker thread measures real time. The script's limit exceeds the timeout of the test, so
      // that it cannot end the script before the other one has run.
      start: (script: LuaScript, host: HostCallHandler, pause: Pause) =>
        runInWorker({ script, timeLeftMs: 60_000 }, host, pause),
    },
    {
      activity: 'calls commands',
      source: 'while true do redis.call("a") end',
      otherSource: 'return 7',
      start: runLua,
    },
  ];
  for (const { activity, source, otherSource, start } of endlessScripts)
    it(`D288: holds up no other script while it ${activity}, and stops when its job ends`, async () => {
      const ended = new Error('the job has ended');
      let other: Promise<LuaValue> | undefined;
      let [hasEnded, checksAfterEnd] = [false, 0];
      const host = (): Promise<LuaValue> => {
        other ??= run(otherSource).finally(() => (hasEnded = true));
        return Promise.resolve(nowMs++);
      };
      const pause = (): Promise<void> =>
        hasEnded && ++checksAfterEnd > 0 ? Promise.reject(ended) : Promise.resolve();
      const script = { source, keys: [], args: [], seed: 0 };
      expect(await start(script, host, pause).catch((error: unknown) => error)).to.equal(ended);
      expect([await other, checksAfterEnd]).to.deep.equal([7, 1]);
    });

  it("counts the time of its commands toward the job's budget, and not toward its own limit", async () => {
    const callSlowly = (count: number): Promise<LuaValue> =>
      run(`for _ = 1, ${count} do redis.call("a") end return 1`, () =>
        Promise.resolve().then(() => (nowMs += 1000)),
      ).catch(String);
    expect(await callSlowly(20)).to.equal(1);
    expect(await callSlowly(40)).to.include('may use 30000 milliseconds');
  });

  itWithAllCases('continues correctly after it is preempted at any instruction', () => {
    const source = `local function three(n) return n, n + 1, n + 2 end
      local sum, seen = redis.call("a"), setmetatable({}, {__index = function(_, n) return n % 2 end})
      for n = 1, 3000 do
        for _, each in ipairs({three(n)}) do sum = sum + each end
        for _ = 1, n % 7 do end
        sum = sum + select("#", three(n)) + select(2, pcall(three, 1)) + coroutine.wrap(three)(1) + seen[n]
      end
      return sum + redis.call("b")`;
    let pauses = 0;
    const interpreter = new LuaInterpreter({
      copiedBytesMax: 1e6,
      libraryBytesMax: 1e6,
      isShared: true,
    });
    const start = (code: string): readonly [LuaRun, ReturnType<LuaInterpreter['start']>] => {
      const luaRun = new LuaRun({ source: code, keys: [], args: [], seed: 0 }, () => 1);
      [luaRun.deadlineMs, luaRun.preemptionMs] = [Infinity, 0];
      return [luaRun, interpreter.start(luaRun)];
    };
    const [luaRun, first] = start(source);
    let result = first;
    for (; result === suspended; pauses++) {
      start('for _ = 1, 5 do local _ = ("x"):rep(1e4) .. math.random() end');
      result = interpreter.resume(luaRun, 'no reply');
    }
    expect(result).to.deep.equal({ kind: 'value', value: 2 + 3 * 1500 * 3001 + 8 * 3000 + 1500 });
    expect(pauses).to.be.above(50);
  });

  itWithAllCases(
    "D288: survives another script's abort, and can be cancelled, while all worker threads are taken",
    async () => {
      const releases: ((reply: LuaValue) => void)[] = [];
      const holders: Promise<LuaValue>[] = [];
      const takeThread = (): Promise<void> =>
        new Promise((taken) => {
          const hold = (): Promise<LuaValue> =>
            new Promise((release) => {
              releases.push(release);
              taken();
            });
          holders.push(run(`${inWorker} return redis.call("hold")`, hold));
        });
      const takeAll = (): Promise<unknown> =>
        Promise.all(Array.from({ length: workerThreadsMax }, takeThread));
      expect(
        await runAround('return redis.call("a") .. redis.call("b") .. redis.call("c")', takeAll),
      ).to.equal('123');
      const script = { source: inWorker, keys: [], args: [], seed: 0 };
      expect(
        await runLua(script, noCalls, () => Promise.reject(new Error('ended'))).catch(String),
      ).to.equal('Error: ended');
      for (const release of releases) release(1);
      expect(new Set(await Promise.all(holders))).to.deep.equal(new Set([1]));
    },
  );

  itWithAllCases('passes a large table to a worker thread and back in several steps', async () => {
    const table = new Map(
      Array.from({ length: 10_000 }, (_, n) => [n + 1, new Map([['n', `\xff${n}`]])]),
    );
    let pauses = 0;
    const script = { source: `${inWorker} return redis.call("a")`, keys: [], args: [], seed: 0 };
    const result = await runLua(
      script,
      () => table,
      () => Promise.resolve(void pauses++),
    );
    expect(isDeepStrictEqual(result, { kind: 'value', value: table })).to.equal(true);
    expect(pauses).to.be.at.least(8);
  });

  describe('that is replayed in the worker thread', () => {
    let crashCount = 0;

    /** Ruins the interpreter with a pattern that overflows its stack. */
    async function crash(): Promise<void> {
      // Each script is new, so that it starts on the main thread.
      const script = `return ("a"):rep(1e6):find(("a?"):rep(1e6)), ${++crashCount}`;
      const problem: unknown = await run(script).catch((error: unknown) => error);
      expect(problem).to.be.instanceOf(KvError).with.property('code', 'KV_INVALID');
    }

    it('executes no command twice after another script has crashed (D65)', async () => {
      const script = `local first = redis.call("a", math.random())
        return first .. redis.call("b") .. redis.call("c")`;
      expect(await runAround(script, crash)).to.equal('123');
    });

    for (const [cause, second] of [
      ['must wait in a callback', '("b"):gsub(".", redis.call)'],
      ['must wait in a coroutine', 'coroutine.wrap(function() return redis.call("b") end)()'],
      ['has sent too much to record', `redis.call("b")${' + 0 * redis.call("c", big)'.repeat(34)}`],
    ] as const)
      it(`executes no command twice if it ${cause} (D65)`, async () => {
        const script = `local big = ("x"):rep(3000):rep(1000)
          return redis.call("a", big) .. " " .. ${second} .. " " .. redis.call("d")`;
        const last = cause.includes('record') ? 37 : 3;
        expect(await runAround(script, () => Promise.resolve())).to.equal(`1 2 ${last}`);
      });

    it('fails with a retryable error if it makes other calls, and succeeds when retried (D65)', async () => {
      // The two threads use different amounts of memory.
      const script = `redis.call("a", collectgarbage("count")) ${inWorker} return 1`;
      const attempt = (): Promise<unknown> => run(script, () => 0).catch((error: unknown) => error);
      expect(await attempt()).to.include({ code: 'KV_OVERLOADED', outcome: 'notApplied' });
      expect(await attempt()).to.equal(1);
    });
  });
});
