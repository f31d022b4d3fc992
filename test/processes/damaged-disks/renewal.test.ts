import { expect } from 'chai';
import { randomBytes } from 'node:crypto';
import { readdirSync } from 'node:fs';
import { join } from 'node:path';
import { QuorateClient } from '../../../src/client/index.js';
import { DiskStateFiles } from '../../../src/node/renewal/state-files.js';
import { parsePort } from '../../../src/testing/ports.js';
import { itAtFullSize } from '../../support/cases.js';
import { errorOf } from '../../client/support/fake-cluster.js';
import { RedisClient } from '../../support/redis-client.js';
import { bytes, text, withCluster, type Fixture } from '../support/fixture.js';
import { QuorateCommand } from '../support/quorate-command.js';
import {
  expectValues,
  fillShard,
  flipBitInValue,
  readAt,
  setAutopilot,
  settle,
  smallFileFlags,
  waitMsMax,
} from './damaged-cluster.js';

function waitForRenewal({ cluster }: Fixture, node: number, pattern: RegExp): Promise<void> {
  return cluster.waitFor(`the renewal of node ${node} matches ${pattern}`, waitMsMax, async () => {
    const { phase = '', waitingFor = '' } = (await cluster.status(node))?.renewal ?? {};
    return pattern.test(`${phase} ${waitingFor}`);
  });
}

const isReady = async ({ cluster }: Fixture, node: number): Promise<boolean> =>
  (await fetch(`http://${cluster.node(node).httpAddress}/readyz`)).ok;

const listReplaced = ({ cluster }: Fixture, node: number): readonly string[] =>
  readdirSync(join(cluster.node(node).directory, 'state')).filter((name) =>
    name.startsWith('replac'),
  );

describe('a bad block', function () {
  this.timeout(400_000);

  it('D756 D761 D762: on two nodes stops no shard, and one command for each repairs it without the autopilot', () =>
    withCluster({ shards: 2, flags: { 'log-kept-mib': '1' } }, async (fixture) => {
      const { cluster, client } = fixture;
      const quorate = new QuorateCommand(cluster.endpoints);
      const values = await fillShard(fixture, 50);
      await settle(fixture);
      for (const node of [2, 3]) await flipBitInValue(fixture, node, values.get(`{b}${node}`));
      // Both nodes must apply a write to the key that they cannot read.
      for (const key of ['{b}2', '{b}3']) {
        values.set(key, Buffer.from('new'));
        await client.put({ key: bytes(key), value: bytes('new') });
      }
      for (const node of [2, 3]) await waitForRenewal(fixture, node, /the autopilot is not on/);
      for (const node of [1, 2, 3])
        expect(text((await readAt(fixture, node, '{b}2')).kv?.value)).to.equal('new');
      for (const node of [2, 3])
        await cluster.waitFor(`node ${node} is ready`, waitMsMax, () => isReady(fixture, node));
      await quorate.expect(
        'cluster status',
        3,
        /node 2 has a damaged file: Corruption.*\n.*Run `quorate node renew 2`/,
      );
      await quorate.expect(
        'cluster check',
        3,
        /shard 1 on node 3 is DAMAGED: a file has a bad block/,
      );
      await quorate.expect('node renew 1', 2, /node 1 has found no damaged file: .*--force/);
      await quorate.expect(
        'node renew 1 --force',
        1,
        /waits for an intact replica of shard 1. This node has the only one/,
      );

      await quorate.expect('node renew 2', 0, /ok, the replicas of node 2 are rebuilt/);
      await waitForRenewal(fixture, 2, /verifying shard 1 to pass a check/);
      // A repeated command sets no further copy aside.
      await quorate.expect('node renew 2', 0, /still keeps its former files. It waits for .*shard/);
      expect(listReplaced(fixture, 2), 'the files stay while node 3 is damaged').to.have.length(1);
      await quorate.expect('node renew 3', 0, /ok/);
      for (const node of [2, 3]) await waitForRenewal(fixture, node, /done/);
      expect(listReplaced(fixture, 2)).to.eql([]);
      await expectValues(fixture, values);
      await quorate.expect('cluster status', 0, /node 3 has renewed its state/);
      expect(cluster.unexpectedExits).to.eql([]);

      // A disk that fails again is not rebuilt again, even with the autopilot.
      await setAutopilot(fixture, 'on');
      await flipBitInValue(fixture, 2, values.get('{b}7'));
      await readAt(fixture, 2, '{b}7');
      await waitForRenewal(fixture, 2, /renewed within the last day/);
    }));

  itAtFullSize('D763: fails /readyz only on the node whose rebuild is running', () =>
    withCluster({ flags: { 'log-kept-mib': '1' } }, async (fixture) => {
      const { cluster } = fixture;
      const values = await fillShard(fixture, 50);
      await settle(fixture);
      await flipBitInValue(fixture, 3, values.get('{b}3'));
      await readAt(fixture, 3, '{b}3');
      await waitForRenewal(fixture, 3, /the autopilot is not on/);
      await cluster.kill(2);
      await waitForRenewal(fixture, 3, /waiting node 2, which/);
      // The node finds that it has set its files aside, and its rebuild must wait for node 2.
      await cluster.terminate(3);
      await new DiskStateFiles(cluster.node(3).directory).setAside(Date.now());
      cluster.startNode(3);
      await waitForRenewal(fixture, 3, /rebuilding the rebuild of shard 1/);
      await fixture.client.put({ key: bytes('quorum'), value: bytes('of an empty replica') });
      expect([await isReady(fixture, 1), await isReady(fixture, 3)]).to.eql([true, false]);
      cluster.startNode(2);
      await waitForRenewal(fixture, 3, /done/);
      await cluster.waitFor('node 3 is ready', waitMsMax, () => isReady(fixture, 3));
      await expectValues(fixture, values);
    }),
  );

  it('D757 D758: in the only replica costs its keys, and erases nothing', () =>
    withCluster({ nodes: 1, redis: true }, async (fixture) => {
      const { cluster } = fixture;
      await setAutopilot(fixture, 'on');
      const values = await fillShard(fixture, 10);
      const [key, value] = [bytes('{b}4'), bytes('new')];
      await flipBitInValue(fixture, 1, values.get('{b}4'));
      values.delete('{b}4');
      const client = new QuorateClient({ endpoints: cluster.endpoints, timeoutMs: 30_000 });
      const redis = new RedisClient(parsePort(cluster.node(1).redisPlainAddress ?? ''));
      try {
        // The first read of the block is that of `apply`, in an entry that other writes share.
        const [, refusal] = await Promise.all([
          client.increment({ key: bytes('before'), delta: 1 }),
          errorOf(client.put({ key, value })),
          client.increment({ key: bytes('after'), delta: 1 }),
        ]);
        expect(refusal).to.include({ code: 'KV_DAMAGED' });
        const [failure] = await Promise.all([
          errorOf(client.get({ key })),
          expectValues(fixture, values),
        ]);
        expect(failure).to.include({ code: 'KV_DAMAGED' });
        // The client sends these writes in one request, too.
        const [again] = await Promise.all([
          errorOf(client.put({ key, value })),
          client.put({ key: bytes('other'), value }),
        ]);
        expect(again).to.include({ code: 'KV_DAMAGED' });
        const replies = await redis.askAll(['GET before', 'GET {b}4', 'SET {b}4 x', 'INCR after']);
        expect(replies.map(String).join('|')).to.match(
          /^1\|.*damaged file.*\|.*damaged file.*\|2$/,
        );
        await waitForRenewal(fixture, 1, /an intact replica of shard 1/);
      } finally {
        client.close();
        redis.close();
      }
      expect(listReplaced(fixture, 1)).to.eql([]);
    }));

  itAtFullSize(
    'D764: that a compaction meets leaves every acknowledged write of the only replicas readable',
    () =>
      withCluster({ nodes: 1, shards: 2, flags: smallFileFlags }, async (fixture) => {
        const { cluster, client } = fixture;
        const values = await fillShard(fixture, 10);
        await flipBitInValue(fixture, 1, values.get('{b}4'));
        values.delete('{b}4');
        const writeUntilRefused = async (round: number): Promise<void> => {
          for (let n = 0; n < 5000; n++) {
            const [key, value] = [`{${'ab'[n % 2]}}x${round}.${n}`, randomBytes(40_000)];
            const put = client.put({ key: bytes(key), value });
            const [outcome] = await Promise.allSettled([put]);
            if (outcome.status === 'fulfilled') values.set(key, value);
            else return void expect(outcome.reason).to.include({ code: 'KV_DAMAGED' });
          }
          expect.fail('no compaction has met the bad block');
        };
        await writeUntilRefused(1);
        expect(await errorOf(setAutopilot(fixture, 'on'))).to.include({ code: 'KV_DAMAGED' });
        await expectValues(fixture, values);
        // The last writes are only in the Raft log, and the compaction fails again after the start.
        await cluster.kill(1);
        cluster.startNode(1);
        await cluster.waitUntilReady(waitMsMax);
        await writeUntilRefused(2);
        await expectValues(fixture, values);
        expect(cluster.unexpectedExits).to.eql([]);
      }),
  );

  itAtFullSize(
    'D761: sets nothing aside before a check has tested the sources of all its groups',
    () =>
      withCluster({ shards: 2 }, async (fixture) => {
        const values = await fillShard(fixture, 10);
        for (const [key, value] of await fillShard(fixture, 3, 'a')) values.set(key, value);
        await settle(fixture);
        // Nobody reads the bad blocks of shard 1, whose only intact replica is on node 1.
        for (const node of [2, 3])
          await flipBitInValue(fixture, node, values.get(`{b}${2 * node}`));
        await flipBitInValue(fixture, 1, values.get('{a}1'));
        const quorate = new QuorateCommand(fixture.cluster.endpoints);
        await quorate.expect(
          'node renew 1 --force',
          1,
          /intact replica of shard 1. This node has the only one/,
        );
        await setAutopilot(fixture, 'on');
        for (const node of [2, 3, 1]) await waitForRenewal(fixture, node, /done/);
        await expectValues(fixture, values);
      }),
  );

  itAtFullSize(
    'D757: in the only replica neither keeps it from loading, nor other keys from expiring',
    () =>
      withCluster({ nodes: 1 }, async (fixture) => {
        const { cluster, client } = fixture;
        // Small records share their blocks with the expiry index, which a replica reads at its start.
        const values = Array.from({ length: 300 }, () => randomBytes(200));
        await Promise.all(
          values.map((value, n) => client.put({ key: bytes(`k${n}`), value, ttlMs: 3_600_000 })),
        );
        await flipBitInValue(fixture, 1, values[77]);
        const reads = await Promise.allSettled(
          values.map((_, n) => client.get({ key: bytes(`k${n}`) })),
        );
        expect(reads[77]).to.have.nested.property('reason.code', 'KV_DAMAGED');
        const readable = reads.findIndex(({ status }) => status === 'fulfilled');
        expect(reads.filter(({ status }) => status === 'fulfilled')).to.have.length.above(150);
        const countKeys = async (): Promise<number | undefined> =>
          (await cluster.status(1))?.groups.find(({ groupId }) => groupId === 1)?.keys;
        await client.put({ key: bytes(`k${readable}`), value: bytes('x'), ttlMs: 1 });
        await cluster.waitFor(
          'the key is removed',
          waitMsMax,
          async () => (await countKeys()) === 299,
        );
      }),
  );

  itAtFullSize(
    'D757: on every voter, at different keys, lets no write halt the last one that applies',
    () =>
      withCluster({}, async (fixture) => {
        const { cluster, client } = fixture;
        const values = await fillShard(fixture, 10);
        await settle(fixture);
        for (const node of [1, 2, 3])
          await flipBitInValue(fixture, node, values.get(`{b}${2 * node}`));
        await client.changeCluster({ kind: 'setLeader', shard: 1, node: 1 });
        await cluster.waitFor(
          'node 1 leads',
          waitMsMax,
          async () => (await cluster.leader(1)) === 1,
        );
        for (const node of [2, 3]) {
          await client.put({ key: bytes(`{b}${2 * node}`), value: bytes('x') });
          await waitForRenewal(fixture, node, /waiting/);
        }
        // The followers have reported their state once they have acknowledged a later entry.
        await client.put({ key: bytes('before'), value: bytes('x') });
        const refusal = await errorOf(client.put({ key: bytes('{b}2'), value: bytes('x') }));
        expect(refusal).to.include({ code: 'KV_DAMAGED' });
        expect(text((await client.get({ key: bytes('{b}4') })).kv?.value)).to.equal('x');
      }),
  );

  itAtFullSize('D757: on every voter leaves the readable keys in service, and erases nothing', () =>
    withCluster({}, async (fixture) => {
      const { client } = fixture;
      const values = await fillShard(fixture, 10);
      await settle(fixture);
      for (const node of [1, 2, 3]) await flipBitInValue(fixture, node, values.get('{b}4'));
      expect(await errorOf(client.get({ key: bytes('{b}4') }))).to.include({ code: 'KV_DAMAGED' });
      await setAutopilot(fixture, 'on');
      expect(await errorOf(client.put({ key: bytes('{b}4'), value: bytes('x') }))).to.include({
        code: 'KV_DAMAGED',
      });
      values.delete('{b}4');
      await client.put({ key: bytes('other'), value: bytes('x') });
      await expectValues(fixture, values);
      for (const node of [1, 2, 3]) {
        await waitForRenewal(fixture, node, /an intact replica of shard 1/);
        expect(listReplaced(fixture, node)).to.eql([]);
      }
    }),
  );
});
