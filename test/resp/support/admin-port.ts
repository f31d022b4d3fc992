/** A Redis port on one shard, for the tests of the commands that inspect a node. */
import type { Permissions } from '../../../src/auth/permissions.js';
import { rightsOf, TestControl, tokenOf } from '../../auth/sample-permissions.js';
import type { RedisClient } from '../../support/redis-client.js';
import { ShardRedis } from './shard-redis.js';

export const users: Permissions = rightsOf({
  shop: { read: ['shop'], write: ['shop'] },
  hr: { read: ['hr'], write: ['hr'] },
  operator: { operate: true },
});

/** Opens a port with the users shop, hr and operator, on which every command takes `duration.ms`. */
export function openAdminPort(duration = { ms: 0 }): Promise<ShardRedis> {
  return ShardRedis.open({
    accessControl: new TestControl({ rights: users }),
    startCommands: () => () => duration.ms,
  });
}

export async function logIn(redis: ShardRedis, user: string): Promise<RedisClient> {
  const client = redis.client();
  await client.ask(`AUTH ${user} ${tokenOf(user)}`);
  return client;
}
