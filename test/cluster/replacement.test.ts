import { expect } from 'chai';
import { noReplica, replicaId, type Message } from '../../raft/index.js';
import { Call } from '../../src/shard/base/call.js';
import { shardId, withShardCluster, type ShardCluster, type ShardNode } from './shard-cluster.js';
import { tickMs } from '../group/cluster.js';

/**
 * Ticks until a removed replica is deleted. Nodes check the topology once a second; deletion takes
 * ten checks, and two more add a margin.
 */
const farewellTicks = 1200;

async function leaderOf(cluster: ShardCluster): Promise<ShardNode> {
  await cluster.until('somebody leads', () => cluster.leader !== undefined);
  const { leader } = cluster;
  if (leader === undefined) throw new Error('nobody leads');
  return leader;
}

async function followerOf(cluster: ShardCluster): Promise<ShardNode> {
  const leader = await leaderOf(cluster);
  const follower = cluster.nodes.find((node) => node !== leader && node.shard !== undefined);
  if (follower === undefined) throw new Error('no follower');
  return follower;
}

/** Checks that the node has deleted the replica, but remembers its id. */
async function expectGone(cluster: ShardCluster, node: ShardNode, replica: number): Promise<void> {
  await cluster.until(`replica ${replica} is gone`, async () => {
    const { floor } = await node.recoverable();
    return node.shard === undefined && floor >= replica;
  });
  await cluster.until(
    'its range is empty',
    async () => (await node.pairsOf(replica)).length === 0,
    5,
  );
  expect(await node.recoverable()).to.deep.equal({ replica: undefined, floor: replica });
}

/** Checks that all replicas have every acknowledged write, and that no node has stopped. */
async function expectWhole(cluster: ShardCluster): Promise<void> {
  expect(await cluster.read()).to.deep.equal(cluster.written);
  const applied = (): Set<number | undefined> =>
    new Set(cluster.replicas.map(({ node }) => cluster.node(node).shard?.group.appliedIndex));
  await cluster.until('all have applied the same', () => applied().size === 1);
  const hashes = await Promise.all(
    cluster.replicas.map(async ({ node }) => (await cluster.node(node).shard?.group.hash())?.hash),
  );
  expect(new Set(hashes).size).to.equal(1);
  for (const { fatal } of cluster.nodes) expect(fatal).to.equal(undefined);
}

describe('replica replacement', () => {
  it('does not serve requests from a removed replica whose node comes back', () =>
    withShardCluster({}, async (cluster) => {
      const [from, to] = [await followerOf(cluster), cluster.spare];
      from.kill();
      const replica = cluster.replace(from, to);
      await cluster.until('the members are those of the topology', () => cluster.isAsWanted);
      cluster.end('done');
      await from.start();
      // The replica exists but hears from no member, so requests must go to another node.
      expect(from.shard?.group.replica).to.equal(replica.old);
      expect(from.running?.shards.findServingShard(shardId)).to.equal(undefined);
      expect(to.running?.shards.findServingShard(shardId)?.group.replica).to.equal(replica.new);
      await expectGone(cluster, from, replica.old);
    }));

  it('serves from the old replica only while it leads, and from the new one once it is a voter', () =>
    withShardCluster({}, async (cluster) => {
      await cluster.write(60);
      const answers = (node: ShardNode): boolean =>
        node.running?.shards.findServingShard(shardId) !== undefined;
      const votes = (node: ShardNode): boolean => {
        const { incoming = [] } = node.shard?.group.membership.membership ?? {};
        return incoming.includes(replicaId(node.shard?.group.replica ?? 0));
      };
      for (const from of [await followerOf(cluster), await leaderOf(cluster)]) {
        const to = cluster.spare;
        cluster.replace(from, to);
        await cluster.until('the members are those of the topology', () => {
          expect(answers(from)).to.equal(from.shard?.group.isLeader === true);
          if (answers(to)) expect(votes(to)).to.equal(true);
          return cluster.isAsWanted && answers(to);
        });
        // Raft has removed the replica, but the topology still names it.
        expect(answers(from)).to.equal(false);
        cluster.end('done');
        await cluster.until('it is gone', () => from.shard === undefined);
      }
    }));

  it("adds a learner, sends it a snapshot, promotes it to voter, and deletes the old replica's data", () =>
    withShardCluster({}, async (cluster) => {
      await cluster.write(60);
      const [from, to] = [await followerOf(cluster), cluster.spare];
      const replica = cluster.replace(from, to);
      let wasLearner = false;
      await cluster.until('the members are those of the topology', () => {
        const status = cluster.leader?.shard?.group.status();
        const { learners = [], incoming = [] } = status?.membership.membership ?? {};
        wasLearner ||= learners.includes(replicaId(replica.new));
        // The old replica stays a voter until its replacement is one.
        if (!incoming.includes(replicaId(replica.new)))
          expect(incoming).to.include(replicaId(replica.old));
        return cluster.isAsWanted;
      });
      expect(wasLearner).to.equal(true);
      expect(to.shard?.group.getStats()['snapshotsInstalled']).to.equal(1);
      await cluster.write(5);
      // The operation is still running, and could be cancelled.
      await cluster.tick(farewellTicks);
      expect(from.shard?.group.replica).to.equal(replica.old);
      cluster.end('done');
      await expectGone(cluster, from, replica.old);
      await expectWhole(cluster);
    }));

  it('transfers leadership first when the leader is being replaced, and continues under the new leader', () =>
    withShardCluster({}, async (cluster) => {
      await cluster.write(20);
      const [from, to] = [await leaderOf(cluster), cluster.spare];
      const replica = cluster.replace(from, to);
      let terms = 0;
      await cluster.until('the members are those of the topology', () => {
        terms = Math.max(terms, cluster.leader?.shard?.group.term ?? 0);
        return cluster.isAsWanted;
      });
      expect(cluster.leader).to.not.equal(from);
      cluster.end('done');
      await expectGone(cluster, from, replica.old);
      await cluster.write(3);
      await expectWhole(cluster);
    }));

  it('D01: no late message, stale topology or restart resurrects a removed replica', () =>
    withShardCluster({}, async (cluster) => {
      const [from, to] = [await followerOf(cluster), cluster.spare];
      const before = cluster.topology;
      const replica = cluster.replace(from, to);
      await cluster.until('the members are as wanted', () => cluster.isAsWanted);
      cluster.end('done');
      await expectGone(cluster, from, replica.old);
      const expectNothing = async (): Promise<void> => {
        const { running } = await leaderOf(cluster);
        const message: Message = {
          type: 'append',
          from: cluster.replicas[0]?.replica ?? replicaId(1),
          to: replicaId(replica.old),
          term: 1e6,
          prevIndex: 0,
          prevTerm: 0,
          commit: 0,
          entries: [],
        };
        running?.transport.send(from.id, { group: shardId, generation: 0, message });
        await cluster.tick(120);
        expect(from.running?.host.statistics()).to.include({ groups: 0, unknownGroup: 1 });
        expect((await from.pairsOf(replica.old)).length).to.equal(0);
        expect(from.fatal).to.equal(undefined);
      };
      await expectNothing();
      // The node's cached topology predates the replacement, and still lists its old replica.
      from.kill();
      await from.start(before);
      await expectNothing();
    }));

  it('D06: keeps the old replica voting while the node of its replacement is down', () =>
    withShardCluster({}, async (cluster) => {
      const [from, to] = [await followerOf(cluster), cluster.spare];
      to.kill();
      const replica = cluster.replace(from, to);
      cluster.end('done');
      await cluster.tick(Math.ceil(20_000 / tickMs));
      expect(from.shard?.group.replica, 'it still votes').to.equal(replica.old);
      await to.start();
      await cluster.until('the members are as wanted', () => cluster.isAsWanted);
      await expectGone(cluster, from, replica.old);
    }));

  it('D01: gives a replica that moves back to its former node a new id, and deletes the old data', () =>
    withShardCluster({}, async (cluster) => {
      const [from, to] = [await followerOf(cluster), cluster.spare];
      const first = cluster.replace(from, to);
      await cluster.until('the members are as wanted', () => cluster.isAsWanted);
      cluster.end('done');
      // The old replica still exists when the next replacement begins.
      const second = cluster.replace(to, from);
      await cluster.until('the members are as wanted again', () => cluster.isAsWanted);
      cluster.end('done');
      await expectGone(cluster, to, first.new);
      expect(from.shard?.group.replica).to.equal(second.new);
      expect(await from.recoverable()).to.deep.equal({ replica: second.new, floor: first.old });
      expect((await from.pairsOf(first.old)).length).to.equal(0);
      await expectWhole(cluster);
    }));

  it('D01: finishes deleting the old data when the node restarts after being killed', () =>
    withShardCluster({}, async (cluster) => {
      const [from, to] = [await followerOf(cluster), cluster.spare];
      const replica = cluster.replace(from, to);
      await cluster.until('the members are as wanted', () => cluster.isAsWanted);
      from.engine.clear = () => {
        from.kill();
        return new Promise(() => undefined);
      };
      cluster.end('done');
      await cluster.until('it was killed', () => from.running === undefined);
      expect(await from.recoverable()).to.deep.equal({ replica: undefined, floor: replica.old });
      expect((await from.pairsOf(replica.old)).length).to.be.greaterThan(0);
      await from.start();
      expect((await from.pairsOf(replica.old)).length).to.equal(0);
      await expectWhole(cluster);
    }));

  it('deletes no replica because of a topology that predates the replica', () =>
    withShardCluster({}, async (cluster) => {
      const [from, to] = [await followerOf(cluster), cluster.spare];
      const before = cluster.topology;
      const replica = cluster.replace(from, to);
      await cluster.until('the members are as wanted', () => cluster.isAsWanted);
      for (const node of cluster.nodes) {
        node.kill();
        await node.start(before);
      }
      // Lets another replica lead, as a leader would not be removed anyway.
      await cluster.until('another one leads', () => {
        if (cluster.leader === to) to.shard?.group.transferLeadership(noReplica);
        return cluster.leader !== undefined && cluster.leader !== to;
      });
      await cluster.tick(farewellTicks);
      expect(to.shard?.group.replica).to.equal(replica.new);
      const { incoming = [] } = cluster.leader?.shard?.group.status().membership.membership ?? {};
      expect(incoming).to.include(replicaId(replica.new));
      await expectWhole(cluster);
    }));

  it('restores the old members and drops the new replica when cancelled before it completes', () =>
    withShardCluster({}, async (cluster) => {
      await cluster.write(20);
      const [from, to] = [await followerOf(cluster), cluster.spare];
      const keeps = from.shard?.group.replica;
      cluster.network.setNode(to.id, false);
      const replica = cluster.replace(from, to);
      await cluster.tick(300);
      cluster.end('cancelled');
      await cluster.until('the members are those of before', () => cluster.isAsWanted);
      await expectGone(cluster, to, replica.new);
      cluster.network.setNode(to.id, true);
      expect(from.shard?.group.replica).to.equal(keeps);
      await expectWhole(cluster);
    }));

  for (const quietTicks of [0, 50]) {
    it(`R22: a replica removed while offline cannot disrupt the group (${quietTicks ? 'quiet' : 'never quiet'})`, () =>
      withShardCluster({ quietTicks }, async (cluster) => {
        const [from, to] = [await followerOf(cluster), cluster.spare];
        from.kill();
        const replica = cluster.replace(from, to);
        await cluster.until('the members are as wanted', () => cluster.isAsWanted);
        cluster.end('done');
        // Waits until the preferred (first) replica has taken over leadership.
        await cluster.tick(400);
        const { leader } = cluster;
        const term = leader?.shard?.group.term;
        await from.start();
        await cluster.tick(200);
        await expectGone(cluster, from, replica.old);
        expect(cluster.leader).to.equal(leader);
        expect(cluster.leader?.shard?.group.term).to.equal(term);
        await expectWhole(cluster);
      }));
  }

  it("D798: moves an only replica back to a node that was offline when it lost the shard's earlier one", () =>
    withShardCluster({ replicas: 2 }, async (cluster) => {
      await cluster.write(5);
      const [home, away] = [await followerOf(cluster), await leaderOf(cluster)];
      const { spare } = cluster;
      cluster.change({ kind: 'addReplica', shard: 1, node: spare.id });
      await cluster.until('there are three voters', () => cluster.isAsWanted);
      home.kill();
      for (const { id: node } of [home, spare]) {
        cluster.change({ kind: 'removeReplica', shard: 1, node });
        await cluster.until('the replica has left', () => cluster.isAsWanted);
      }
      cluster.replace(away, home);
      await home.start();
      await cluster.tick(farewellTicks);
      await cluster.until('the members are as wanted', () => cluster.isAsWanted);
      await expectWhole(cluster);
    }));

  it('D798: keeps a voter that the topology has dropped while its group has no leader', () =>
    withShardCluster({}, async (cluster) => {
      await cluster.write(5);
      const [leaving, { spare }] = [await followerOf(cluster), cluster];
      const others = cluster.nodes.filter((node) => node !== leaving && node !== spare);
      // The new replica cannot catch up, so the old one is still a voter when the others fail.
      spare.kill();
      cluster.change({ kind: 'addReplica', shard: 1, node: spare.id });
      cluster.change({ kind: 'removeReplica', shard: 1, node: leaving.id });
      const replica = leaving.shard?.group.replica ?? 0;
      for (const node of others) node.kill();
      await cluster.tick(farewellTicks);
      // One of the two is enough for a quorum only with the vote of the old replica.
      await others[0]?.start();
      await cluster.write(5);
      for (const node of [others[1], spare]) await node?.start();
      await cluster.until('the members are as wanted', () => cluster.isAsWanted);
      await cluster.tick(farewellTicks);
      await expectGone(cluster, leaving, replica);
      await expectWhole(cluster);
    }));

  it('D831: keeps a withdrawn learner that has missed its promotion', () =>
    withShardCluster({ replicas: 1 }, async (cluster) => {
      await cluster.write(5);
      const [leader, { spare }] = [await leaderOf(cluster), cluster];
      const countVoters = (node: ShardNode): number | undefined =>
        node.shard?.group.status().membership.membership.incoming.length;
      // The link loses everything that the leader sends once it has appended the promotion.
      cluster.network.filter = () => (countVoters(leader) === 1 ? 'pass' : 'lose');
      cluster.change({ kind: 'addReplica', shard: 1, node: spare.id });
      await cluster.until('the leader has promoted it', () => countVoters(leader) === 2);
      const replica = spare.shard?.group.replica ?? 0;
      cluster.change({ kind: 'removeReplica', shard: 1, node: spare.id });
      await cluster.tick(farewellTicks);
      expect(countVoters(spare), 'its own log calls it a learner').to.equal(1);
      cluster.network.filter = () => 'pass';
      await cluster.until('the members are as wanted', () => cluster.isAsWanted);
      await cluster.write(5);
      await expectGone(cluster, spare, replica);
      await expectWhole(cluster);
    }));

  it('D23: fails a running scan on the old replica instead of truncating it', () =>
    withShardCluster({}, async (cluster) => {
      await cluster.write(5);
      const [from, to] = [await followerOf(cluster), cluster.spare];
      let isFresh = false;
      from.shard?.group.readIndex({ lease: false }, ({ kind }) => {
        isFresh = kind === 'ready';
      });
      await cluster.until('it serves reads', () => isFresh);
      cluster.replace(from, to);
      await cluster.until('the members are as wanted', () => cluster.isAsWanted);
      const answer = scanAfterClear(from);
      cluster.end('done');
      await cluster.until('it is gone', () => from.shard === undefined);
      await cluster.tick(5);
      expect(await answer).to.equal('KV_UNAVAILABLE');
    }));

  for (const victim of ['the leader', 'the new replica', 'the old replica', 'all'] as const) {
    it(`completes despite kill -9 of ${victim} at any moment`, () => killing(victim)).timeout(
      600_000,
    );
  }
});

/** Starts a scan that reads the engine only after the next clear, and returns its result. */
function scanAfterClear({ engine, shard }: ShardNode): Promise<string> {
  let cleared: () => void = () => undefined;
  const gone = new Promise<void>((resolve) => (cleared = resolve));
  const clear = engine.clear.bind(engine);
  engine.clear = async (range) => {
    await clear(range);
    cleared();
  };
  const iterate = engine.iterate.bind(engine);
  engine.iterate = (options) => ({
    next: async () => {
      await gone;
      const iterator = iterate(options);
      const page = await iterator.next();
      await iterator.close();
      return page;
    },
    close: () => Promise.resolve(),
  });
  return new Promise((resolve) => {
    shard?.shard.scan(
      {
        prefix: new Uint8Array(),
        slot: undefined,
        cursor: undefined,
        afterKey: undefined,
        bytesMax: 1e6,
        lengthMax: 1000,
        keysOnly: false,
        level: { kind: 'stale', maxStalenessMs: Infinity },
      },
      new Call(),
      (error, page) => {
        resolve(error?.code ?? `${page?.kvs.length ?? 0} pairs`);
      },
    );
  });
}

type Victim = 'the leader' | 'the new replica' | 'the old replica' | 'all';

/** Kills a node at the phases of a replacement: learner, snapshot, promotion, removal, deletion. */
async function killing(victim: Victim): Promise<void> {
  for (let moment = 0; moment < 6; moment++) {
    await withShardCluster({ seed: moment + 1 }, async (cluster) => {
      await cluster.write(20);
      const [from, to] = [await (moment % 2 ? leaderOf : followerOf)(cluster), cluster.spare];
      const replica = cluster.replace(from, to);
      const chosen = async (): Promise<readonly ShardNode[]> => {
        if (victim === 'all') return cluster.nodes;
        if (victim === 'the leader') return [await leaderOf(cluster)];
        return [victim === 'the new replica' ? to : from];
      };
      for (let kills = 0; kills < 3; kills++) {
        await cluster.tick(1 + (cluster.random() % (kills === 0 ? 120 : 60)));
        const victims = await chosen();
        for (const node of victims) node.kill();
        await cluster.tick(cluster.random() % 40);
        for (const node of victims) await node.start();
        await cluster.write(2);
      }
      await cluster.until('the members are as wanted', () => cluster.isAsWanted);
      cluster.end('done');
      if (victim === 'all') for (const node of cluster.nodes) node.kill();
      if (victim === 'all') for (const node of cluster.nodes) await node.start();
      await expectGone(cluster, from, replica.old);
      await expectWhole(cluster);
    });
  }
}
