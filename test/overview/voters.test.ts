import { expect } from 'chai';
import type { GroupStatusMessage } from '../../proto/messages.js';
import { formatGroupRow } from '../../src/cli/cluster/cluster-status.js';
import { computeFaultTolerance } from '../../src/overview/fault-tolerance.js';
import { gatherOverview, holdsReplica, type GroupOverview } from '../../src/overview/overview.js';
import { listProblems, type Problem } from '../../src/overview/problems.js';
import { createStatus, createTopologyReply } from './fake-cluster.js';

interface Situation {
  /** The nodes that the topology lists for shard 1. */
  readonly listed: number[];
  /** The real members, with the leader first. */
  readonly voters: number[];
  readonly learners?: number[];
  readonly silent?: readonly number[];
  readonly changes?: Readonly<Record<number, Partial<GroupStatusMessage>>>;
}

interface Judgement {
  readonly shard: GroupOverview;
  readonly problem: Problem | undefined;
  /** The cells `nodes`, `replicas`, `lag` and `keys` of the shard's row. */
  readonly cells: readonly string[];
  readonly survives: number;
}

/** Judges shard 1 of a cluster with eight nodes, whose metadata group is on the last three. */
async function judge(situation: Situation): Promise<Judgement> {
  const { listed, voters, learners = [], silent = [], changes = {} } = situation;
  const base = { ...createTopologyReply(8, 1), metadataNodes: [6, 7, 8] };
  const placeOn = (nodes: number[]): typeof base => ({
    ...base,
    shards: base.shards.map((shard) => ({ ...shard, nodes, replication: nodes.length })),
  });
  const overview = await gatherOverview(placeOn(listed), async ({ nodeId }) => {
    if (silent.includes(nodeId)) throw new Error('refused');
    const status = createStatus(placeOn([...voters, ...learners]), nodeId);
    const real = { voters, voterReplicas: voters, learners, ...changes[nodeId] };
    const groups = status.groups.map((each) => (each.groupId === 1 ? { ...each, ...real } : each));
    return { ...status, groups };
  });
  const shard = overview.groups[1];
  if (shard === undefined) throw new Error('there is no shard');
  return {
    shard,
    problem: listProblems(overview).find(({ subject }) => subject.kind === 'group'),
    cells: formatGroupRow(shard, '')
      .slice(3)
      .map((cell) => cell.replaceAll(/\x1b\[[\d;]+m/g, '')),
    survives: computeFaultTolerance(overview).nodes,
  };
}

describe('the health of a shard whose voters differ from the topology', () => {
  it('D855: is degraded while its only listed replica is still copying, and names the node to keep', async () => {
    const { shard, problem, cells } = await judge({ listed: [2], voters: [1], learners: [2] });
    expect(problem).to.include({
      kind: 'replicas_missing',
      text: 'shard 1: 0 of 1 replicas: node 2 is catching up with the leader, node 1 is leaving but still votes',
    });
    expect(problem?.remedy).to.match(/^Keep node 1 running/);
    expect(cells.slice(0, 2)).to.deep.equal(['2 (1)', '0 of 1']);
    expect([1, 2, 3].map((node) => holdsReplica(shard, node))).to.deep.equal([true, true, false]);
  });

  it('D855: is degraded while two of three listed replicas are still copying', async () => {
    const { problem } = await judge({ listed: [3, 4, 5], voters: [1, 2, 3], learners: [4, 5] });
    expect(problem?.text).to.contain('1 of 3 replicas');
    expect(problem?.remedy).to.match(/^Keep nodes 1 and 2 running/);
  });

  it('is good while one of three replicas moves, unless the leaving voter fails', async () => {
    const moving = { listed: [1, 2, 4], voters: [1, 2, 3], learners: [4] };
    const { problem, cells, survives } = await judge(moving);
    expect([problem, survives]).to.deep.equal([undefined, 1]);
    expect(cells.slice(0, 2)).to.deep.equal(['1 2 4 (3)', '3 of 3']);
    const failed = await judge({ ...moving, silent: [3] });
    expect(failed.problem?.text).to.match(/2 of 3 replicas: .*node 3 does not answer/);
    expect(failed.survives).to.equal(0);
  });

  for (const role of ['leader', 'preCandidate'])
    it(`D855: is critical if its majority needs unlisted voters that are down, as a ${role} reports`, async () => {
      const changes = { 1: { role } };
      const { problem } = await judge({ listed: [1], voters: [1, 2, 3], silent: [2, 3], changes });
      expect(problem?.kind).to.equal('no_quorum');
      expect(problem?.remedy).to.contain('Start their nodes');
    });

  it('D855: does not count a voter whose next entry the leader has discarded', async () => {
    const judgeWith = (lastIndex: number): Promise<Judgement> => {
      const changes = { 1: { firstIndex: 6 }, 3: { lastIndex } };
      return judge({ listed: [1, 2, 3], voters: [1, 2, 3], changes });
    };
    const { problem, survives } = await judgeWith(4);
    expect(problem?.text).to.equal('shard 1: 2 of 3 replicas: node 3 waits for a snapshot');
    expect(survives).to.equal(0);
    expect(await judgeWith(5)).to.include({ problem: undefined, survives: 1 });
  });

  it('D855: does not take the empty successor of a lost replica for that voter', async () => {
    const changes = { 3: { replicaId: 13, lastIndex: 0 } };
    const { shard, survives } = await judge({ listed: [1, 2, 3], voters: [1, 2, 3], changes });
    expect([shard.availableNodes, survives]).to.deep.equal([[1, 2], 0]);
  });

  it('D855: needs a majority of both halves of a joint configuration', async () => {
    const changes = { 1: { voters: [1, 2, 3], outgoingVoters: [1, 2, 3, 4] } };
    const joint = { listed: [1, 2, 3], voters: [1, 2, 3, 4], changes };
    expect((await judge(joint)).survives).to.equal(1);
    expect((await judge({ ...joint, silent: [4] })).survives).to.equal(0);
    expect((await judge({ ...joint, silent: [3, 4] })).problem?.kind).to.equal('no_quorum');
  });

  it('shows the keys of a follower while a new leader is still applying its log', async () => {
    const changes = { 1: { appliedIndex: 3, keys: 1 } };
    const { cells } = await judge({ listed: [1, 2, 3], voters: [1, 2, 3], changes });
    expect(cells.slice(2)).to.deep.equal(['6', '5']);
  });
});
