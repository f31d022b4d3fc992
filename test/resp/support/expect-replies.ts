/** Commands with the replies that they must get. */
import { deepStrictEqual } from 'node:assert/strict';
import { parse, type RedisValue } from '../../support/redis-client.js';
import { MemoryRedis } from './memory-redis.js';
import { connectToFollower } from './through-follower.js';

/** Sends all commands of the table in their order, and begins without keys. */
export async function expectReplies(
  table: readonly (readonly [command: string, reply: RedisValue])[],
): Promise<void> {
  // An exact time to live needs a clock that stands still, so such a table never goes to a real node.
  const needsFixedClock = table.some(
    ([command, reply]) => /^P?TTL /.test(command) && Number(reply) > 0,
  );
  const target = (needsFixedClock ? undefined : await connectToFollower(2)) ?? new MemoryRedis();
  for (const [command, reply] of table) {
    const bytes = await target.send(command.split(' ').map((word) => Buffer.from(word, 'latin1')));
    deepStrictEqual(parse(bytes.toString('latin1'), 0)?.value ?? null, reply, command);
  }
}
