/** Writes string keys through a plain Redis port. */
import { Redis } from 'ioredis';
import { deriveValue } from './key-space.js';
import { formatKeyNumber } from './redis-benchmark.js';

const pipelinesInFlight = 4;
const commandsPerPipeline = 256;
const keysPerMset = 250;

/** Runs `use` with a connection that fails instead of reconnecting, and closes it afterwards. */
export async function withRedisClient<Result>(
  port: number,
  use: (client: Redis) => Promise<Result>,
): Promise<Result> {
  const options = { lazyConnect: true, enableReadyCheck: false, retryStrategy: () => null };
  const client = new Redis(port, '127.0.0.1', { ...options, protocol: 2 });
  try {
    await client.connect();
    return await use(client);
  } finally {
    client.disconnect();
  }
}

/** Sends a SET for each number below `count`. Rejects if one fails. */
export async function setKeys(
  port: number,
  count: number,
  buildPair: (n: number) => readonly [key: string | Buffer, value: Buffer],
  ttlSeconds?: number,
): Promise<void> {
  let next = 0;
  const sendPipelines = async (client: Redis): Promise<void> => {
    while (next < count) {
      const pipeline = client.pipeline();
      for (const end = Math.min(count, next + commandsPerPipeline); next < end; next++)
        if (ttlSeconds === undefined) pipeline.set(...buildPair(next));
        else pipeline.set(...buildPair(next), 'EX', ttlSeconds);
      for (const [error] of (await pipeline.exec()) ?? []) if (error !== null) throw error;
    }
  };
  await Promise.all(
    Array.from({ length: pipelinesInFlight }, () => withRedisClient(port, sendPipelines)),
  );
}

/** Returns the key that redis-benchmark uses for a number. It is as long as those of key-space.ts. */
export const buildRedisKey = (n: number): Buffer => Buffer.from(`key:${formatKeyNumber(n)}`);

export function writeRedisKey(n: number, target: Uint8Array, offset: number): void {
  target.set(buildRedisKey(n), offset);
}

/** Writes redis-benchmark's keys below `count` with MSET, which is faster than `setKeys`. */
export async function loadRedisKeys(
  port: number,
  count: number,
  isWanted: (n: number) => boolean = () => true,
): Promise<void> {
  let next = 0;
  const sendCommands = async (client: Redis): Promise<void> => {
    while (next < count) {
      const words: Buffer[] = [];
      for (; next < count && words.length < 2 * keysPerMset; next++)
        if (isWanted(next)) words.push(buildRedisKey(next), deriveValue(next));
      if (words.length > 0) await client.mset(...words);
    }
  };
  await Promise.all(
    Array.from({ length: pipelinesInFlight }, () => withRedisClient(port, sendCommands)),
  );
}
