/** Table-driven checks of Redis commands and their expected replies. */
import { deepStrictEqual } from 'node:assert/strict';
import { parse, type RedisValue } from '../../support/redis-client.js';
import { MemoryRedis } from './memory-redis.js';
import { connectToFollower } from './through-follower.js';

/** Runs the table's commands in order on an empty keyspace, and checks each reply. */
export async function expectReplies(
  table: readonly (readonly [command: string, reply: RedisValue])[],
): Promise<void> {
  // An exact TTL needs a fixed clock, so such a table never runs against a real node.
  const needsFixedClock = table.some(
    ([command, reply]) => /^P?TTL /.test(command) && Number(reply) > 0,
  );
  const target =
    (needsFixedClock ? undefined : await connectToFollower(2, true)) ?? new MemoryRedis();
  for (const [command, reply] of table) {
    const bytes = await target.send(command.split(' ').map((word) => Buffer.from(word, 'latin1')));
    deepStrictEqual(parse(bytes.toString('latin1'), 0)?.value ?? null, reply, command);
  }
}
