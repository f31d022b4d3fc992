import { expect } from 'chai';
import type { Action } from '../../src/dashboard/protocol.js';
import { KvError } from '../../src/runtime/errors.js';
import { unreachable, withFakeNode, type FakeNode } from './fake-node.js';

const full = { mode: 'full' } as const;
const split: Action = { kind: 'splitShard', shard: 4, into: 2 };

/** Starts migration 1, and returns a function that hands over its next slot, as its driver would. */
function startMigration(node: FakeNode): () => void {
  node.apply({
    kind: 'startMigrations',
    moves: [{ slots: [{ first: 0, last: 99 }], source: 1, target: 2 }],
  });
  let slot = 0;
  return () => {
    node.apply({
      kind: 'moveSlots',
      id: 1,
      slots: [{ first: slot, last: slot++ }],
      keys: 1,
      bytes: 1,
      freezeMs: 1,
    });
  };
}

describe('the actions of the dashboard', () => {
  it('preview what moves and the command line, and change nothing', () =>
    withFakeNode(full, async (node, page) => {
      const before = node.state;
      const action = { kind: 'migrateSlots', slots: '4000-4199, 7', target: 3 };
      expect(await page.call('POST api/preview', { action })).to.deep.include({
        command: 'quorate migration start --slots 7,4000-4199 --to 3',
        moves: [
          { source: 1, target: 3, slots: '7, 4000-4095', slotCount: 97, keys: 97, bytes: 970 },
          { source: 2, target: 3, slots: '4096-4199', slotCount: 104, keys: 104, bytes: 1040 },
        ],
        totals: { moves: 2, slotCount: 201, keys: 201, bytes: 2010 },
      });
      const { changes } = await page.call('POST api/preview', { action: split });
      expect(changes.join()).to.match(/^Shard 5 is created on nodes \d, \d, \d\.$/);
      const balanced = await page.call('POST api/preview', { action: { kind: 'rebalance' } });
      expect(balanced.changesAnything).to.equal(false);
      expect(node.state).to.equal(before);
    }));

  it('preview the rejection of an impossible action', () =>
    withFakeNode(full, async (_node, page) => {
      const rejections: readonly (readonly [Action, RegExp])[] = [
        [{ kind: 'removeShard', shard: 1 }, /has 4096 slots/],
        [{ kind: 'removeNode', node: 1 }, /drain it/],
        [{ kind: 'migrateSlots', slots: 'a', target: 1 }, /^invalid: slots: 'a' is not a slot/],
        [{ kind: 'migrateSlots', slots: '1', target: 9 }, /no shard 9/],
        [{ kind: 'pauseMigration', migration: 9 }, /migration 9/],
      ];
      for (const [action, reason] of rejections)
        expect(await page.outcome('POST api/preview', { action }))
          .to.match(/^invalid/)
          .and.match(reason);
    }));

  it('predict where a drain moves the replicas, and warn if they cannot move', async () => {
    const action = { kind: 'drainNode', node: 3 };
    await withFakeNode(full, async (_node, page) => {
      const { changes, warnings } = await page.call('POST api/preview', { action });
      expect(changes.filter((each) => each.includes('probably to node'))).to.have.length(3);
      expect(warnings).to.deep.equal([]);
    });
    await withFakeNode({ ...full, nodes: 3 }, async (_node, page) => {
      const { warnings } = await page.call('POST api/preview', { action });
      expect(warnings.join()).to.contain('No other host can take 4');
    });
  });

  it('require the id of what they remove', () =>
    withFakeNode(full, async (node, page) => {
      await page.execute({ kind: 'createShard', replicas: 3 });
      const confirmation = await page.prepare({ kind: 'removeShard', shard: 5 });
      for (const typedId of [undefined, '4'])
        expect(await page.outcome('POST api/confirm', { ...confirmation, typedId })).to.match(
          /^invalid: type the id 5/,
        );
      await page.call('POST api/confirm', confirmation);
      expect(node.state.removedShards).to.deep.equal([5]);
    }));

  it('D106: need a new preview after the cluster has changed, and do not run twice', () =>
    withFakeNode(full, async (node, page) => {
      const action = { kind: 'createShard', replicas: 3 } as const;
      const old = await page.prepare(action);
      node.apply({ kind: 'setSetting', name: 'repairsMax', value: 1 });
      expect(await page.outcome('POST api/confirm', old)).to.match(/^stale/);
      const fresh = await page.prepare(action);
      expect(await page.outcome('POST api/confirm', fresh)).to.equal('ok');
      expect(await page.outcome('POST api/confirm', fresh)).to.match(/^stale/);
      expect(node.state.shards).to.have.length(5);
    }));

  it('answer a request that the browser has resent with the outcome of the first', () =>
    withFakeNode(full, async (node, page) => {
      const confirmation = { ...(await page.prepare(split)), requestId: 'a' };
      const first = await page.call('POST api/confirm', confirmation);
      expect(await page.call('POST api/confirm', confirmation)).to.deep.equal(first);
      expect(node.count('ChangeCluster')).to.equal(1);
    }));

  it('D106: do not run if the leader knows of a change that the serving node has not seen', () =>
    withFakeNode(full, async (node, page) => {
      const confirmation = await page.prepare(split);
      node.beforeChange = () => void node.apply({ kind: 'setWeight', node: 1, weight: 1 });
      expect(await page.outcome('POST api/confirm', confirmation)).to.match(/^stale/);
      expect(node.state.shards).to.have.length(4);
    }));

  it('run although an unrelated migration keeps raising the map version', () =>
    withFakeNode(full, async (node, page) => {
      const moveSlot = startMigration(node);
      const confirmation = await page.prepare(split);
      moveSlot();
      node.beforeChange = () => {
        if (node.count('ChangeCluster') < 3) moveSlot();
      };
      expect(await page.call('POST api/confirm', confirmation)).to.deep.include({
        migrations: [2],
      });
      node.beforeChange = moveSlot;
      await page.execute({ kind: 'pauseMigration', migration: 1 });
      expect(node.state.migrations[0]?.state).to.equal('paused');
    }));

  it('D106: report an unknown outcome as such, and never repeat the command', () =>
    withFakeNode(full, async (node, page) => {
      const moveSlot = startMigration(node);
      const confirmation = await page.prepare(split);
      node.beforeChange = () => {
        moveSlot();
        throw new KvError('no answer', { code: 'KV_DEADLINE', outcome: 'unknown' });
      };
      expect(await page.outcome('POST api/confirm', confirmation)).to.match(/^unknownOutcome/);
      expect(node.count('ChangeCluster')).to.equal(1);
      node.beforeChange = () => Promise.reject(unreachable);
      expect(await page.outcome('POST api/confirm', confirmation)).to.match(/^unavailable/);
    }));

  it('say that a leader is only preferred if the transfer fails', () =>
    withFakeNode(full, async (node, page) => {
      const to = node.state.shards[0]?.replicas[1]?.node ?? 0;
      const confirmation = await page.prepare({ kind: 'transferLeader', shard: 1, node: to });
      node.failures.set(node.node, unreachable);
      expect((await page.call('POST api/confirm', confirmation)).message).to.contain(
        'takes over when it can',
      );
    }));

  it('show the command that starts a new node, quoted for a shell', () =>
    withFakeNode(full, async (_node, page) => {
      const { command } = await page.call('POST api/add-node', {
        host: 'q9',
        dataDirectory: '/a b',
      });
      expect(command).to.equal(
        "npx quorate server --cluster-id test --seeds q1:7400,q2:7400,q3:7400 --data-directory '/a b' --advertise-host q9 --insecure",
      );
      for (const wrong of [{ labels: 'zone' }, { host: '0.0.0.0' }, { host: 'q9:1' }])
        expect(await page.outcome('POST api/add-node', { host: 'q9', ...wrong })).to.match(
          /^invalid: (labels|host) must/,
        );
      expect(await page.outcome('POST api/add-node', { host: 'q1' })).to.match(
        /^invalid: node 1 already/,
      );
    }));
});
