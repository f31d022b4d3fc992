/**
 * Programs that append 1, 2, 3, ... to a list, through the Sentinel client of each library. After an
 * error, a program continues with the next number and the same client.
 */
import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { Redis } from 'ioredis';
import { createSentinel } from 'redis';
import { projectRoot } from '../../../../scripts/project-root.js';
import { BackgroundLoad } from '../../support/background-load.js';

export const database = 1;
const host = '127.0.0.1';
const python = '/usr/bin/python3';
const writesPerSecond = 50;

export interface Writer {
  readonly key: string;
  readonly acknowledged: readonly string[];
  readonly errors: readonly string[];
  stop(): Promise<void>;
}

export function areLibrariesInstalled(): boolean {
  return (
    spawnSync(python, ['-c', 'import redis']).status === 0 &&
    spawnSync('ruby', ['-rredis', '-e', '']).status === 0
  );
}

/** Starts all four writers on the first port. The Node libraries must discover the other ports. */
export async function startWriters(
  prefix: string,
  ports: readonly number[],
): Promise<readonly Writer[]> {
  const sentinels = ports.slice(0, 1).map((port) => ({ host, port }));
  const nodeRedis = createSentinel({
    name: 'mymaster',
    sentinelRootNodes: sentinels,
    nodeClientOptions: { database },
  });
  // Both libraries report each failed connection attempt as an event.
  await nodeRedis.on('error', () => undefined).connect();
  const ioredis = new Redis({ name: 'mymaster', sentinels, db: database });
  ioredis.on('error', () => undefined);
  return [
    startLoop(
      `${prefix}:ioredis`,
      (key, value) => ioredis.rpush(key, value),
      () => {
        ioredis.disconnect();
        return Promise.resolve();
      },
    ),
    startLoop(
      `${prefix}:node-redis`,
      (key, value) => nodeRedis.rPush(key, value),
      () => nodeRedis.destroy(),
    ),
    startProgram(`${prefix}:redis-py`, python, 'writer.py', ports),
    startProgram(`${prefix}:redis-rb`, 'ruby', 'writer.rb', ports),
  ];
}

function startLoop(
  key: string,
  append: (key: string, value: string) => Promise<unknown>,
  close: () => Promise<void>,
): Writer {
  const acknowledged: string[] = [];
  const errors: string[] = [];
  const load = new BackgroundLoad({ perSecond: writesPerSecond }, ({ turn }) =>
    append(key, String(turn + 1)).then(
      () => acknowledged.push(String(turn + 1)),
      (error: unknown) => errors.push(String(error)),
    ),
  );
  const stop = (): Promise<void> => {
    // A library may hold a command until it is closed, so the stop does not wait for one.
    load.abort();
    return close();
  };
  return { key, acknowledged, errors, stop };
}

function startProgram(
  key: string,
  program: string,
  file: string,
  ports: readonly number[],
): Writer {
  const acknowledged: string[] = [];
  const errors: string[] = [];
  const path = join(projectRoot, 'test/processes/redis/sentinel', file);
  const child = spawn(program, [path, key, ...[database, ...ports].map(String)]);
  createInterface(child.stdout).on('line', (line) => acknowledged.push(line));
  createInterface(child.stderr).on('line', (line) => errors.push(line));
  const closed = once(child, 'close');
  const stop = async (): Promise<void> => {
    child.kill();
    await closed;
  };
  return { key, acknowledged, errors, stop };
}
