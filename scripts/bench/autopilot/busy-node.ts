/**
 * Measures what the autopilot's rule for load gains. One of three nodes is limited to a fraction of a
 * core, so that it is the bottleneck even on a small machine, and it leads all the hot slots.
 */
import { mkdtempSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { Worker } from 'node:worker_threads';
import { formatCount, printTable } from '../../../src/cli/output.js';
import { QuorateClient } from '../../../src/client/index.js';
import { autopilotModes } from '../../../src/config/autopilot.js';
import { slotCount, slotOf } from '../../../src/slots/slot.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { median } from '../median.js';

const [hotTags, keysPerTag, concurrency, clientCount] = [12, 100, 64, 32];
const warmUpMs = 20_000;
const moveMsMax = 120_000;

/** Lets a process run for 2 of every 10 ms, as a CPU quota does, but without needing root. */
const limiterSource = `
  const { workerData: pid } = require('node:worker_threads');
  const cell = new Int32Array(new SharedArrayBuffer(4));
  for (;;) {
    process.kill(pid, 'SIGSTOP');
    Atomics.wait(cell, 0, 0, 8);
    process.kill(pid, 'SIGCONT');
    Atomics.wait(cell, 0, 0, 2);
  }`;

interface Rounds {
  readonly seconds: number;
  readonly turns: number;
}

export async function measureBusyNode(rounds: Rounds): Promise<void> {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-bench-'));
  const cluster = await LocalCluster.start({
    nodes: 3,
    shards: 3,
    directory,
    isTemporary: true,
    basePort: 0,
  });
  const clients = Array.from(
    { length: clientCount },
    () => new QuorateClient({ endpoints: cluster.endpoints }),
  );
  const tags = Array.from({ length: 20 * hotTags }, (_, at) => `{tenant-${at}}`)
    .filter((tag) => slotOf(Buffer.from(tag)) < Math.floor(slotCount / 3))
    .slice(0, hotTags);
  const keys = tags.flatMap((tag) =>
    Array.from({ length: keysPerTag }, (_, at) => Buffer.from(`${tag}${at}`)),
  );
  const value = Buffer.alloc(256);
  let [completed, isRunning] = [0, true];
  const work = async (client: QuorateClient): Promise<void> => {
    while (isRunning) {
      const key = keys[Math.floor(Math.random() * keys.length)] ?? value;
      await (Math.random() < 0.1 ? client.put({ key, value }) : client.get({ key }));
      completed++;
    }
  };
  let limiter: Worker | undefined;
  try {
    const load = Promise.all(
      clients.flatMap((client) =>
        Array.from({ length: concurrency / clientCount }, () => work(client)),
      ),
    );
    // The code is compiled before the limit starts, so that the second figure owes nothing to that.
    await Promise.race([load, sleep(warmUpMs)]);
    const leader = (await cluster.admin.topology()).shards[0]?.nodes[0] ?? 1;
    limiter = new Worker(limiterSource, { eval: true, workerData: cluster.pid(leader) });
    await Promise.race([load, compareModes(cluster, rounds, () => completed)]);
    isRunning = false;
    await load;
  } finally {
    isRunning = false;
    await limiter?.terminate();
    for (const client of clients) client.close();
    await cluster.stop();
  }
}

async function compareModes(
  cluster: LocalCluster,
  { seconds, turns }: Rounds,
  count: () => number,
): Promise<void> {
  const { admin } = cluster;
  const measureRate = async (): Promise<number> => {
    const rates: number[] = [];
    while (rates.length < turns) {
      const [before, startedMs] = [count(), performance.now()];
      await sleep(1000 * seconds);
      rates.push((1000 * (count() - before)) / (performance.now() - startedMs));
    }
    return median(rates);
  };
  const off = await measureRate();
  await admin.changeCluster({ kind: 'setSetting', name: 'spreadAfterMs', value: 5000 });
  await admin.changeCluster({
    kind: 'setSetting',
    name: 'autopilot',
    value: autopilotModes.indexOf('on'),
  });
  await cluster.waitFor('the autopilot moves slots', moveMsMax, async () => {
    await sleep(1000);
    return (await admin.topology()).migrations.some(({ state }) => state === 'done');
  });
  await admin.changeCluster({
    kind: 'setSetting',
    name: 'autopilot',
    value: autopilotModes.indexOf('off'),
  });
  const on = await measureRate();
  for (const { what, reason } of (await admin.topology()).operations)
    console.log(`${what}, because ${reason}`);
  printTable(
    ['operations/s before', 'after one move', 'ratio'],
    [[formatCount(Math.round(off)), formatCount(Math.round(on)), (on / off).toFixed(2)]],
  );
}
