import { expect } from 'chai';
import { RedisClient } from '../../support/redis-client.js';
import { bytes, findRoles, text, withCluster } from '../support/fixture.js';
import { QuorateCommand } from '../support/quorate-command.js';

describe('a cluster of three processes', function () {
  this.timeout(120_000);

  it('serves gRPC, Redis and the command line through a follower, and survives the loss of its leader', () =>
    withCluster(
      { shards: 2, redis: true, hasFreshProcesses: true },
      async ({ cluster, client }) => {
        const roles = await findRoles(cluster);
        const follower = cluster.node(roles.follower);
        await client.put({ key: bytes('b'), value: bytes('by gRPC') });
        const redis = new RedisClient(Number(follower.redisPlainAddress?.split(':').at(-1)));
        try {
          expect(await redis.askAll(['GET b', 'RPUSH {b}jobs 1 2'])).to.deep.equal(['by gRPC', 2]);
          await cluster.kill(roles.leader);
          expect(text((await client.get({ key: bytes('b') })).kv?.value)).to.equal('by gRPC');
          expect(await redis.ask('LRANGE {b}jobs 0 -1')).to.deep.equal(['1', '2']);
        } finally {
          redis.close();
        }
        await new QuorateCommand([follower.clientAddress]).expect('kv get b', 0, /by gRPC/);
      },
    ));
});
