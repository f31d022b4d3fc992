import { expect } from 'chai';
import { KiB } from '../../src/runtime/bytes.js';
import { catchUpStallTimeoutMs, type CatchUpPhase } from '../../src/group/catch-ups.js';
import { hashPollTimeoutMs } from '../../src/group/state-hashes.js';
import { timeSliceMs } from '../../src/runtime/time-slice.js';
import { itWithAllCases } from '../support/cases.js';
import { delayScans, longestStall, SlowEngine } from '../support/slow-engine.js';
import { propose, withCluster, type Cluster, type ClusterNode } from './cluster.js';

const compacting = { limits: { durableMarkBytes: 2048, logKeptBytes: 4096 } };

interface Transfer {
  readonly leader: ClusterNode;
  readonly follower: ClusterNode;
  /** The first index of the leader's log after many entries were written during the transfer. */
  readonly firstIndex: number;
  readonly finish: () => void;
}

/** Stalls a snapshot transfer while the leader writes several times its log retention limit. */
async function stuckSnapshot(cluster: Cluster): Promise<Transfer> {
  const leader = await cluster.leader();
  const [follower] = cluster.followers(leader);
  if (follower === undefined) throw new Error('no follower');
  cluster.network.setNode(follower.id, false);
  await cluster.writeMany('missed-', 40, 400);
  let finish = (): void => undefined;
  const finished = new Promise<void>((resolve) => (finish = resolve));
  cluster.network.onChunk = (chunk) => finished.then(() => chunk);
  cluster.network.setNode(follower.id, true);
  await cluster.until('a snapshot is under way', () => follower.group().isRestoring);
  await cluster.writeMany('meanwhile-', 40, 400);
  return { leader, follower, finish, firstIndex: leader.group().status().firstIndex };
}

function phasesAt(leader: ClusterNode): readonly CatchUpPhase[] {
  const groups = leader.running?.host.allGroups() ?? [];
  return groups.flatMap(({ catchUps }) => catchUps.status().map(({ phase }) => phase));
}

function expectGivenUp({ leader, firstIndex }: Transfer, reason: string): void {
  const [phase] = phasesAt(leader);
  expect(phase?.kind === 'givenUp' && phase.reason).to.contain(reason);
  expect(leader.group().status().firstIndex).to.be.above(firstIndex + 20);
}

describe('a Raft follower that needs a snapshot while the leader keeps writing', () => {
  it('R47: catches up with one snapshot, and then the leader compacts its log', () =>
    withCluster(compacting, async (cluster) => {
      const { leader, follower, finish, firstIndex } = await stuckSnapshot(cluster);
      expect(phasesAt(leader).map(({ kind }) => kind)).to.deep.equal(['snapshot']);
      finish();
      await cluster.converge();
      expect(follower.group().getStats()['snapshotsInstalled']).to.equal(1);
      expect(await follower.ledger().texts()).to.have.length(80);
      await cluster.until('nothing is kept for it', () => phasesAt(leader).length === 0);
      expect(leader.group().status().firstIndex).to.be.above(firstIndex + 20);
    }));

  it("R47: continues from the leader's log after the snapshot, even if the entries reach it slowly", () =>
    withCluster(compacting, async (cluster) => {
      const { leader, follower, finish } = await stuckSnapshot(cluster);
      cluster.network.filter = (_from, to, { message }) =>
        to === follower.id && message.type === 'append' ? 'lose' : 'pass';
      finish();
      await cluster.until('it is installed', () => phasesAt(leader)[0]?.kind === 'log');
      await cluster.writeMany('later-', 40, 400);
      cluster.network.filter = () => 'pass';
      await cluster.converge();
      expect(follower.group().getStats()['snapshotsInstalled']).to.equal(1);
    }));

  it('needs no second snapshot when its leader is deposed and elected again', () =>
    withCluster(compacting, async (cluster) => {
      const { leader, follower, finish } = await stuckSnapshot(cluster);
      const other = cluster.followers(leader).find((node) => node !== follower) ?? leader;
      for (const [from, to] of [
        [leader, other],
        [other, leader],
      ] as const) {
        expect(from.group().transferLeadership(to.group().replica)).to.equal(true);
        await cluster.until('the other one leads', () => to.group().isLeader);
        await cluster.writeMany('term-', 10, 400);
      }
      finish();
      await cluster.converge();
      expect(follower.group().getStats()['snapshotsInstalled']).to.equal(1);
    }));

  it('catches up with a second snapshot after the leader aborts a stalled transfer', () =>
    withCluster(compacting, async (cluster) => {
      const transfer = await stuckSnapshot(cluster);
      cluster.clock.stall(catchUpStallTimeoutMs);
      await cluster.tick();
      expectGivenUp(transfer, 'no progress');
      transfer.finish();
      await cluster.converge();
      expect(transfer.follower.group().getStats()['snapshotsInstalled']).to.equal(2);
      await cluster.until('its status is gone', () => phasesAt(transfer.leader).length === 0);
    }));

  it("no longer holds back log compaction once the leader's disk is nearly full, even if no further write arrives", () =>
    withCluster(compacting, async (cluster) => {
      const transfer = await stuckSnapshot(cluster);
      const host = transfer.leader.running?.host;
      if (host !== undefined) host.isNearDiskReserve = () => true;
      await cluster.tick();
      expectGivenUp(transfer, 'disk is nearly full');
    }));

  it("no longer holds back the leader's log compaction once the snapshot transfer fails", () =>
    withCluster(compacting, async (cluster) => {
      const transfer = await stuckSnapshot(cluster);
      cluster.network.setNode(transfer.follower.id, false);
      await cluster.tick(2);
      expectGivenUp(transfer, 'its snapshot failed');
    }));
});

/** Restarts the nodes on slow engines, and writes 5 chunks while the last node is down. */
async function slowNodes(cluster: Cluster): Promise<readonly SlowEngine[]> {
  const engines: SlowEngine[] = [];
  for (const node of cluster.nodes) {
    node.kill();
    engines.push((node.engine = new SlowEngine(cluster.clock)));
    await node.start();
  }
  if (cluster.nodes.length > 1) cluster.network.setNode(cluster.node(3).id, false);
  await cluster.writeMany('large-', 100, 50 * KiB);
  return engines;
}

describe('a replica on a slow disk', () => {
  for (const [work, slow] of [
    ['sends', [0, 1]],
    ['installs', [2]],
  ] as const)
    itWithAllCases(`R48: yields to the event loop while it ${work} a snapshot`, () =>
      withCluster({}, async (cluster) => {
        const engines = await slowNodes(cluster);
        for (const at of slow) Object.assign(engines[at] ?? {}, { blockMs: 20 });
        // Ticks advance the same clock, so they run before the measurement starts.
        let start = (): void => undefined;
        const started = new Promise<void>((resolve) => (start = resolve));
        cluster.network.onChunk = (chunk) => started.then(() => chunk);
        const follower = cluster.node(3);
        cluster.network.setNode(follower.id, true);
        await cluster.until('a snapshot is under way', () => follower.group().isRestoring);
        start();
        const stallMs = await longestStall(cluster.clock, () => cluster.clock.settle());
        expect(follower.group().getStats()['snapshotsInstalled']).to.equal(1);
        // An install ends with two writes and a read, without yielding between them.
        expect(stallMs).to.be.at.most(3 * 20);
      }),
    );

  it('D82: applies nothing until the scan of an outgoing snapshot is open', () =>
    withCluster(compacting, async (cluster) => {
      const leader = await cluster.leader();
      const [follower] = cluster.followers(leader);
      if (follower === undefined) throw new Error('no follower');
      cluster.network.setNode(follower.id, false);
      await cluster.writeMany('missed-', 40, 400);
      delayScans(leader.engine, cluster.clock, 500);
      cluster.network.setNode(follower.id, true);
      await cluster.until('a snapshot is due', () => phasesAt(leader).length > 0);
      const write = propose(leader, 'meanwhile');
      const { appliedIndex } = leader.group();
      await cluster.tick(5);
      expect(leader.group().appliedIndex).to.equal(appliedIndex);
      expect((await cluster.outcome(write)).kind).to.equal('applied');
      await cluster.converge();
    }));

  it('R48: yields to the event loop while it hashes its current state', () =>
    withCluster({ nodes: 1 }, async (cluster) => {
      for (const engine of await slowNodes(cluster)) engine.blockMs = 1;
      const stallMs = await longestStall(cluster.clock, () => cluster.node(1).group().hash());
      expect(stallMs).to.equal(timeSliceMs);
    }));

  for (const isAsked of [true, false])
    it(isAsked ? 'reports the progress of a long hash' : 'stops a hash for which nobody asks', () =>
      withCluster({ nodes: 1 }, async (cluster) => {
        for (const engine of await slowNodes(cluster)) engine.blockMs = hashPollTimeoutMs / 2;
        const group = cluster.node(1).group();
        await propose(cluster.node(1), 'hash');
        const index = group.appliedIndex;
        const progress = new Set<number>();
        for (
          let at = group.hashAt(index);
          isAsked && at.kind === 'pending';
          at = group.hashAt(index)
        ) {
          progress.add(at.hashedBytes);
          await new Promise(setImmediate);
        }
        await cluster.clock.settle();
        expect(group.hashAt(index).kind).to.equal(isAsked ? 'hash' : 'missing');
        expect(progress.size).to.be.at.least(isAsked ? 4 : 0);
      }),
    );
});
