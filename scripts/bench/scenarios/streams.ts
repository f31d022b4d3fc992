/** Compares XADD with LPUSH, and a stream of a million entries with a short one. */
import { printTable } from '../../../src/cli/output.js';
import { runRedisBenchmark, type RespServer } from '../load/redis-benchmark.js';
import { valueBytes } from '../load/key-space.js';
import { withRedisClient } from '../load/redis-keys.js';
import { median } from '../median.js';
import { withSystem } from '../stores/compared-store.js';
import { startQuorateRedis } from '../stores/redis-server.js';

export interface StreamOptions {
  /** Number of measurement rounds. The median is reported. */
  readonly turns: number;
  /** The factor for the length of the long stream and for the number of requests. */
  readonly scale: number;
}

/** The baseline stream has this many entries. */
const shortLength = 1000;
/** The long stream has this many entries, before scaling. */
const longLength = 1_000_000;
const callsPerCase = 20_000;
const entriesPerTransaction = 1000;
const value = 'x'.repeat(valueBytes);

/** Replaces a stream by one whose ids run from 1-0 to `length`-0. */
function fillStream({ port }: RespServer, key: string, length: number): Promise<void> {
  return withRedisClient(port, async (client) => {
    await client.del(key);
    for (let id = 1; id <= length;) {
      const transaction = client.multi();
      for (const end = Math.min(length, id + entriesPerTransaction - 1); id <= end; id++)
        transaction.xadd(key, `${id}-0`, 'field', value);
      for (const [error] of (await transaction.exec()) ?? []) if (error !== null) throw error;
    }
  });
}

/** Sends a command from 50 clients, and returns its rate. `__rand_int__` is below `keyRange`. */
async function measureRate(
  server: RespServer,
  text: string,
  calls: number,
  keyRange = 1,
): Promise<number> {
  const [command = '', ...args] = text.split(' ');
  const test = {
    name: command.toLowerCase(),
    args,
    calls,
    keyRange,
    depth: 1,
    prefersCluster: false,
  };
  const { operations, seconds } = await runRedisBenchmark(server, test);
  return operations / seconds;
}

/**
 * Returns the rates of XRANGE, XADD and XREADGROUP. A new group reads what XADD has just added. It is
 * not destroyed afterwards, because the next round's XADD would then delete its pending entries.
 */
async function measureStream(
  server: RespServer,
  key: string,
  length: number,
  calls: number,
  group: string,
): Promise<readonly number[]> {
  await withRedisClient(server.port, (client) => client.xgroup('CREATE', key, group, '$'));
  const rates = [
    await measureRate(server, `XRANGE ${key} __rand_int__ + COUNT 10`, calls, length),
    await measureRate(server, `XADD ${key} * field ${value}`, calls),
    await measureRate(server, `XREADGROUP GROUP ${group} one COUNT 1 STREAMS ${key} >`, calls),
  ];
  await withRedisClient(server.port, async (client) => {
    const [pending] = await client.xpending(key, group);
    if (pending !== calls) throw new Error(`${String(pending)} of ${calls} entries were delivered`);
  });
  return rates;
}

export function measureStreams({ turns, scale }: StreamOptions): Promise<void> {
  const [length, calls] = [Math.ceil(longLength * scale), Math.ceil(callsPerCase * scale)];
  const names = ['XRANGE of 10 entries', 'XADD', 'XREADGROUP of 1 entry'];
  const cases = ['LPUSH, XADD', ...names.map((name) => `${name}: short, long`)];
  return withSystem(
    (directory) => startQuorateRedis(directory, 1),
    async (server) => {
      await fillStream(server, 'long', length);
      const rounds: (readonly (readonly number[])[])[] = [];
      // The first round only warms the nodes up.
      for (let round = 0; round <= turns; round++) {
        await fillStream(server, 'short', shortLength);
        const lpush = await measureRate(server, `LPUSH list ${value}`, calls);
        const short = await measureStream(server, 'short', shortLength, calls, `group${round}`);
        const long = await measureStream(server, 'long', length, calls, `group${round}`);
        const pairs = short.map((rate, at) => [rate, long[at] ?? NaN]);
        if (round > 0) rounds.push([[lpush, short[1] ?? NaN], ...pairs]);
      }
      const rows = cases.map((name, at) => {
        const pairs = rounds.map((round) => round[at] ?? []);
        const rates = [0, 1].map((side) =>
          median(pairs.map((pair) => pair[side] ?? NaN)).toFixed(0),
        );
        const ratio = median(pairs.map(([first = NaN, second = NaN]) => second / first));
        return [name, rates.join(', '), ratio.toFixed(2)];
      });
      console.log(
        `Three nodes, 50 clients. The streams start with ${shortLength} and ${length} entries.`,
      );
      printTable(['case', 'operations/s', 'ratio'], rows);
    },
  );
}
