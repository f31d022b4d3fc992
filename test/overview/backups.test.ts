import { expect } from 'chai';
import { buildOperatorReply } from '../../src/api/services/admin-service.js';
import { buildBackupStatus } from '../../src/api/services/backup-metadata.js';
import { applyCommand } from '../../src/meta/commands/apply-command.js';
import { encodeMetaCommand, type CommandOf } from '../../src/meta/commands/schema.js';
import { decodeTopology, diffTopologyRecords } from '../../src/meta/topology/storage-format.js';
import { emptyTopology, type Topology } from '../../src/meta/topology/topology.js';
import { encodeBackupFailure } from '../../src/overview/backup-report.js';
import { describeBackups } from '../../src/overview/backups.js';
import { gatherOverview, type ClusterOverview } from '../../src/overview/overview.js';
import { listProblems } from '../../src/overview/problems.js';
import { createStatus, createTopology } from './fake-cluster.js';

type Report = CommandOf<'recordBackup'>;
const first: Report = {
  kind: 'recordBackup',
  name: 'a',
  takenMs: 0,
  intervalMs: 100,
  failure: '',
  nowMs: 1000,
};

function record(...reports: Partial<Report>[]): Topology {
  return reports.reduce(
    (topology, report) => applyCommand(topology, { command: { ...first, ...report } }).topology,
    createTopology(3, 1),
  );
}

function gather(topology: Topology, nowMs = 1000): Promise<ClusterOverview> {
  const reply = buildOperatorReply(topology);
  return gatherOverview(reply, ({ nodeId }) =>
    Promise.resolve({ ...createStatus(reply, nodeId), ...buildBackupStatus(topology, nowMs) }),
  );
}

async function describeProblems(topology: Topology, nowMs: number): Promise<string[]> {
  return listProblems(await gather(topology, nowMs)).map(({ kind, text }) => `${kind}: ${text}`);
}

describe('the problems of scheduled backups', () => {
  const missed = 'backup_missed: backups are overdue (the last is from 1970-01-01T00:00:00.000Z)';

  it('reports a missed backup after two intervals, until there is a new one', async () => {
    expect(await describeProblems(record({}), 1200)).to.eql([]);
    expect(await describeProblems(record({}), 1201)).to.eql([missed]);
    expect(await describeProblems(record({}, { name: 'b', nowMs: 1201 }), 1201)).to.eql([]);
  });

  it('D360: keeps waiting when a restarted process reports no new backup', async () => {
    const topology = record({}, { name: '', nowMs: 1150 }, { nowMs: 1160 });
    expect(await describeProblems(topology, 1201)).to.eql([missed]);
    expect(topology.version).to.equal(record({}).version);
  });

  it('reports a failure of the first backup at once, and always as one problem', async () => {
    const topology = record({ name: '', failure: 'no bucket' });
    expect(await describeProblems(topology, 1000)).to.eql([
      'backup_failed: backups are failing (none yet): no bucket',
    ]);
    expect(await describeProblems(topology, 2000)).to.eql([
      'backup_missed: backups are overdue (none yet): no bucket',
    ]);
  });

  it('reports damage apart from a failure', async () => {
    const report = (failure: string): Promise<string[]> =>
      describeProblems(
        record({ name: '', failure: encodeBackupFailure(['c', 'b'], failure, false) }),
        1000,
      );
    const damage = 'backup_damaged: the backup location has 2 damaged backups';
    expect(await report('')).to.eql([damage]);
    expect(await report('x; y')).to.eql([
      'backup_failed: backups are failing (none yet): x; y',
      damage,
    ]);
  });

  it('tells a cluster with a good backup from one with none, and from one without a schedule', async () => {
    const lost = { name: '', failure: encodeBackupFailure(['b', 'a'], 'x', false) };
    expect(describeBackups(await gather(record()))).to.equal('No backups are scheduled.');
    expect(describeBackups(await gather(record({})))).to.contain('last good one is from 1970');
    for (const topology of [record({ name: '' }), record({}, lost)])
      expect(describeBackups(await gather(topology))).to.contain('there is no good one');
  });

  it('reports nothing after the schedule was ended', async () => {
    expect(await describeProblems(record({ failure: 'x' }, { intervalMs: 0 }), 9000)).to.eql([]);
  });

  it('stores the schedule with the topology', () => {
    const topology = record({ failure: 'x' });
    const records = Array.from(
      diffTopologyRecords(emptyTopology, topology),
      ([name, text = '']) => [name, text] as const,
    );
    expect(decodeTopology(records)).to.eql(topology);
  });

  it('rejects a report that cannot be displayed', () => {
    expect(() => encodeMetaCommand({ ...first, failure: 'a\nb' })).to.throw('failure');
    expect(() => encodeMetaCommand({ ...first, takenMs: 9e15 })).to.throw('takenMs');
  });
});
