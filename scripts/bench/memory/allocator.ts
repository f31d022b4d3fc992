/**
 * `--only allocator` times a SET of 2 MB with both settings of glibc's allocator. Each setting has a
 * cluster of three nodes, and one client writes to their leaders in alternating turns.
 */
import { randomBytes } from 'node:crypto';
import { Redis } from 'ioredis';
import { printTable } from '../../../src/cli/output.js';
import { allocatorSettings } from '../../../src/config/runtime.js';
import type { RespServer } from '../load/redis-benchmark.js';
import { median } from '../median.js';
import { sumCpuSeconds, waitUntilIdle } from '../process-figures.js';
import { withSystem } from '../stores/compared-store.js';
import { startQuorateRedis } from '../stores/redis-server.js';

const valueBytes = 2e6;
/** After a turn, its flushes and compactions get this long to end. */
const idleTimeoutMs = 2000;

interface AllocatorOptions {
  readonly seconds: number;
  readonly turns: number;
}

/** The mean cost of one SET in a turn. */
interface SetCost {
  readonly elapsedMs: number;
  readonly cpuMs: number;
}

export function compareAllocatorSettings(options: AllocatorOptions): Promise<void> {
  return withSetting('compact', (compact) =>
    withSetting('fast', (fast) => compareServers({ compact, fast }, options)),
  );
}

function withSetting(
  name: keyof typeof allocatorSettings,
  use: (server: RespServer) => Promise<void>,
): Promise<void> {
  const options = { flags: { 'memory-mib': '4096' }, environment: allocatorSettings[name] };
  return withSystem((directory) => startQuorateRedis(directory, 1, options), use);
}

async function compareServers(
  servers: Readonly<Record<string, RespServer>>,
  { seconds, turns }: AllocatorOptions,
): Promise<void> {
  const rows = Object.entries(servers).map(([name, server]) => ({
    name,
    server,
    costs: [] as SetCost[],
  }));
  // Turn 0 is the warm-up.
  for (let turn = 0; turn <= turns; turn++)
    for (const { server, costs } of rows) {
      const cost = await measureTurn(server, seconds);
      if (turn > 0) costs.push(cost);
      await waitUntilIdle(server.pids, idleTimeoutMs);
    }
  printTable(
    ['setting', 'ms per SET of 2 MB', 'CPU ms of all nodes', 'ms in each turn'],
    rows.map(({ name, costs }) => [
      name,
      median(costs.map(({ elapsedMs }) => elapsedMs)).toFixed(1),
      median(costs.map(({ cpuMs }) => cpuMs)).toFixed(1),
      costs.map(({ elapsedMs }) => elapsedMs.toFixed(1)).join(', '),
    ]),
  );
}

async function measureTurn({ port, pids }: RespServer, seconds: number): Promise<SetCost> {
  const value = randomBytes(valueBytes);
  const client = new Redis({ port, host: '127.0.0.1', retryStrategy: () => null });
  try {
    await client.ping();
    const [startCpuSeconds, startMs] = [sumCpuSeconds(pids), performance.now()];
    let count = 0;
    for (; performance.now() - startMs < 1000 * seconds; count++) await client.set('value', value);
    return {
      elapsedMs: (performance.now() - startMs) / count,
      cpuMs: (1000 * (sumCpuSeconds(pids) - startCpuSeconds)) / count,
    };
  } finally {
    client.disconnect();
  }
}
