import { expect } from 'chai';
import { replicaPrefix, stateMachineKey } from '../../storage/index.js';
import {
  buildDiagnosis,
  diagnosisFieldBytesMax,
  diagnosisRecordsMax,
} from '../../src/group/diagnosis.js';
import { StoppedNode } from '../../src/group/stopped-node.js';
import { sleep } from '../../src/runtime/waits.js';
import {
  propose,
  readIndex,
  withCluster,
  type Cluster,
  type ClusterNode,
  type ClusterOptions,
} from './cluster.js';

const compacting = { limits: { durableMarkBytes: 2048, logKeptBytes: 4096 } };
const refused = { kind: 'notReady', reason: 'restoring' };

interface Trio {
  readonly cluster: Cluster;
  readonly leader: ClusterNode;
  readonly first: ClusterNode;
  readonly second: ClusterNode;
  /** The test adds each acknowledged write to this list. */
  readonly texts: string[];
}

function withTrio(options: ClusterOptions, run: (trio: Trio) => Promise<void>): Promise<void> {
  return withCluster(options, async (cluster) => {
    const texts = await cluster.writeMany('old-', 5);
    await cluster.converge();
    const leader = await cluster.leader();
    const [first, second] = cluster.followers(leader);
    if (first === undefined || second === undefined) throw new Error('no followers');
    await run({ cluster, leader, first, second, texts });
  });
}

function getFirstKey(node: ClusterNode): Uint8Array {
  return stateMachineKey(replicaPrefix(node.group().id, node.group().replica), '000000001');
}

async function damageAndQuarantine(node: ClusterNode, value = 'wrong'): Promise<void> {
  const batch = node.engine.batch();
  batch.put(getFirstKey(node), Buffer.from(value));
  await node.engine.write(batch, { sync: true });
  await node.group().quarantine('a record differs');
}

async function expectRepaired({ cluster, texts }: Trio): Promise<void> {
  await cluster.until('all replicas serve', () =>
    cluster.nodes.every((node) => !node.group().isRestoring),
  );
  texts.push(...(await cluster.writeMany('last-', 1)));
  await cluster.converge();
  for (const node of cluster.nodes) {
    expect(await node.ledger().texts()).to.deep.equal(texts);
    expect((await cluster.outcome(readIndex(node))).kind).to.equal('ready');
  }
}

describe('a quarantined replica', () => {
  it('D640: fails waiting and new reads, also after a power cut', () =>
    withTrio({}, async ({ cluster, first }) => {
      await cluster.outcome(readIndex(first));
      const waiting = readIndex(first);
      await first.group().quarantine('a record differs');
      expect(await cluster.outcome(waiting)).to.deep.equal(refused);
      expect(first.group().caughtUpAtMs).to.equal(-Infinity);
      const marker = first.group().quarantineMarker;
      first.cutPower(() => 0);
      await first.start();
      expect(await cluster.outcome(readIndex(first))).to.deep.equal(refused);
      await first.group().quarantine('another reason');
      expect(first.group().quarantineMarker).to.deep.equal(marker);
    }));

  it('D641: gives up its leadership without losing a write, and is not handed it again', () =>
    withTrio({}, async ({ cluster, leader }) => {
      const inFlight = propose(leader, 'in flight');
      await leader.group().quarantine('a record differs');
      expect(leader.group().isLeader).to.equal(false);
      expect(leader.group().quarantineMarker?.wasLeader).to.equal(true);
      expect((await cluster.outcome(propose(leader, 'late'))).kind).to.equal('notApplied');
      expect((await cluster.outcome(inFlight)).kind).to.equal('applied');
      const next = await cluster.write('next');
      expect(next.group().transferLeadership(leader.group().replica)).to.equal(false);
    }));

  it('D641: passes on the entries that only it has, and then completes the quorum', () =>
    withTrio({}, async ({ cluster, leader, first, second, texts }) => {
      await damageAndQuarantine(first);
      cluster.network.setNode(second.id, false);
      texts.push(...(await cluster.writeMany('missed-', 5)));
      leader.kill();
      cluster.network.setNode(second.id, true);
      expect(await cluster.write('after')).to.equal(second);
      expect(await second.ledger().texts()).to.deep.equal([...texts, 'after']);
      expect(first.ledger().leaderships).to.deep.equal([]);
    }));

  it('D640: cuts off the snapshot that it is sending, and sends no other', () =>
    withTrio(compacting, async ({ cluster, leader, first, second }) => {
      cluster.network.setNode(first.id, false);
      await cluster.writeMany('missed-', 40, 400);
      second.kill();
      cluster.network.onChunk = (chunk) =>
        leader
          .group()
          .quarantine('a record differs')
          .then(() => chunk);
      cluster.network.setNode(first.id, true);
      await cluster.until('it is quarantined', () => leader.group().isQuarantined);
      await cluster.tick(100);
      expect(first.group().getStats()['snapshotsInstalled']).to.equal(0);
      expect(leader.group().getStats()['snapshotsSent']).to.equal(1);
    }));

  it('serves again in a new term once it is released, even as the only replica', () =>
    withCluster({ nodes: 1 }, async (cluster) => {
      const node = await cluster.write('before');
      const { term } = node.group();
      await node.group().quarantine('a record differs');
      await cluster.tick(50);
      expect(node.group().leaderNode).to.equal(undefined);
      await node.group().endQuarantine();
      await cluster.write('after');
      expect(node.group().term).to.be.above(term);
      node.cutPower(() => 0);
      await node.start();
      expect(node.group().isQuarantined).to.equal(false);
    }));

  it('D643: is not usable as the survivor of a forced recovery', () =>
    withTrio({}, async ({ first }) => {
      await damageAndQuarantine(first);
      first.kill();
      const log = await first.openLog(first.disk, () => undefined);
      const failed = new Promise<never>(() => undefined);
      const [listing] = await new StoppedNode({
        node: first.id,
        log,
        engine: first.engine,
        failed,
      }).list();
      expect(listing?.usable).to.equal(false);
      expect(listing?.reason).to.contain('it is quarantined (a record differs)');
    }));

  it('describes a bounded part of its records, but only until it is rebuilt', () =>
    withTrio({}, async (trio) => {
      const { first } = trio;
      await damageAndQuarantine(first, 'x'.repeat(50_000));
      const key = Buffer.from(getFirstKey(first).subarray(8));
      const keys = [key, ...Array.from({ length: 200 }, () => Buffer.from('absent'))];
      const text = await buildDiagnosis(first.engine, first.group(), keys);
      const { records } = JSON.parse(text ?? '') as { records: unknown[] };
      expect(records).to.have.length(diagnosisRecordsMax);
      expect(records.slice(0, 2)).to.deep.equal([
        {
          key: key.toString('base64'),
          value: btoa('x'.repeat(diagnosisFieldBytesMax)),
          valueBytes: 50_000,
        },
        { key: btoa('absent'), value: null, valueBytes: 0 },
      ]);
      await first.group().requestRebuild();
      await expectRepaired(trio);
      expect(await buildDiagnosis(first.engine, first.group(), keys)).to.equal(undefined);
    }));
});

describe('the rebuild of a quarantined replica', () => {
  for (const role of ['leader', 'first'] as const) {
    const name = role === 'leader' ? 'leader' : 'follower';
    it(`repairs the ${name} of a quiet group, which then becomes quiet again`, () =>
      withTrio({ raft: { quietTicks: 20 } }, async (trio) => {
        const { cluster, [role]: node } = trio;
        const isQuiet = (): boolean => cluster.nodes.every((each) => each.group().status().quiet);
        await cluster.until('the group is quiet', isQuiet);
        await damageAndQuarantine(node);
        await cluster.tick(100);
        expect(await node.ledger().texts()).to.contain('wrong');
        await node.group().requestRebuild();
        await cluster.until('the group is quiet again', isQuiet);
        for (const { running } of cluster.nodes)
          expect(running?.host.allGroups()[0]?.catchUps.isEmpty).to.equal(true);
        await expectRepaired(trio);
      }));
  }

  it('D642: repairs two replicas from the third, one at a time, while writes go on', () =>
    withTrio(compacting, async (trio) => {
      const { cluster, leader, first, second, texts } = trio;
      const damaged = [leader, first];
      cluster.network.onChunk = (chunk) => sleep(cluster.clock, 50).then(() => chunk);
      for (const node of damaged) await damageAndQuarantine(node);
      for (const node of damaged) await node.group().requestRebuild();
      for (let n = 0; n < 60; n++) {
        texts.push(...(await cluster.writeMany(`meanwhile-${n}-`, 2, 200)));
        await cluster.tick();
        expect(damaged.every((node) => node.group().status().restoring)).to.equal(false);
      }
      expect(second.group().getStats()['snapshotsSent']).to.equal(2);
      await expectRepaired(trio);
    }));

  it('D642: waits while another voter is down, even if that voter has the whole log', () =>
    withTrio({}, async (trio) => {
      const { cluster, leader, first, second, texts } = trio;
      second.kill();
      await damageAndQuarantine(first);
      await first.group().requestRebuild();
      await cluster.tick(100);
      texts.push(...(await cluster.writeMany('meanwhile-', 5)));
      expect(leader.group().getStats()['snapshotsSent']).to.equal(0);
      await second.start();
      await expectRepaired(trio);
    }));

  it('waits while the disk of the replica is full', () =>
    withTrio({}, async (trio) => {
      const { cluster, leader, first } = trio;
      let isFull = true;
      if (first.running) first.running.host.refusesBulkData = () => isFull;
      await damageAndQuarantine(first);
      await first.group().requestRebuild();
      await cluster.tick(100);
      expect(leader.group().getStats()['snapshotsSent']).to.equal(0);
      isFull = false;
      await expectRepaired(trio);
    }));

  it('D643: overwrites nothing if all replicas are quarantined, until one is released', () =>
    withTrio({}, async (trio) => {
      const { cluster, leader, first, second } = trio;
      for (const node of [leader, first]) await damageAndQuarantine(node);
      await second.group().quarantine('a mistake');
      for (const node of cluster.nodes) await node.group().requestRebuild();
      await cluster.tick(200);
      for (const node of cluster.nodes)
        expect(node.group().getStats()['snapshotsSent']).to.equal(0);
      await second.group().endQuarantine();
      await expectRepaired(trio);
    }));

  // An install syncs three batches: the restoring marker, the installed marker, and the end of the quarantine.
  for (const sync of [1, 2, 3])
    for (const moment of ['before', 'after'])
      it(`keeps its log and vote through a power cut ${moment} sync ${sync} of the install`, () =>
        withTrio({}, async (trio) => {
          const { cluster, first } = trio;
          await damageAndQuarantine(first);
          await first.group().requestRebuild();
          const { term, vote, lastIndex } = first.group().status();
          const write = first.engine.write.bind(first.engine);
          let syncs = 0;
          first.engine.write = async (batch, options) => {
            if (!options.sync || ++syncs !== sync) return write(batch, options);
            if (moment === 'after') await write(batch, options);
            first.cutPower(cluster.random);
            throw new Error('the power went');
          };
          await cluster.until('the power went', () => first.running === undefined);
          await first.start();
          expect(first.group().status()).to.include({ term, vote, lastIndex });
          expect(first.group().isQuarantined).to.equal(sync < 3 || moment === 'before');
          await expectRepaired(trio);
        }));
});
