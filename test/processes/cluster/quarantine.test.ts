import { readFileSync, statSync } from 'node:fs';
import { expect } from 'chai';
import { Redis } from 'ioredis';
import { RepairAction } from '../../../proto/messages.js';
import type { RepairReplicaReply, RepairReplicaRequest } from '../../../proto/messages.js';
import { rpc } from '../../../src/wire/rpc.js';
import { startLoadForEach } from '../support/background-load.js';
import {
  bytes,
  followerOf,
  leaderOf,
  shard,
  shareCluster,
  type Fixture,
} from '../support/fixture.js';

const { REPAIR_QUARANTINE, REPAIR_REBUILD, REPAIR_RELEASE } = RepairAction;

function repair(
  { cluster, client }: Fixture,
  node: number,
  fields: Partial<RepairReplicaRequest>,
): Promise<RepairReplicaReply> {
  const defaults = { groupId: shard, replicaId: 0, action: REPAIR_QUARANTINE, reason: '' };
  return client.at(
    cluster.node(node).clientAddress,
    rpc.repairReplica,
    { ...defaults, recordKeys: [], ...fields },
    {},
  );
}

async function findReason(
  { cluster, client }: Fixture,
  node: number,
  groupId = shard,
): Promise<string | undefined> {
  const { groups } = await client.status(cluster.node(node).clientAddress);
  return groups.find((group) => group.groupId === groupId)?.quarantine?.reason;
}

async function rebuild(fixture: Fixture, node: number, groupId = shard): Promise<void> {
  await repair(fixture, node, { groupId, action: REPAIR_REBUILD });
  await fixture.cluster.waitFor(
    `node ${node} is rebuilt`,
    60_000,
    async () => (await findReason(fixture, node, groupId)) === undefined,
  );
}

/** Each step reads or writes through one Redis connection, and checks the result of its nth call. */
function listSteps(redis: Redis, name: string): readonly ((n: number) => Promise<unknown>)[] {
  const script = "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])";
  return [
    async (n) => {
      await redis.set(`${name}:string`, n);
      expect(await redis.get(`${name}:string`)).to.equal(String(n));
    },
    async (n) => {
      expect(await redis.rpush(`${name}:list`, n)).to.equal(n);
      expect(await redis.llen(`${name}:list`)).to.equal(n);
    },
    async (n) => expect(await redis.eval(script, 2, `${name}:a`, `${name}:b`)).to.equal(n),
  ];
}

describe('RepairReplica on real nodes', function () {
  this.timeout(240_000);
  const withSharedCluster = shareCluster({ shards: 2, redis: true });

  it('fails no request while leaders are quarantined and rebuilt, also two replicas from the third', () =>
    withSharedCluster(async (fixture) => {
      const { cluster, client } = fixture;
      const connections = cluster.nodes.map(
        (node) => new Redis(`redis://${node.redisPlainAddress}`),
      );
      const steps = [
        ...connections.flatMap((redis, n) => listSteps(redis, `node${n}`)),
        async (n: number) =>
          expect((await client.increment({ key: bytes('counter') })).value).to.equal(n),
      ];
      const quarantineLeader = async (groupId: number): Promise<number> => {
        let leader = 0;
        await cluster.waitFor('a replica in service leads', 30_000, async () => {
          leader = await leaderOf(cluster, groupId);
          return (await findReason(fixture, leader, groupId)) === undefined;
        });
        await repair(fixture, leader, { groupId });
        return leader;
      };
      const load = startLoadForEach(steps, 50, (step, turn) => step(turn + 1));
      try {
        await load.stopAfter(async () => {
          for (const groupId of [0, 1, 2, 1, 2]) {
            // Requests must be in flight when a leader goes out of service.
            const damaged = await load.withoutPauses(async () => [
              await quarantineLeader(groupId),
              await quarantineLeader(groupId),
            ]);
            await Promise.all(damaged.map((node) => rebuild(fixture, node, groupId)));
          }
          await load.waitForSteps();
        });
      } finally {
        for (const redis of connections) redis.disconnect();
      }
    }));

  it('saves a private diagnosis file, and keeps the quarantine across a restart until it is released', () =>
    withSharedCluster(async (fixture) => {
      const { cluster } = fixture;
      const node = await followerOf(cluster);
      const { diagnosisFile } = await repair(fixture, node, {
        reason: 'a test',
        recordKeys: [bytes('key')],
      });
      expect(readFileSync(diagnosisFile, 'utf8')).to.contain(btoa('key'));
      expect(statSync(diagnosisFile).mode & 0o077).to.equal(0);
      await cluster.kill(node);
      cluster.startNode(node);
      await cluster.waitUntilReady(60_000);
      expect(await findReason(fixture, node)).to.equal('a test');
      await repair(fixture, node, { action: REPAIR_RELEASE });
      expect(await findReason(fixture, node)).to.equal(undefined);
    }));

  it('rejects an unknown group, replica or action, and changes nothing', () =>
    withSharedCluster(async (fixture) => {
      const rows = [
        [{ groupId: 99 }, 'no group 99 on this node'],
        [{ replicaId: 999 }, 'not 999: check again'],
        [{ action: RepairAction.REPAIR_UNSPECIFIED }, 'action must be'],
      ] as const;
      for (const [fields, message] of rows)
        expect(await repair(fixture, 1, fields).catch(String)).to.contain(message);
      expect(await findReason(fixture, 1)).to.equal(undefined);
    }));

  it('rebuilds the learner of a read replica, which forwards its reads meanwhile', () =>
    withSharedCluster(async (fixture) => {
      const { cluster, client } = fixture;
      const key = bytes('forwarded');
      await client.put({ key, value: key });
      const { node, clientAddress } = await cluster.addReader();
      await cluster.waitUntilReady(60_000);
      for (const groupId of [1, 2]) await repair(fixture, node, { groupId });
      const { kv } = await client.at(clientAddress, rpc.get, { key }, {});
      expect(kv?.value).to.have.length(key.length);
      for (const groupId of [1, 2]) await rebuild(fixture, node, groupId);
    }));
});
