import { expect } from 'chai';
import { createMembership, noReplica, nodeId, replicaId, type Member } from '../../raft/index.js';
import { buildTopologyReply } from '../../src/api/services/admin-service.js';
import { planNextAction } from '../../src/cluster/autopilot/plan.js';
import { desiredMetadataNodes } from '../../src/cluster/decisions.js';
import { nextMembershipStep } from '../../src/cluster/membership-reconciler.js';
import { prepareProposal } from '../../src/cluster/proposal.js';
import { loadConfig, type Config } from '../../src/config/config.js';
import type { MetaCommand } from '../../src/meta/commands/schema.js';
import { applyPatch, diffTopologies } from '../../src/meta/topology/patch.js';
import { decodeTopology, diffTopologyRecords } from '../../src/meta/topology/storage-format.js';
import { emptyTopology, type Topology } from '../../src/meta/topology/topology.js';
import { checkReaderDisk } from '../../src/node/reader-join.js';
import { nextSeedStep } from '../../src/node/seeds/protocol.js';
import { buildReport, emptySeedRecord, type NodeReport } from '../../src/node/seeds/report.js';
import { computeFaultTolerance } from '../../src/overview/fault-tolerance.js';
import { gatherOverview } from '../../src/overview/overview.js';
import { listProblems } from '../../src/overview/problems.js';
import { after, apply, clusterOf, joinOf, reasonOf } from '../meta/clusters.js';
import { createStatus } from '../overview/fake-cluster.js';
import { brief, decided, down, replace, situationOf } from './controller/decision-cases.js';

const joinReader = (id: number): MetaCommand => ({
  ...joinOf(id, { labels: { zone: 'far' } }),
  role: 'reader',
});
const plain = clusterOf(3, { shards: 1, level: 8 });
/** Shard 1 has its voters on nodes 1 to 3, and the learners 7 and 8 on the readers 4 and 5. */
const topology = after(plain, joinReader(4), joinReader(5));
const split = { kind: 'splitShard', shard: 1, into: 2, nowMs: 1 } as const;

function listReaders({ shards }: Topology): readonly string[] {
  return shards.map(({ readers = [] }) =>
    readers.map(({ replica, node }) => `${replica}@${node}`).join(' '),
  );
}

describe('read replicas in the topology', () => {
  it('get a learner of every shard, also of a new one, until they are removed', () => {
    const grown = after(topology, split);
    expect(listReaders(grown)).to.deep.equal(['7@4 8@5', '12@4 13@5']);
    const removed = after(grown, { kind: 'removeNode', node: 4, force: false, nowMs: 2 });
    expect(listReaders(removed)).to.deep.equal(['8@5', '13@5']);
  });

  it('survive storage and patches, with and without manual changes', () => {
    for (const each of [
      topology,
      after(topology, { kind: 'manualChange', change: split, nowMs: 1 }),
    ]) {
      const records = [...diffTopologyRecords(emptyTopology, each)];
      expect(decodeTopology(records.map(([key, text]) => [key, text ?? '']))).to.deep.equal(each);
      expect(applyPatch(plain, JSON.stringify(diffTopologies(plain, each)))).to.deep.equal(each);
    }
  });

  it('D667: take no voter or leadership, and keep their role', () => {
    const commands: readonly MetaCommand[] = [
      { kind: 'addReplica', shard: 1, node: 4 },
      { kind: 'removeReplica', shard: 1, node: 4 },
      { kind: 'setLeader', shard: 1, node: 4 },
      { kind: 'setMetadata', nodes: [1, 2, 4] },
      { kind: 'drain', node: 1, to: 4, nowMs: 1 },
      { kind: 'createShard', replication: 1, placement: [[4]] },
      replace(1, 4),
      joinOf(4),
      joinReader(3),
    ];
    for (const command of commands)
      expect(reasonOf(apply(topology, command).result), command.kind).to.equal('badNode');
    expect(reasonOf(apply(topology, { kind: 'createShard', replication: 4 }).result)).to.equal(
      'notEnoughHosts',
    );
    expect(desiredMetadataNodes(situationOf({ topology }))).to.equal(undefined);
    expect(decided({ topology: after(topology, down(3)), silent: { 3: 1e6 } })).to.deep.equal([]);
  });

  it('D667: do not change the plan of the autopilot, although they are new and report no figures', () => {
    const uneven = after(clusterOf(3, { level: 8 }), joinOf(4));
    const measured = situationOf({ topology: uneven }).figures;
    const figures = measured && { ...measured, wallMs: 1e9 };
    const plan = planNextAction(
      after(uneven, { ...joinOf(5), role: 'reader', nowMs: 1e9 }),
      figures,
    );
    expect(plan.kind).to.equal('ready');
    expect(plan).to.have.property('what').that.contains('node 4');
  });

  it('D666: do not delay an upgrade while they are away', () => {
    const proposal = { command: { kind: 'setLevel', level: 9 }, ifVersion: 0 } as const;
    const upgrade = (readerLevel?: number): unknown =>
      prepareProposal(proposal, {
        topology,
        hasTls: false,
        getNodeLevel: (id) => (id > 3 ? readerLevel : 9),
      });
    expect(() => upgrade()).not.to.throw();
    expect(() => upgrade(8)).to.throw('node 4 runs a binary');
  });

  it('D666: are reconciled beside the voters, and neither waits for the other', () => {
    const member = (id: number): Member => ({ id: replicaId(id), node: nodeId(id) });
    const reader: Member = { ...member(9), isReader: true };
    const plan = (voters: number[], learners: Member[], readers: number[]): unknown => {
      const membership = { index: 1, membership: createMembership(voters.map(member), learners) };
      const [replicas = [], wanted = []] = [[1, 2], readers].map((ids) =>
        ids.map((id) => ({ replica: replicaId(id), node: nodeId(id) })),
      );
      const step = nextMembershipStep(
        {
          id: replicaId(1),
          role: 'leader',
          commitIndex: 1,
          transferTo: noReplica,
          membership,
        },
        { replicas, readers: wanted, nextReplicaId: 10, isConnected: (node) => node !== 9 },
      );
      return step?.kind === 'change' ? [step.change.addLearners, step.change.remove] : step;
    };
    expect(plan([1], [member(2)], [9])).to.deep.equal([[reader], []]);
    expect(plan([1, 2, 3], [reader], [9])).to.deep.equal([[], [3]]);
    expect(plan([1, 2], [reader], [9])).to.equal(undefined);
    expect(plan([1, 2], [reader], [])).to.deep.equal([[], [9]]);
  });

  it('D668: start empty after a forced recovery, and the survivor passes its vote on', () => {
    let now = after(topology, {
      kind: 'recoverGroup',
      group: 1,
      generation: 9,
      members: [{ replica: 7, node: 4 }],
    });
    expect(listReaders(now)).to.deep.equal(['9@5']);
    const steps: string[] = [];
    for (let round = 0; round < 4; round++) {
      const commands = decided({ topology: now });
      steps.push(...commands.map(brief));
      now = after(now, ...commands);
    }
    expect(steps.slice(0, 3)).to.deep.equal(['shard 1: + 1', 'shard 1: + 2', 'shard 1: 4 -> 3']);
    expect(listReaders(now)).to.deep.equal(['13@4 9@5']);
  });

  it('keep the learners that a shard reports after a recovery of the metadata group', () => {
    const members = [...(topology.shards[0]?.replicas ?? [])];
    const reported = after(topology, {
      kind: 'recoverGroup',
      group: 1,
      generation: 9,
      members,
      readers: [7],
    });
    expect(listReaders(reported)).to.deep.equal(['7@4 9@5']);
  });

  it('D667: cause only warnings, and count in no failure domain', async () => {
    const reply = buildTopologyReply(after(topology, joinReader(6)));
    const overview = await gatherOverview(reply, ({ nodeId: id }) =>
      id === 4
        ? Promise.reject(new Error('refused'))
        : Promise.resolve({ ...createStatus(reply, id), diskFull: id === 6, laggingShards: [1] }),
    );
    expect(listProblems(overview).map(({ severity, kind }) => `${severity} ${kind}`)).to.deep.equal(
      ['warning reader_unreachable', 'warning reader_lagging', 'warning reader_disk_low'],
    );
    expect(computeFaultTolerance(overview)).to.include({ nodes: 1, zones: null });
  });
});

describe('a node that joins as a read replica', () => {
  const load = (flags: object): Config =>
    loadConfig({
      flags: { clusterId: 'test', dataDirectory: 'data', role: 'reader', ...flags },
      environment: {},
      file: undefined,
    });
  const report = (config: Config, identity = ''): NodeReport =>
    buildReport(config, {
      directoryId: Buffer.alloc(16),
      nodeId: 0,
      identity,
      record: emptySeedRecord,
    });

  it('cannot be a seed or a first node, or have instances', () => {
    expect(() => load({ seeds: '127.0.0.1:7400' })).to.throw('cannot be a seed');
    expect(() => load({ nodeId: 1, initialCluster: '1=a:1/a:2' })).to.throw('use join instead');
    expect(() => load({ join: 'a:1', instances: 2 })).to.throw('each instance');
    const config = load({ role: 'voter', seeds: 'r:1' });
    const answer = {
      kind: 'report',
      address: 'r:1',
      report: report(load({ seeds: 'a:1' }), 'test/1'),
    } as const;
    expect(nextSeedStep({ config, own: report(config), answers: [answer] }))
      .to.have.property('reason')
      .that.contains('r:1 is a read replica');
  });

  it('is refused if its disk cannot hold all shards', async () => {
    const groups = createStatus(buildTopologyReply(plain), 1).groups.map((group) => ({
      ...group,
      bytes: 2048,
    }));
    const check = (usableDiskBytes: number): Promise<Error | undefined> =>
      checkReaderDisk({ directoryId: Buffer.alloc(16), usableDiskBytes }, plain, () =>
        Promise.resolve({ groups }),
      );
    expect((await check(1024))?.message).to.match(/take 2.0 KiB.*only 1.0 KiB.*larger disk/);
    expect(await check(4096)).to.equal(undefined);
  });
});
