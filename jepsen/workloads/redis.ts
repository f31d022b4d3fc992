/**
 * Implements the list and counter workloads with Redis commands, which the slot's leader executes.
 */
import type { ListOperations } from './append.js';
import type { CounterOperations } from './counter.js';
import { encodeUtf8, type Actor } from './workload.js';

/**
 * Executes a Redis command and returns the numbers in its reply as strings. Throws on an error
 * reply.
 */
async function sendRedisCommand(
  { kv }: Actor,
  key: string,
  ...words: readonly string[]
): Promise<string[]> {
  const reply = Buffer.from(await kv.command(encodeUtf8(key), words)).toString();
  if (reply.startsWith('-')) throw new Error(`${words.join(' ')}: ${reply}`);
  // In RESP, each value is on its own line, after a line with its length.
  const lines = reply.split('\r\n').slice(0, -1);
  return lines.filter((line) => !/^[*$]/.test(line)).map((line) => line.replace(/^:/, ''));
}

export const redisListOperations: ListOperations = {
  name: 'redis-list',
  append: async (actor, key, element) => {
    await sendRedisCommand(actor, key, 'RPUSH', key, String(element));
    return undefined;
  },
  read: async (actor, key) =>
    (await sendRedisCommand(actor, key, 'LRANGE', key, '0', '-1')).map(Number),
};

export const redisCounterOperations: CounterOperations = {
  name: 'redis-counter',
  add: async (actor, key, value) =>
    Number((await sendRedisCommand(actor, key, 'INCRBY', key, String(value)))[0]),
  read: async (actor, key) => {
    const [sum = ''] = await sendRedisCommand(actor, key, 'GETRANGE', key, '0', '-1');
    return sum === '' ? null : Number(sum);
  },
};
