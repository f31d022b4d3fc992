/** Streams with every kind of state, for the tests that copy them. */
import type { RedisValue } from '../../support/redis-client.js';

const entries = (key: string, count: number): readonly string[] =>
  Array.from({ length: count }, (_, n) => `XADD ${key} ${n + 1}-0 n ${n} \xff \x00`);
const reads = (group: string, consumer: string, count: number): readonly string[] =>
  Array.from(
    { length: count },
    () => `XREADGROUP GROUP ${group} ${consumer} COUNT 1000 STREAMS large >`,
  );

export const sampleStreamKeys = ['large', 'small', 'empty', 'drained'] as const;

/** The large deletions come last, so that Quorate has not yet removed their records. */
export const sampleStreamCommands: readonly string[] = [
  ...entries('large', 4500),
  ...['workers', 'destroyed'].map((name) => `XGROUP CREATE large ${name} 0`),
  'XGROUP CREATE large late $ ENTRIESREAD 4500',
  ...reads('workers', 'gone', 2),
  ...reads('workers', 'alice', 2),
  ...reads('destroyed', 'bob', 1),
  'XGROUP CREATECONSUMER large workers idle',
  'XCLAIM large workers bob 0 3000-0 TIME 1000000000000 RETRYCOUNT 7',
  // Both entries stay pending.
  'XDEL large 3001-0 3002-0',
  'XTRIM large MINID 2500',
  'XGROUP DESTROY large destroyed',
  'XGROUP DELCONSUMER large workers gone',
  'PEXPIREAT large 9000000000000',
  ...entries('small', 3),
  'XSETID small 18446744073709551615-18446744073709551615 ENTRIESADDED 50 MAXDELETEDID 9-9',
  'XGROUP CREATE empty waiting $ MKSTREAM',
  ...entries('drained', 2),
  'XTRIM drained MAXLEN 0',
];

/** The commands whose replies show the whole state of the sample streams. */
export const sampleStreamQueries: readonly string[] = [
  ...sampleStreamKeys.map((key) => `XINFO STREAM ${key} FULL COUNT 0`),
  'PEXPIRETIME large',
];

/**
 * Removes from a reply what a copy may change: the sizes of Redis' radix tree, the active times of
 * consumers, and the exact times of deliveries. An old time is rounded.
 */
export function blurReply(reply: RedisValue): RedisValue {
  if (typeof reply === 'number' && reply >= 1e12 && reply < 9e12)
    return Math.abs(Date.now() - reply) < 3_600_000 ? 'recent' : Math.round(reply / 1e9);
  if (typeof reply !== 'object' || reply === null) return reply;
  const activeTimeAt = reply.indexOf('active-time');
  if (activeTimeAt >= 0) return blurReply(reply.toSpliced(activeTimeAt, 2));
  return reply.map((item, at) =>
    typeof reply[at - 1] === 'string' && String(reply[at - 1]).startsWith('radix')
      ? 0
      : blurReply(item),
  );
}
