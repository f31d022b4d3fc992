/** Runs a program of `programs/libraries/` on Quorate and on Redis, which must give the same output. */
import { expect } from 'chai';
import { Redis } from 'ioredis';
import { prepareProgram, type Invocation } from '../../../scripts/application-programs.js';
import { freePorts, host } from '../../../src/testing/ports.js';
import { RealRedis } from '../../resp/support/real-redis.js';
import { chooseSize } from '../../support/cases.js';
import { RunningProgram } from './running-program.js';

export const programTimeoutMs = 120_000;

/**
 * BullMQ adds this many jobs at once, and then drains them. Both sizes exceed a packed list.
 * `backlogs.test.ts` drains more jobs than fit into one log entry.
 */
const bulkJobCount = chooseSize({ small: 150, full: 1500 });

/**
 * The programs that reconnect by themselves, and let the test kill a node halfway. Each relies on state
 * that a single server has: subscriber counts, loaded scripts, or the list of clients.
 */
export const failoverPrograms: Readonly<Record<string, string>> = {
  "Socket.IO's Redis adapter": 'socket-io.cjs classic',
  "Socket.IO's sharded adapter": 'socket-io.cjs sharded',
  "Socket.IO's streams adapter": 'socket-io.cjs streams',
  RedisSMQ: 'redis-smq.cjs',
  GroupMQ: 'groupmq.cjs',
  "BullMQ's getWorkers()": 'bullmq-workers.cjs',
};

/** Returns how to run a program, which is given as its file and its arguments. */
export function prepareLibraryProgram(command: string, url: string): Invocation {
  const [file, ...args] = command.split(' ');
  const program = prepareProgram(`libraries/${file}`, url, ...args);
  return { ...program, env: { ...program.env, BULK_JOBS: String(bulkJobCount) } };
}

export async function flushDatabase(url: string): Promise<void> {
  const client = new Redis(url);
  await client.flushdb().finally(() => {
    client.disconnect();
  });
}

export async function runInEmptyDatabase(command: string, url: string): Promise<readonly string[]> {
  await flushDatabase(url);
  return new RunningProgram(prepareLibraryProgram(command, url)).finish(programTimeoutMs);
}

/** The programs' output on Redis, by database and command. */
const outputsOnRedis = new Map<string, Promise<readonly string[]>>();

/** Returns the output of a program on Redis. It is always the same, so each program runs only once. */
export function runOnRedis(command: string, database: number): Promise<readonly string[]> {
  const key = `${database} ${command}`;
  const output = outputsOnRedis.get(key) ?? runOnNewRedis(command, database);
  outputsOnRedis.set(key, output);
  return output;
}

async function runOnNewRedis(command: string, database: number): Promise<readonly string[]> {
  const [port] = await freePorts(1);
  const redis = await RealRedis.start(['--port', String(port), '--bind', host]);
  try {
    const lines = await runInEmptyDatabase(command, `redis://${host}:${port}/${database}`);
    expect(lines.at(-1)).to.equal('end');
    return lines;
  } finally {
    redis.close();
  }
}
