/**
 * Implements the list and counter workloads with Redis commands, which the slot's leader executes.
 */
import type { ListCalls } from './append.js';
import type { CounterCalls } from './counter.js';
import { bytes, type Actor } from './workload.js';

/**
 * Executes a Redis command and returns the numbers in its reply as strings. Throws on an error
 * reply.
 */
async function ask({ kv }: Actor, key: string, ...words: readonly string[]): Promise<string[]> {
  const reply = Buffer.from(await kv.command(bytes(key), words)).toString();
  if (reply.startsWith('-')) throw new Error(`${words.join(' ')}: ${reply}`);
  // In RESP, each value is on its own line, after a line with its length.
  const lines = reply.split('\r\n').slice(0, -1);
  return lines.filter((line) => !/^[*$]/.test(line)).map((line) => line.replace(/^:/, ''));
}

export const redisLists: ListCalls = {
  name: 'redis-list',
  append: async (actor, key, element) => {
    await ask(actor, key, 'RPUSH', key, String(element));
    return undefined;
  },
  read: async (actor, key) => (await ask(actor, key, 'LRANGE', key, '0', '-1')).map(Number),
};

export const redisCounters: CounterCalls = {
  name: 'redis-counter',
  add: async (actor, key, value) =>
    Number((await ask(actor, key, 'INCRBY', key, String(value)))[0]),
  read: async (actor, key) => {
    const [sum = ''] = await ask(actor, key, 'GETRANGE', key, '0', '-1');
    return sum === '' ? null : Number(sum);
  },
};
