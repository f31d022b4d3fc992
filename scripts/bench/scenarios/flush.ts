/**
 * `--only flush` shows the CPU time that all nodes spend on a flush of one key, because test suites
 * flush before every test. Each figure includes the SET of that key, and the row of PING shows that
 * cost alone.
 */
import { printTable } from '../../../src/cli/output.js';
import { RespConnection } from '../load/resp-connection.js';
import { median } from '../median.js';
import { sumCpuSeconds } from '../process-figures.js';
import { withSystem } from '../stores/compared-store.js';
import { startProbedCluster } from '../stores/quorate-cluster.js';

const shardCount = 4;
const flushesPerTurn = 20;
const cases = [
  { command: 'FLUSHALL', database: 0 },
  { command: 'FLUSHDB', database: 0 },
  { command: 'FLUSHDB', database: 1 },
  { command: 'PING', database: 1 },
] as const;

export function measureFlushes({ turns }: { readonly turns: number }): Promise<void> {
  const options = { shards: shardCount, redis: true, flags: { 'redis-flush': 'true' } };
  return withSystem(
    async (directory) => {
      const { cluster, system } = await startProbedCluster(directory, options);
      return { ...system, address: cluster.node(1).redisPlainAddress };
    },
    async ({ address, pids }) => {
      const connection = new RespConnection(address);
      try {
        const rows: string[][] = [];
        for (const { command, database } of cases) {
          await connection.run([['SELECT', String(database)]]);
          const costs: number[] = [];
          for (let turn = 0; turn <= turns; turn++)
            costs.push(await measureCpuMs(connection, pids, command));
          // The first turn is the warm-up.
          rows.push([command, String(database), median(costs.slice(1)).toFixed(1)]);
        }
        printTable(['command', 'database', `CPU ms of 3 nodes with ${shardCount} shards`], rows);
      } finally {
        connection.close();
      }
    },
  );
}

async function measureCpuMs(
  connection: RespConnection,
  pids: readonly number[],
  command: string,
): Promise<number> {
  const startSeconds = sumCpuSeconds(pids);
  for (let n = 0; n < flushesPerTurn; n++) {
    await connection.run([['SET', `key${n}`, 'value']]);
    await connection.run([[command]]);
  }
  return (1000 * (sumCpuSeconds(pids) - startSeconds)) / flushesPerTurn;
}
