/**
 * `--only import` moves a Redis with `--keys` keys of all types to three nodes while BullMQ writes to it,
 * and exports them again. Redis' digest of its data must be the same after it has loaded the export.
 */
import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { text } from 'node:stream/consumers';
import { promisify } from 'node:util';
import { Redis } from 'ioredis';
import { prepareProgram } from '../../application-programs.js';
import { projectRoot } from '../../project-root.js';
import { takePeakRssMiB } from '../process-figures.js';
import { requirePrograms } from '../required-programs.js';
import { startQuorateRedis, startRedis } from '../stores/redis-server.js';

const cli = join(projectRoot, 'dist/src/cli/quorate.js');
const jobsPerSecond = 100;
const stepMsMax = 3_600_000;

/**
 * Of 100 keys, 80 are strings, 10 hashes, 3 each lists, sets and sorted sets, and 1 a stream. Every seventh
 * expires. One more collection of each type gets an element for every 20 keys.
 */
const fillScript = `
for i = 1, tonumber(ARGV[1]) do
  local key, kind, value = 'key:' .. i, i % 100, redis.sha1hex(i)
  local function add(name, kind, member)
    if kind < 10 then redis.call('hset', name, member, value)
    elseif kind < 13 then redis.call('rpush', name, member)
    elseif kind < 16 then redis.call('sadd', name, member)
    elseif kind < 19 then redis.call('zadd', name, i / 7, member)
    else redis.call('xadd', name, '*', 'member', member) end
  end
  if kind >= 20 then redis.call('set', key, value .. redis.sha1hex(value))
  else for n = 1, 5 do add(key, kind, 'member:' .. n) end end
  if i % 7 == 0 then redis.call('expire', key, 86400) end
  if i % 20 == 0 then for _, large in ipairs({0, 10, 13, 16, 19}) do add('large:' .. large, large, key) end end
end`;

/** Runs a step, and prints its duration with the detail that it returns. */
async function timeStep(name: string, run: () => Promise<string>): Promise<void> {
  const startMs = performance.now();
  const detail = await run();
  console.log(`${name}: ${((performance.now() - startMs) / 1000).toFixed(1)} s (${detail})`);
}

async function importUnderLoad(url: string, clusterPort: number): Promise<void> {
  const { command, args, env } = prepareProgram(
    'queues/bullmq-steady.cjs',
    `${url}/1`,
    String(jobsPerSecond),
  );
  const queue = spawn(command, args, { env, stdio: ['pipe', 'pipe', 'inherit'] });
  const words = ['redis', 'import', url, '--follow', '--to', `127.0.0.1:${clusterPort}`];
  const child = spawn(process.execPath, [cli, ...words], { timeout: stepMsMax });
  const [closed, report, jobCount] = [once(child, 'close'), text(child.stdout), text(queue.stdout)];
  const lines = createInterface(child.stderr)[Symbol.asyncIterator]();
  const waitForLine = async (pattern: RegExp): Promise<string> => {
    let line = '';
    for (let next = await lines.next(); next.done !== true; next = await lines.next())
      if (pattern.test((line = next.value))) return line;
    throw new Error(`the import has ended: ${line}`);
  };
  try {
    await timeStep('copy the snapshot', () => waitForLine(/^snapshot: /));
    await timeStep('catch up', () => waitForLine(/^lag 0\./));
    console.log(`peak memory of the import: ${takePeakRssMiB(child.pid ?? 0).toFixed(0)} MiB`);
    await timeStep('from stopping the writers to the exit', async () => {
      queue.stdin.end();
      const jobs = (await jobCount).trim();
      child.stdin.write('\n');
      if ((await closed)[0] !== 0) throw new Error(`${await report}${await waitForLine(/^error/)}`);
      return `${jobs} jobs ran meanwhile`;
    });
  } finally {
    for (const each of [queue, child]) each.kill();
  }
}

export async function measureImport({ keys }: { readonly keys: number }): Promise<void> {
  requirePrograms({ 'redis-server': 'redis-server', 'redis-cli': 'redis-tools' });
  const directory = mkdtempSync(join(tmpdir(), 'quorate-bench-'));
  const source = await startRedis(directory, [
    '--appendonly',
    'no',
    '--enable-debug-command',
    'yes',
  ]);
  const url = `redis://127.0.0.1:${source.port}`;
  const [redis, started] = [new Redis(url), [source]];
  try {
    await redis.eval(fillScript, 0, keys);
    const target = await startQuorateRedis(directory, 4);
    started.push(target);
    await importUnderLoad(url, target.clusterPort ?? 0);
    const words = ['redis', 'export', 'dump.rdb', '-e', target.cluster.endpoints.join()];
    await timeStep('export', async () => {
      const options = { cwd: directory, timeout: stepMsMax };
      return (await promisify(execFile)(process.execPath, [cli, ...words], options)).stdout.trim();
    });
    // This key of BullMQ expires after 30 s, which could be between the two digests.
    const readDigest = async (): Promise<unknown> => {
      await redis.pipeline().select(1).del('bull:steady:stalled-check').exec();
      return redis.call('DEBUG', 'DIGEST');
    };
    const digest = await readDigest();
    await redis.call('DEBUG', 'RELOAD', 'NOSAVE');
    if ((await readDigest()) !== digest) throw new Error('the export differs from the source');
    console.log('the export is equal to the source');
  } finally {
    redis.disconnect();
    for (const server of started) await server.stop();
    rmSync(directory, { recursive: true, force: true });
  }
}
