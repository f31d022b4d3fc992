/** `--only watchers` measures what the event history and open watchers cost the writers. */
import { rpc } from '../../../src/wire/rpc.js';
import { alternate, RatioTable, scaleCount, type RoundOptions } from '../compare/rounds.js';
import { limitDuration } from '../load/key-space.js';
import { readRssMiB, waitUntilIdle } from '../process-figures.js';
import { withSystem, type ComparedStore } from '../stores/compared-store.js';
import { runPuts, startQuorate } from '../stores/quorate-cluster.js';
import { warmUpSeconds } from '../warm-up.js';
import { withConnections } from './grpc-connection.js';
import { openWatchers } from './watchers.js';

/** This is a node's limit, and includes the stalled watcher. */
const watcherCount = 10_000;
const keyCount = 100_000;
const backgroundWorkTimeoutMs = 5000;
/**
 * Each connection keeps this many puts in flight. With more than 8, a node that cannot keep up
 * refuses some of them as overload, so the benchmark would fail on a slow machine.
 */
const putsPerConnection = 4;

/** Returns the rate of puts at the leader, from 64 connections. */
async function measurePuts(store: ComparedStore, seconds: number): Promise<number> {
  await waitUntilIdle(store.pids, backgroundWorkTimeoutMs);
  const nextKey = limitDuration(() => Math.floor(Math.random() * keyCount), seconds);
  const stats = await runPuts(store.addresses.slice(0, 1), putsPerConnection, nextKey);
  return stats.operations / stats.seconds;
}

/** Runs `work` while one watcher of all keys never reads, and the others watch unused keys and prefixes. */
function withWatchers<Result>(
  address: string,
  count: number,
  work: () => Promise<Result>,
): Promise<Result> {
  return withConnections(address, async (connect) => {
    const failures: Error[] = [];
    await openWatchers({
      count: count - 1,
      connect,
      watch: (connection, n, handlers) =>
        connection.open(
          rpc.watch,
          { key: Buffer.from(`idle/${n}/`), prefix: n % 2 === 0 },
          handlers,
        ),
      onEvent: () => failures.push(new Error('an idle watcher got an event')),
      onFailure: (error) => failures.push(error),
    });
    await new Promise((resolve, reject) => {
      const everything = { key: Buffer.of(), prefix: true };
      const stream = connect().open(rpc.watch, everything, {
        onReply: () => resolve(stream.pause()),
        onEnd: reject,
      });
    });
    const result = await work();
    if (failures.length > 0) throw new Error(`${failures.length} failures: ${failures[0]}`);
    return result;
  });
}

/** Uses the node that has grown most, which is the one with the watchers. */
async function describeMemory(store: ComparedStore, count: number): Promise<string> {
  await waitUntilIdle(store.pids, backgroundWorkTimeoutMs);
  const before = store.pids.map(readRssMiB);
  const readMemory = (): Promise<number[]> => Promise.resolve(store.pids.map(readRssMiB));
  const [node] = (await withWatchers(store.addresses[0] ?? '', count, readMemory))
    .map((to, n) => ({ from: before[n] ?? NaN, to }))
    .toSorted((a, b) => b.to - b.from - (a.to - a.from));
  const { from = NaN, to = NaN } = node ?? {};
  return (
    `Memory of a node: ${from.toFixed(0)} MiB idle, ${to.toFixed(0)} MiB with ${count} watchers ` +
    `(${(((to - from) * 1024) / count).toFixed(1)} KiB each).`
  );
}

export function measureWatchCost(options: RoundOptions): Promise<void> {
  const { seconds, turns, scale } = options;
  const count = scaleCount(watcherCount, options);
  const table = new RatioTable(options);
  return withSystem(startQuorate, async (store) => {
    console.log(await describeMemory(store, count));
    const measureAlone = (): Promise<number> => measurePuts(store, seconds);
    await withSystem(
      (directory) => startQuorate(directory, { flags: { 'watch-history-mib': '0' } }),
      async (withoutHistory) => {
        for (const each of [store, withoutHistory]) await measurePuts(each, warmUpSeconds * scale);
        const base = (): Promise<number> => measurePuts(withoutHistory, seconds);
        table.add(
          { name: 'puts, no watcher', comparedWith: 'history off', unit: '/s', target: 0.97 },
          await alternate(turns, { measured: measureAlone, base }),
        );
      },
    );
    for (const [n, role] of ['the leader', 'a follower'].entries()) {
      const name = `puts, ${count - 1} idle watchers and a stalled one at ${role}`;
      const measured = (): Promise<number> =>
        withWatchers(store.addresses[n] ?? '', count, measureAlone);
      table.add(
        { name, comparedWith: 'no watcher', unit: '/s', target: 0.9 },
        await alternate(turns, { measured, base: measureAlone }),
      );
    }
    table.print();
    const memory = store.pids.map((pid) => readRssMiB(pid).toFixed(0));
    console.log(`Memory of the nodes after all rounds: ${memory.join(', ')} MiB.`);
  });
}
