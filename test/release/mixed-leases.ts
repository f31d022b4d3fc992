/** Checks that the previous release honours the leases and expiries of keys that a newer node has changed during an upgrade. */
import { expect } from 'chai';
import { slotOf } from '../../src/client/index.js';
import type { LocalCluster } from '../../src/testing/local-cluster.js';
import { parsePort } from '../../src/testing/ports.js';
import { bytes, text } from '../processes/support/fixture.js';
import { QuorateCommand } from '../processes/support/quorate-command.js';
import { RedisClient } from '../support/redis-client.js';

/** Today's node changes leased keys, whose lease is in another shard. The release's node then ends the lease. */
export async function expectKeptLeases(
  cluster: LocalCluster,
  nodes: { readonly today: number; readonly released: number },
): Promise<void> {
  const { admin: client } = cluster;
  const { slots } = await client.topology();
  const findShard = (tag: string): number | undefined =>
    slots.find(({ first, last }) => first <= slotOf(bytes(tag)) && slotOf(bytes(tag)) <= last)
      ?.shardId;
  const leadFrom = (tag: string, node: number): Promise<unknown> =>
    new QuorateCommand(cluster.endpoints).expect(
      `shard transfer-leader ${findShard(tag)} --to ${node} --timeout 45s`,
      0,
      /./,
    );
  expect(findShard('a')).to.not.equal(findShard('b'));
  await leadFrom('a', nodes.today);
  await leadFrom('b', nodes.released);

  const { lease } = await client.grant({ key: bytes('{b}lease'), ttlMs: 3_600_000 });
  const names = ['{a}grpc', '{a}redis', '{a}long'];
  for (const name of names) await client.put({ key: bytes(name), value: bytes('1'), lease });
  await client.increment({ key: bytes('{a}grpc'), delta: 1 });
  for (const node of [nodes.today, nodes.released]) {
    const redis = new RedisClient(parsePort(cluster.node(node).redisPlainAddress ?? ''));
    try {
      expect(await redis.ask('INCR {a}redis')).to.be.a('number');
      expect(await redis.ask('SETRANGE {a}long 200000 x')).to.equal(200_001);
    } finally {
      redis.close();
    }
  }

  const expiring = { key: bytes('{a}expiring'), value: bytes('1') };
  await client.put({ ...expiring, ttlMs: 3_600_000 });
  const readExpiry = async (): Promise<number | undefined> =>
    (await client.get({ key: expiring.key })).kv?.expiresAtMs;
  const expiresAtMs = await readExpiry();
  await client.txn({ then: [{ put: { ...expiring, ttlMs: 1, keepExpiry: true } }] });

  await leadFrom('a', nodes.released);
  expect(await readExpiry())
    .to.equal(expiresAtMs)
    .and.be.above(0);
  const readAll = (): Promise<(string | undefined)[]> =>
    Promise.all(
      names.map(async (name) => text((await client.get({ key: bytes(name) })).kv?.value)?.at(-1)),
    );
  expect(await readAll()).to.deep.equal(['2', '3', 'x']);
  await client.revoke({ lease });
  expect(await readAll()).to.deep.equal([undefined, undefined, undefined]);
}
