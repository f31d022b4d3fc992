/** Counts the round trips of a Raft group across three zones, on the manual clock. */
import { expect } from 'chai';
import { replicaId } from '../../raft/index.js';
import { KiB } from '../../src/runtime/bytes.js';
import { itWithAllCases } from '../support/cases.js';
import { Cluster, propose, quickRaft, readIndex } from './cluster.js';

/** The round trips by the sum of the two node ids: 10 ms for 1 and 2, 150 ms for 1 and 3, and 40 ms for 2 and 3. */
const roundTripsMs: Readonly<Record<number, number>> = { 3: 10, 4: 150, 5: 40 };
const stepMs = 5;
/** These are the server's default times, in the ticks of the test cluster. */
const raft = { electionTicks: 40, heartbeatTicks: 10, quietTicks: 500, busyAfter: 3 };

describe('a group whose zones are 10, 40 and 150 ms apart', function () {
  this.timeout(600_000);
  let cluster: Cluster;
  beforeEach(async () => {
    cluster = await Cluster.start({ raft, limits: { logKeptBytes: 8192 * KiB } });
    cluster.network.findRoundTripMs = (from, to) => roundTripsMs[from + to] ?? 0;
  });
  afterEach(() => cluster.close());

  /** Advances the clock until the condition holds or `msMax` have passed, and returns that time. */
  async function pass(msMax: number, isDone = (): boolean => false): Promise<number> {
    let ms = 0;
    for (await cluster.clock.settle(); ms < msMax && !isDone(); ms += stepMs) {
      cluster.clock.jump(stepMs);
      await cluster.clock.settle();
    }
    return ms;
  }

  async function measureMs(request: Promise<{ kind: string }>): Promise<number> {
    let kind: string | undefined;
    void request.then((outcome) => (kind = outcome.kind));
    const ms = await pass(1000, () => kind !== undefined);
    expect(kind).to.be.oneOf(['applied', 'ready']);
    return ms;
  }

  async function elect(node: number): Promise<void> {
    const leader = await cluster.write('first');
    if (leader.id !== node) leader.group().transferLeadership(replicaId(node));
    await pass(1000);
    expect(cluster.node(node).group().isLeader).to.equal(true);
  }

  for (const [node, nearestMs] of [
    [1, 10],
    [2, 10],
    [3, 40],
  ] as const)
    it(`writes and reads in one round trip to the nearest zone while node ${node} leads`, async () => {
      await elect(node);
      expect(await measureMs(propose(cluster.node(node), 'a'))).to.equal(nearestMs);
      expect(await measureMs(readIndex(cluster.node(node)))).to.equal(nearestMs);
    });

  it('reads on a follower in one round trip to the leader', async () => {
    await elect(1);
    expect(await measureMs(readIndex(cluster.node(2)))).to.equal(10);
    expect(await measureMs(readIndex(cluster.node(3)))).to.equal(150);
  });

  itWithAllCases('holds no election while it is idle, quiet or loaded', async () => {
    await elect(1);
    const { term } = cluster.node(1).group();
    await pass(8000);
    for (let n = 0; n < 300; n++)
      expect(await measureMs(propose(cluster.node(1), `${n}`))).to.equal(10);
    expect(cluster.nodes.map((node) => node.group().term)).to.eql([term, term, term]);
  });

  itWithAllCases(
    'sends a full window of its log in each round trip to a follower that catches up',
    async () => {
      const windows = 8;
      await elect(1);
      const [leader, far] = [cluster.node(1), cluster.node(3)];
      cluster.network.setNode(far.id, false);
      await cluster.writeMany('entry', windows * 16, quickRaft.inflightBytesMax / 16);
      cluster.network.setNode(far.id, true);
      const ms = await pass(10_000, () => far.group().appliedIndex === leader.group().appliedIndex);
      // The wait for a heartbeat, its reply and the probe take up to three further round trips.
      expect(ms).to.be.at.most((windows + 3) * 150);
    },
  );
});
