import { expect } from 'chai';
import { groupId, replicaId } from '../../raft/index.js';
import {
  MemoryEngine,
  putAppliedMarker,
  readAppliedMarker,
  replicaPrefix,
} from '../../storage/index.js';
import { randomFrom, SimulatedDisk } from '../storage/raft-log/simulated-disk.js';
import { cases } from '../support/cases.js';
import { propose, readIndex, withCluster, type Cluster, type ClusterNode } from './cluster.js';

const prefixOf = (node: ClusterNode): Uint8Array => replicaPrefix(groupId(1), replicaId(node.id));

async function firstFollower(cluster: Cluster): Promise<ClusterNode> {
  const [follower] = cluster.followers(await cluster.leader());
  if (follower === undefined) throw new Error('no follower');
  return follower;
}

/** Checks that every replica has `texts` in this order, once each. */
async function expectEverywhere(cluster: Cluster, texts: readonly string[]): Promise<void> {
  await cluster.converge();
  for (const node of cluster.nodes) {
    expect(await node.ledger().texts(), `node ${node.id}`).to.deep.equal(texts);
  }
}

describe('a Raft replica that restarts', () => {
  it('R40: has data consistent with its applied index after any power failure', () =>
    withCluster({}, async (cluster) => {
      const texts: string[] = [];
      for (let round = 0; round < 20; round++) {
        texts.push(...(await cluster.writeMany(`${round}-`, 7, 200)));
        const node = cluster.node((round % 3) + 1);
        node.cutPower(cluster.random);
        const { index } = await readAppliedMarker(node.engine, prefixOf(node));
        await node.start();
        // Each term has one no-op entry, so there are never more commands than entries.
        expect(node.ledger().length).to.be.at.most(index);
        await cluster.converge();
      }
      await expectEverywhere(cluster, texts);
    }));

  it('R02: has every acknowledged write after repeated power cuts of all nodes', () =>
    withCluster({}, async (cluster) => {
      const acknowledged: string[] = [];
      for (let round = 0; round < cases(15); round++) {
        acknowledged.push(...(await cluster.writeMany(`${round}-`, 5, 300)));
        const leader = await cluster.leader();
        // More writes are in progress when the power fails.
        for (let i = 0; i < 5; i++) {
          const text = `${round}-open-${i}`;
          leader.group().propose(Buffer.from(text), ({ kind }) => {
            if (kind === 'applied') acknowledged.push(text);
          });
        }
        if (round % 2 === 0) await cluster.clock.settle();
        for (const node of cluster.nodes) node.cutPower(cluster.random);
        for (const node of cluster.nodes) await node.start();
        await cluster.write(`${round}-again`);
        acknowledged.push(`${round}-again`);
      }
      await cluster.converge();
      const texts = await cluster.node(1).ledger().texts();
      expect(new Set(texts).size).to.equal(texts.length);
      expect(texts).to.include.members(acknowledged);
      await expectEverywhere(cluster, texts);
    }));

  it('D12: catches up when its storage engine has applied more than its own synced log contains', () =>
    withCluster({}, async (cluster) => {
      await cluster.writeMany('before-', 3);
      const leader = await cluster.leader();
      // The leader's disk is slow: the followers commit without it.
      let release: () => void = () => undefined;
      const slow = new Promise<void>((resolve) => (release = resolve));
      leader.disk.hook = ({ kind }) => (kind === 'write' ? slow : undefined);
      const outcome = propose(leader, 'ahead');
      await cluster.tick(3);
      // A replica applies only entries that are durable locally, even if more are committed.
      const { commitIndex, appliedIndex } = leader.group().status();
      expect(appliedIndex).to.be.at.most(commitIndex);
      expect(await leader.ledger().texts()).to.have.lengthOf(3);
      leader.cutPower(cluster.random);
      release();
      await leader.start();
      await cluster.outcome(outcome);
      await cluster.write('after');
      const texts = await leader.ledger().texts();
      expect(texts.filter((text) => text === 'ahead')).to.have.lengthOf(1);
      await expectEverywhere(cluster, texts);
    }));

  it('D12: refuses to start if its storage engine has applied an entry that the log never had', () =>
    withCluster({}, async (cluster) => {
      await cluster.write('x');
      const node = await firstFollower(cluster);
      node.kill();
      const batch = node.engine.batch();
      putAppliedMarker(batch, prefixOf(node), { term: 99, index: 99 });
      await node.engine.write(batch, { sync: true });
      const error = await node.start().then(
        () => undefined,
        (reason: unknown) => reason,
      );
      expect(error).to.have.property('name', 'ReplicaDamaged');
      expect(String(error)).to.match(
        /applied entry 99 of term 99.*Move this node's data directory away/,
      );
    }));

  it('D12, R24: refuses to start if its Raft log is missing but its storage engine still has its data', () =>
    withCluster({}, async (cluster) => {
      await cluster.write('x');
      await cluster.converge();
      const node = await firstFollower(cluster);
      node.kill();
      node.disk = new SimulatedDisk();
      const error = await node.start().then(
        () => undefined,
        (reason: unknown) => reason,
      );
      expect(error).to.have.property('name', 'ReplicaDamaged');
      expect(String(error)).to.match(/the Raft log does not know it.*Move this node's data/);
    }));

  it('R24: stops if its disk is an older copy that lacks acknowledged entries', () =>
    withCluster({}, async (cluster) => {
      await cluster.write('before');
      await cluster.converge();
      const node = await firstFollower(cluster);
      const older = node.disk.copy();
      await cluster.writeMany('acknowledged-', 5);
      await cluster.converge();
      node.kill();
      node.disk = older;
      node.engine = new MemoryEngine();
      await node.start();
      await cluster.until('it has stopped', () => node.running === undefined);
      expect(node.fatal).to.have.property('name', 'DiskOutdated');
      expect(node.fatal?.message).to.match(/has acknowledged, is not in its Raft log.*Remedy/);
    }));

  for (const isSameTerm of [false, true])
    it(`D840: stops and keeps its entries if an older disk has elected a leader of ${isSameTerm ? 'the same' : 'a later'} term that lacks them`, () =>
      withCluster({}, async (cluster) => {
        const first = await cluster.write('before');
        await cluster.converge();
        const [second, forgetful] = cluster.followers(first);
        if (second === undefined || forgetful === undefined) throw new Error('no followers');
        // Without the first leader, the older disk forgets an election too.
        const [absent, intact] = isSameTerm ? [first, second] : [second, first];
        absent.kill();
        const older = forgetful.disk.copy();
        const texts = await cluster.writeMany('acknowledged-', 10);
        const { term } = intact.group();
        for (const node of [intact, forgetful]) node.kill();
        forgetful.disk = older;
        forgetful.engine = new MemoryEngine();
        for (const node of [absent, forgetful]) await node.start();
        await cluster.writeMany('other-', 12);
        const leader = await cluster.leader();
        expect(leader.group().term === term).to.equal(isSameTerm);
        await intact.start();
        await cluster.until('it has stopped', () => intact.running === undefined);
        expect(intact.fatal).to.have.property('name', 'HistoryContradicted');
        expect(intact.fatal?.message).to.include(`which the leader on node ${leader.id} lacks`);
        const { tail } = await intact.recoverableLog();
        const payloads = tail.map(({ data }) => Buffer.from(data).toString());
        expect(payloads.filter((each) => each !== '')).to.deep.equal(['before', ...texts]);
      }));

  it('D13: serves nothing until it is rebuilt, if its storage engine lost data that was already compacted out of the log', () =>
    withCluster({}, async (cluster) => {
      const texts = await cluster.writeMany('w', 120, 500);
      const node = await firstFollower(cluster);
      await cluster.converge();
      expect(node.group().status().firstIndex).to.be.greaterThan(1);
      node.kill();
      // The engine starts empty, as after an operator has replaced its files.
      const range = { start: new Uint8Array([0]), end: new Uint8Array([255]) };
      await node.engine.clear(range);
      await node.start();
      cluster.network.setNode(node.id, false);
      expect(node.group().status().restoring).to.equal(true);
      const read = readIndex(node);
      await cluster.tick(60);
      expect(node.group().isLeader).to.equal(false);
      expect(await cluster.outcome(read)).to.deep.equal({ kind: 'notReady', reason: 'restoring' });
      cluster.network.setNode(node.id, true);
      await cluster.until('it was rebuilt', () => !node.group().status().restoring);
      await expectEverywhere(cluster, texts);
    }));

  it('D13: never compacts its log beyond what is durable in the storage engine', () =>
    withCluster({ limits: { durableMarkBytes: 4096, logKeptBytes: 0 } }, async (cluster) => {
      for (let round = 0; round < 12; round++) {
        await cluster.writeMany(`${round}-`, 20, 400);
        for (const node of cluster.nodes) {
          const { firstIndex } = node.group().status();
          node.cutPower(cluster.random);
          const { index } = await readAppliedMarker(node.engine, prefixOf(node));
          expect(index).to.be.at.least(firstIndex - 1);
          await node.start();
        }
        await cluster.leader();
      }
      await cluster.converge();
      expect(cluster.node(1).ledger().length).to.equal(240);
    }));

  it('D14: syncs the applied index once every few KiB, not with each batch', () =>
    withCluster({ limits: { durableMarkBytes: 8 * 1024 } }, async (cluster) => {
      await cluster.writeMany('w', 203, 400);
      await cluster.converge();
      const node = cluster.node(1);
      // Unsynced changes accumulate, but stay below the sync interval.
      expect(node.engine.unsyncedLength).to.be.greaterThan(0);
      node.cutPower(() => 0);
      const { index } = await readAppliedMarker(node.engine, prefixOf(node));
      expect(index).to.be.greaterThan(150);
    }));

  it('R45 fsyncgate: stops its node on the first failed sync, and trusts the written data only after a restart', () =>
    withCluster({}, async (cluster) => {
      await cluster.write('sound');
      const leader = await cluster.leader();
      leader.disk.hook = ({ kind }) => {
        if (kind === 'write') throw Object.assign(new Error('EIO: simulated'), { code: 'EIO' });
      };
      const outcome = await cluster.outcome(propose(leader, 'lost'));
      expect(outcome.kind).to.equal('unknown');
      expect(leader.fatal?.message).to.match(/EIO/);
      leader.disk.cutPower(cluster.random);
      await leader.start();
      await cluster.write('again');
      const texts = await leader.ledger().texts();
      expect(texts[0]).to.equal('sound');
      expect(texts[texts.length - 1]).to.equal('again');
      await expectEverywhere(cluster, texts);
    }));

  it('R45: stops its node, before replying, when a write to the storage engine fails', () =>
    withCluster({}, async (cluster) => {
      await cluster.write('sound');
      const leader = await cluster.leader();
      leader.engine.failNextWrite(new Error('no space left on device'));
      const outcome = await cluster.outcome(propose(leader, 'x'));
      expect(outcome.kind).to.equal('unknown');
      expect(leader.fatal?.message).to.match(/no space left/);
    }));

  it('D03: grants no vote during the first election timeout after the restart', () =>
    withCluster({}, async (cluster) => {
      await cluster.write('x');
      const leader = await cluster.leader();
      const [voter, other] = cluster.followers(leader);
      if (voter === undefined || other === undefined) throw new Error('no followers');
      leader.kill();
      // Restarts the voter just before the other one campaigns, so that it remembers no leader.
      await cluster.tick(9);
      voter.kill();
      await voter.start();
      let ticks = 0;
      let grantedAt: number | undefined;
      cluster.network.filter = (from, _to, { message }) => {
        if (from === voter.id && 'granted' in message && message.granted) grantedAt ??= ticks;
        return 'pass';
      };
      for (; ticks < 200 && !voter.group().isLeader && !other.group().isLeader; ticks++) {
        await cluster.tick();
      }
      expect(ticks, 'nobody was elected').to.be.below(200);
      expect(grantedAt ?? 10).to.be.at.least(9);
    }));

  it('keeps every write while each node in turn is killed under load', () =>
    withCluster({ seed: 7 }, async (cluster) => {
      const random = randomFrom(7);
      const texts: string[] = [];
      for (let round = 0; round < 30; round++) {
        texts.push(...(await cluster.writeMany(`${round}-`, 10, 100)));
        const node = cluster.node((random() % 3) + 1);
        node.kill();
        await cluster.tick(random() % 40);
        await node.start();
      }
      await expectEverywhere(cluster, texts);
    }));
});
