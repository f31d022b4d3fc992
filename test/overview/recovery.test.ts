import { expect } from 'chai';
import { buildOperatorReply } from '../../src/api/services/admin-service.js';
import { buildBackupStatus } from '../../src/api/services/backup-metadata.js';
import { prepareProposal } from '../../src/cluster/proposal.js';
import { applyCommand } from '../../src/meta/commands/apply-command.js';
import type { CommandOf, MetaCommand } from '../../src/meta/commands/schema.js';
import { createStandbyRecord, type StandbyRecord } from '../../src/meta/topology/standby.js';
import { decodeTopology, diffTopologyRecords } from '../../src/meta/topology/storage-format.js';
import { emptyTopology, type Topology } from '../../src/meta/topology/topology.js';
import { createRecoveryGauges } from '../../src/node/recovery-gauges.js';
import { gatherOverview, type ClusterOverview } from '../../src/overview/overview.js';
import { listProblems } from '../../src/overview/problems.js';
import { describeRestorePoints } from '../../src/overview/restore-points.js';
import { describeStandby } from '../../src/overview/standby.js';
import { createStatus, createTopology } from './fake-cluster.js';

type Report = CommandOf<'recordBackup'>;

const hourMs = 3_600_000;
const startMs = 24 * hourMs;
const cluster: Topology = { ...createTopology(3, 1), level: 8 };
const withoutPoints: Report = {
  kind: 'recordBackup',
  name: 'a',
  takenMs: 0,
  intervalMs: hourMs,
  failure: '',
  nowMs: startMs,
};

const report = (pointNumber: number, afterMs = 0, fields: Partial<Report> = {}): Report => ({
  ...withoutPoints,
  pointIntervalMs: 10_000,
  pointNumber,
  pointTakenMs: pointNumber * 10_000,
  nowMs: startMs + afterMs,
  ...fields,
});

const apply = (start: Topology, ...commands: MetaCommand[]): Topology =>
  commands.reduce((topology, command) => applyCommand(topology, { command }).topology, start);

const target = { id: 1, point: 7, basePoint: 6, backup: '', takenMs: startMs, hash: '' };
const newStandby = createStandbyRecord('prod/1', startMs);

const createStandby = (fields: Partial<StandbyRecord> = {}): Topology => ({
  ...cluster,
  standby: { ...newStandby, target, applied: target, intervalMs: 10_000, ...fields },
});

/** Gathers the overview this long after the start. The shards of a standby serve no slots. */
function gather(topology: Topology, afterMs: number): Promise<ClusterOverview> {
  const reply = buildOperatorReply(topology);
  const served = topology.standby ? { ...reply, slots: [] } : reply;
  const wallMs = startMs + afterMs;
  return gatherOverview(reply, ({ nodeId }) =>
    Promise.resolve({
      ...createStatus(served, nodeId),
      ...buildBackupStatus(topology, wallMs),
      wallMs,
    }),
  );
}

async function listKinds(topology: Topology, afterMs: number): Promise<string[]> {
  return listProblems(await gather(topology, afterMs)).map(({ kind }) => kind);
}

async function expectProblemAfter(
  topology: Topology,
  afterMs: number,
  kind: string,
): Promise<void> {
  expect(await listKinds(topology, afterMs)).to.eql([]);
  expect(await listKinds(topology, afterMs + 1)).to.include(kind);
}

function readGauges(topology: Topology, afterMs: number): object {
  const gauges = createRecoveryGauges({
    view: { topology },
    clock: { wallMs: () => startMs + afterMs },
  });
  return Object.fromEntries(Object.entries(gauges).map(([name, read]) => [name, read()]));
}

describe('the status of restore points', () => {
  const expectMissedAfter = (afterMs: number, ...reports: Report[]): Promise<void> =>
    expectProblemAfter(apply(cluster, ...reports), afterMs, 'restore_point_missed');

  it('gives the age of the newest point', async () => {
    const topology = apply(cluster, report(5));
    expect(describeRestorePoints(await gather(topology, 4000))).to.contain('number 5, is 4 s old');
    expect(readGauges(topology, 4000)).to.include({ restore_point_age_seconds: 4, standby: 0 });
  });

  it('warns after six intervals, but at least two minutes', async () => {
    await expectMissedAfter(120_000, report(5));
    await expectMissedAfter(360_000, report(5, 0, { pointIntervalMs: 60_000 }));
  });

  it('gives the first point as long as its backup, but reports a failure at once', async () => {
    await expectMissedAfter(2 * hourMs, report(0));
    const failing = apply(cluster, report(0, 0, { pointFailure: 'no bucket' }));
    expect(await listKinds(failing, 0)).to.eql(['restore_point_failed']);
  });

  it('D740: keeps waiting when a report names no point, the same one, or an older one', async () => {
    await expectMissedAfter(120_000, report(5), report(0, 1000), report(5, 2000));
    await expectMissedAfter(100_000, report(5), report(3, 1000));
  });

  it('accepts a point from a clock that was set back, and from a new location', async () => {
    await expectMissedAfter(121_000, report(5), report(6, 1000, { pointTakenMs: 1 }));
    await expectMissedAfter(121_000, report(5), report(1, 1000, { pointTakenMs: 99 * hourMs }));
  });

  it('forgets the points after a report without them', () => {
    expect(apply(cluster, report(5), withoutPoints).backups).to.eql(
      apply(cluster, withoutPoints).backups,
    );
  });

  it('stores no field of points without them', () => {
    const leader = { topology: cluster, getNodeLevel: () => 8, hasTls: false };
    const { command } = prepareProposal({ command: withoutPoints, ifVersion: 0 }, leader);
    const topology = apply(leader.topology, command, { ...withoutPoints, name: 'b' });
    expect([...diffTopologyRecords(emptyTopology, topology)].join()).not.to.match(/point|stable/);
  });
});

describe('the status of a standby', () => {
  const withLiveAgent = { reportedMs: 2 * startMs };

  it('is healthy without serving its slots, until it is promoted', async () => {
    expect(await listKinds(createStandby(), 0)).to.eql([]);
    expect(await listKinds(createStandby({ state: 'promoting' }), hourMs)).to.eql([
      'standby_promoting',
    ]);
    expect(await listKinds(createStandby({ state: 'promoted' }), hourMs)).to.eql([
      'slots_not_served',
    ]);
  });

  it('gives the source, the point and the lag', async () => {
    const topology = createStandby({ delayMs: 5000 });
    expect(describeStandby(await gather(topology, 9000))).to.match(
      /standby of prod\/1.*\n.*point 7 from 1970-01-02.* 9 s behind \(its delay is 5 s\)/,
    );
    expect(readGauges(topology, 9000)).to.include({
      standby: 1,
      standby_applied_point: 7,
      standby_lag_seconds: 9,
      standby_delay_seconds: 5,
    });
    expect(readGauges(createStandby({ state: 'promoted' }), 9000)).to.include({
      standby: 0,
      standby_lag_seconds: 0,
    });
  });

  it('names a backup that has no restore point', async () => {
    const applied = { ...target, point: 0, basePoint: 0, backup: 'nightly' };
    const overview = await gather(createStandby({ target: applied, applied }), 0);
    expect(describeStandby(overview)).to.include('It has applied backup nightly from 1970-01-02');
  });

  it('warns while a promotion holds it', async () => {
    const problems = listProblems(await gather(createStandby({ limit: 'point 7' }), 0));
    expect(problems.map(({ text }) => text)).to.eql(['a promotion holds the standby at point 7']);
    expect(problems[0]?.remedy).to.include('with the same options');
  });

  it('warns only of the lag beyond its delay', async () => {
    const applied = { ...target, takenMs: startMs - hourMs };
    await expectProblemAfter(
      createStandby({ ...withLiveAgent, applied, delayMs: hourMs }),
      120_000,
      'standby_lagging',
    );
  });

  it("D742: warns of a stall although the source's clock is ahead", async () => {
    const applied = { ...target, takenMs: startMs + hourMs };
    await expectProblemAfter(
      createStandby({ ...withLiveAgent, applied }),
      120_000,
      'standby_lagging',
    );
  });

  it('allows the first copy any time, unless the agent dies', async () => {
    const standby = {
      ...newStandby,
      target: { ...target, backup: 'b' },
      reportedMs: startMs + hourMs,
    };
    const topology = { ...cluster, standby };
    expect(describeStandby(await gather(topology, 0))).to.contain(
      'no point yet. It is copying the backup b.',
    );
    await expectProblemAfter(topology, hourMs + 120_000, 'standby_agent_down');
  });

  it('reports a divergence and a failure with their causes', async () => {
    const topology = createStandby({ divergence: 'slot 3 differs', failure: 'no bucket' });
    expect(
      listProblems(await gather(topology, 0)).map(({ kind, text }) => `${kind}: ${text}`),
    ).to.eql([
      "standby_diverged: the standby's data may differ from its source: slot 3 differs",
      "standby_failed: the standby's agent is failing: no bucket",
    ]);
  });
});

describe('progress reports in the topology', () => {
  const scheduled = apply(cluster, report(1));
  const command: MetaCommand = { kind: 'setWeight', node: 1, weight: 50 };
  const isAccepted = (topology: Topology, ifVersion: number): boolean =>
    applyCommand(topology, { command, ifVersion }).result.kind === 'done';

  it('D741: do not fail a conditional command', () => {
    const { version } = scheduled;
    const topology = apply(scheduled, ...Array.from({ length: 300 }, (_, n) => report(n + 2)));
    const accepted = [-1, 0, 150, 300, 301].filter((step) => isAccepted(topology, version + step));
    expect(accepted).to.eql([0, 150, 300]);
    const standby = apply(createStandby(), {
      kind: 'updateStandby',
      targetId: 1,
      next: { ...target, point: 8 },
      nowMs: 1,
    });
    expect(standby.version).to.be.above(cluster.version);
    expect(isAccepted(standby, cluster.version)).to.equal(true);
  });

  it('D741: do not hide another change between them', () => {
    for (const change of [command, withoutPoints, report(3, 0, { pointIntervalMs: 1000 })]) {
      const topology = apply(scheduled, report(2), change, report(4), report(5));
      expect(isAccepted(topology, scheduled.version + 1)).to.equal(false);
    }
  });

  it('are stored, so that a restarted replica judges conditions like the others', () => {
    const topology = apply(scheduled, report(2));
    const records = Array.from(
      diffTopologyRecords(emptyTopology, topology),
      ([name, text = '']) => [name, text] as const,
    );
    expect(decodeTopology(records)).to.eql(topology);
  });
});
