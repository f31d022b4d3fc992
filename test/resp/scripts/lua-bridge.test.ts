import { expect } from 'chai';
import fc from 'fast-check';
import {
  array,
  bulk,
  double,
  encodeReply,
  error,
  formatDouble,
  integer,
  nil,
  nilArray,
  ok,
  type Reply,
} from '../../../src/resp/protocol/reply.js';
import { scriptTimeoutMs } from '../../../src/resp/scripts/lua-interpreter.js';
import { loopedBytesMax, scratchBytes } from '../../../src/resp/scripts/lua-machine.js';
import { runInWorker } from '../../../src/resp/scripts/lua-workers.js';
import { runLua, ScriptRestartError, type HostCallHandler } from '../../../src/resp/scripts/lua.js';
import { MiB } from '../../../src/runtime/bytes.js';
import { cases, itWithAllCases } from '../../support/cases.js';
import { freezeScriptTime } from '../support/world-redis.js';

const show = (reply: Reply): string => encodeReply(reply, 3).toString('latin1');

/** Runs a script with replies at hand, with replies that suspend it, and in a worker thread. All must agree. */
async function runEverywhere(
  source: string,
  answer: (argv: readonly Buffer[]) => Reply,
  args: readonly Buffer[] = [],
): Promise<string> {
  const script = { source, keys: args, args, seed: 0 };
  const atOnce: HostCallHandler = (_, argv) => answer(argv);
  const results = [
    await runLua(script, atOnce),
    await runLua(script, (_, argv) => Promise.resolve(answer(argv))),
    await runInWorker({ script, timeLeftMs: 10 * scriptTimeoutMs }, atOnce, () =>
      Promise.resolve(),
    ),
  ];
  const [first = '', ...others] = results.map((result) =>
    result.kind === 'value' ? show(result.value) : JSON.stringify(result),
  );
  expect(
    others.map((other) => other === first),
    first.slice(0, 200),
  ).to.deep.equal([true, true]);
  return first;
}

const echo = (argv: readonly Buffer[]): Reply => array(argv.map((arg) => bulk(arg)));

const anyBulk = fc.uint8Array({ maxLength: 2 * loopedBytesMax, size: 'max' }).map(bulk);
const { anyReply } = fc.letrec<{ anyReply: Reply }>((tie) => {
  const items = fc.array(tie('anyReply'), { maxLength: 5 });
  const keys = fc.uniqueArray(fc.string(), { maxLength: 4 }).map((names) => names.map(bulk));
  const entries = fc
    .tuple(keys, items)
    .map(([names, values]) => names.map((name, n) => [name, values[n] ?? ok] as const));
  return {
    anyReply: fc.oneof(
      { maxDepth: 4 },
      fc.oneof(
        anyBulk,
        fc.maxSafeInteger().map(integer),
        fc.double({ noNaN: true }).map(double),
        fc.constantFrom<Reply>(ok, nil, nilArray, error('ERR no'), integer(2n ** 62n)),
        fc.boolean().map((value): Reply => ({ kind: 'boolean', value })),
      ),
      items.map(array),
      keys.map((names): Reply => ({ kind: 'set', items: names })),
      entries.map((each): Reply => ({ kind: 'map', entries: each })),
      entries.map((each): Reply => ({ kind: 'map', entries: each, isNested: true })),
      entries.map((each): Reply => ({ kind: 'pairs', entries: each })),
    ),
  };
});

/** Describes a Lua value with sorted keys, and with strings as hexadecimal digits. */
const describeInLua = `local function describe(value)
    if type(value) == "string" then return "s" .. value:gsub(".", function(c) return ("%02x"):format(c:byte()) end) end
    if type(value) == "number" then return "n" .. struct.pack(">d", value):gsub(".", function(c) return ("%02x"):format(c:byte()) end) end
    if type(value) ~= "table" then return tostring(value) end
    local parts = {}
    for key, each in pairs(value) do parts[#parts + 1] = describe(key) .. "=" .. describe(each) end
    table.sort(parts)
    return "{" .. table.concat(parts, ",") .. "}"
  end `;

/** A model of Redis' rules, which returns what `describeInLua` must return. */
function predict(reply: Reply, version: 2 | 3): string {
  const text = (value: string | Uint8Array): string => `s${Buffer.from(value).toString('hex')}`;
  const number = (value: number): string =>
    `n${Buffer.from(Float64Array.of(value).buffer).reverse().toString('hex')}`;
  const table = (fields: readonly (readonly [string, string])[]): string =>
    `{${fields
      .flatMap(([key, value]) => (value === 'nil' ? [] : [`${key}=${value}`]))
      .sort()
      .join()}}`;
  const wrap = (name: string, value: string): string => table([[text(name), value]]);
  const convert = (each: Reply): string => predict(each, version);
  const list = (items: readonly Reply[]): string =>
    table(items.map((item, n) => [number(n + 1), convert(item)]));
  if (reply.kind === 'bulk') return text(reply.value);
  if (reply.kind === 'integer') return number(Number(reply.value));
  if (reply.kind === 'boolean') return String(reply.value);
  if (reply.kind === 'status') return wrap('ok', text(reply.text));
  if (reply.kind === 'error') return wrap('err', text(reply.text));
  if (reply.kind === 'double')
    return version === 2 ? text(formatDouble(reply.value)) : wrap('double', number(reply.value));
  if (reply.kind === 'set' && version === 3)
    return wrap('set', table(reply.items.map((item) => [convert(item), 'true'])));
  if (reply.kind === 'array' || reply.kind === 'set') return list(reply.items);
  if (reply.kind !== 'map' && reply.kind !== 'pairs') return version === 2 ? 'false' : 'nil';
  if (reply.kind === 'map' && version === 3)
    return wrap('map', table(reply.entries.map(([key, value]) => [convert(key), convert(value)])));
  const isNested = version === 3 || (reply.kind === 'map' && reply.isNested === true);
  return list(isNested ? reply.entries.map(array) : reply.entries.flat());
}

describe('D952: the bridge between Lua and the node', () => {
  freezeScriptTime();

  for (const version of [2, 3] as const)
    it(`converts replies of every type and nesting in RESP${version}`, async () => {
      const call = `redis.setresp(${version}) local reply = redis.pcall("a")`;
      const agrees = fc.asyncProperty(anyReply, async (reply) => {
        expect(
          await runEverywhere(`${describeInLua} ${call} return describe(reply)`, () => reply),
        ).to.equal(show(bulk(predict(reply, version))));
        await runEverywhere(`${call} return reply`, () => reply);
      });
      await fc.assert(agrees, { numRuns: cases(150, 30) });
    });

  it("nests replies more deeply than Lua's stack has free slots", async () => {
    let reply = bulk('core');
    for (let n = 0; n < 150; n++) reply = { kind: 'map', entries: [[bulk('k'), reply]] };
    const source = 'redis.setresp(3) return redis.call("a")';
    expect(await runEverywhere(source, () => reply)).to.equal(show(reply));
  });

  it('passes binary strings on both sides of each threshold', async () => {
    const lengths = [1, loopedBytesMax, scratchBytes, MiB].flatMap((n) => [n - 1, n, n + 1]);
    for (const length of lengths) {
      const word = Buffer.alloc(length, Buffer.of(0xff, 0, 0x0d, 0x80, length % 251));
      const source = 'return redis.call(KEYS[1], "between", ARGV[1])';
      const result = await runEverywhere(source, echo, [word]);
      expect(
        result === show(echo([word, Buffer.from('between'), word])),
        `${length} bytes`,
      ).to.equal(true);
    }
  });

  it('formats numbers as arguments, and refuses other types', async () => {
    const words = ['0', '-7', '0.1', '1e+300', '9007199254740992', 'inf'];
    expect(await runEverywhere('return redis.call(0, -7, 0.1, 1e300, 2^53, 1 / 0)', echo)).to.equal(
      show(array(words.map(bulk))),
    );
    for (const wrong of ['nil', 'true', '{}', 'type', 'cjson.null'])
      expect(await runEverywhere(`return redis.pcall("a", ${wrong})`, echo)).to.equal(
        '-ERR Lua redis lib command arguments must be strings or integers\r\n',
      );
  });

  it('raises an error reply in redis.call, with its line', async () => {
    expect(await runEverywhere('\nredis.call("a") return 1', () => error('MINE no'))).to.equal(
      '{"kind":"error","text":"MINE no","line":2}',
    );
    expect(await runEverywhere('return {pcall(redis.setresp, "3")}', echo)).to.equal(
      show(array([nil, bulk('ERR RESP version must be 2 or 3.')])),
    );
  });

  for (const [source, expected] of [
    ['local t = {} for n = 3, 1, -1 do t[n] = n end t.x = 1 return t', '*3 :1 :2 :3'],
    [
      'return {-0.5, 2^53, -2^63, 0 / 0}',
      '*4 :0 :9007199254740992 :-9223372036854775808 :-9223372036854775808',
    ],
    ['return {1, err = 2, ok = true, double = "x", map = 1, set = 1}', '*1 :1'],
    ['return {{map = {7, [9] = 8}}, {set = {7}}, type, 1}', '*4 %2 :1 :7 :9 :8 ~1 :1 _ :1'],
    ['local t = {1} t[2] = t return t', '*2 :1 -ERR reached lua stack limit'],
    ['local t = redis.call(1, 2, 3) t[2] = nil return #t', ':1'],
    [
      'return {tonumber("007"), tonumber("999999999999999"), tonumber("1e2"), not tonumber(""), not tonumber("1:")}',
      '*5 :7 :999999999999999 :100 :1 :1',
    ],
  ] as const)
    it(`converts the result of: ${source}`, async () => {
      expect((await runEverywhere(source, echo)).replaceAll('\r\n', ' ')).to.equal(`${expected} `);
    });

  it("keeps the elements of a reply that Lua's collector passes while it is built", async () => {
    let round = 0;
    const build = (): Reply =>
      array(Array.from({ length: 1500 }, (_, n) => bulk(`${round % 20} ${n + 1} `.padEnd(100))));
    const source = `for round = 0, 19 do
        local reply = redis.call("a", round)
        collectgarbage()
        for n = 1, 1500 do
          local start = round .. " " .. n .. " "
          if reply[n] ~= start .. (" "):rep(100 - #start) then return {round, n} end
        end
      end
      return 1`;
    const answer = (argv: readonly Buffer[]): Reply => {
      round = Number(argv[1]);
      return build();
    };
    expect(await runEverywhere(source, answer)).to.equal(':1\r\n');
  });

  itWithAllCases('leaves the main thread for a large argument or reply', async () => {
    const run = (source: string, bytes: number): Promise<unknown> =>
      runLua({ source, keys: [], args: [], seed: 0 }, () => bulk(Buffer.alloc(bytes))).then(
        ({ kind }) => kind,
        (cause: unknown) => (cause instanceof ScriptRestartError ? 'restart' : cause),
      );
    const send = (bytes: number): string =>
      `redis.call("a") redis.call(("x"):rep(1024):rep(${bytes / 1024}))`;
    const outcomes = [await run(send(4 * MiB - 1024), 0), await run(send(4 * MiB), 0)];
    for (const source of ['redis.call("large")', 'pcall(redis.call, "large")'])
      outcomes.push(await run(source, 8 * MiB - 1024), await run(source, 8 * MiB));
    expect(outcomes.join()).to.equal('value,restart,value,restart,value,restart');
  });
});
