import { expect } from 'chai';
import { listProblems } from '../../src/overview/problems.js';
import { createDisk, createOverview, type Layout } from './fake-layout.js';

/** Checks that the layout has exactly one warning that matches, or none without a pattern. */
async function expectWarning(layout: Layout, pattern?: RegExp): Promise<void> {
  const warnings = listProblems(await createOverview(layout))
    .filter(({ severity }) => severity === 'warning')
    .map(({ kind, text, remedy }) => `${kind}: ${text}. ${remedy}`);
  expect(warnings, warnings.join('\n')).to.have.length(pattern ? 1 : 0);
  if (pattern) expect(warnings[0]).to.match(pattern);
}

const autopilotOn = { settings: { autopilot: 2 } };

describe('the warnings about zones', () => {
  it('are none without labels, or if every group survives the loss of a zone', async () => {
    await expectWarning({ zones: '---' });
    await expectWarning({ zones: 'abc' });
    await expectWarning({ zones: 'abcab', shards: [[1, 2, 3, 4, 5]] });
  });

  it('name only the first cause of a bad layout', async () => {
    await expectWarning({ zones: 'aa-' }, /^zone_labels_missing: .* on node 3\..*label 3 zone=/);
    await expectWarning(
      { zones: 'aab' },
      /^zones_too_few: .*2 zones for 3 replicas.* 1 more zone /,
    );
  });

  it('shorten a long list of nodes', () =>
    expectWarning({ zones: 'a'.padEnd(20, '-') }, /nodes 2, 3, 4, 5, 6, 7, 8, 9 and 11 more\./));

  it('name the groups that depend on one zone, with the remedy for the mode', async () => {
    const layout = { zones: 'aabc' };
    await expectWarning(layout, /^zone_majority: the metadata group and shard 1 .*autopilot on/);
    await expectWarning({ ...layout, ...autopilotOn }, /Wait for the autopilot/);
  });

  it('do not blame the layout while a zone is down', () =>
    expectWarning({ zones: 'aabc', silent: [4] }));
});

describe('the warning about too few replicas', () => {
  const single = { shards: [[1], [1]], metadata: [1] };

  it('asks for hosts or for the autopilot', async () => {
    await expectWarning(
      { ...single, zones: 'ab' },
      /^replication_low: shards 1 and 2 .*Add 1 host /,
    );
    await expectWarning({ ...single, zones: 'abc' }, /3 replicas\. Run .*autopilot on.*replicas N/);
    await expectWarning({ ...single, zones: 'abc', ...autopilotOn }, /3 replicas\. Wait/);
  });

  it('is absent on one host, with a lower setting, and before the setting exists', async () => {
    await expectWarning({ ...single, zones: 'aa', hosts: 'xx' });
    await expectWarning({ ...single, zones: '---', settings: { replicas: 1 } });
  });
});

describe('the warnings about disks', () => {
  const filling = createDisk(85);

  it('begin above the high watermark, and end where the disk is full', async () => {
    await expectWarning({ zones: '----', replies: { 1: createDisk(80) } });
    await expectWarning(
      { zones: '----', replies: { 1: filling } },
      /^disk_filling: .*80 % on node 1\. Run/,
    );
    await expectWarning({ zones: '----', replies: { 1: { ...filling, diskFull: true } } });
  });

  it('say once that all disks are nearly full', () =>
    expectWarning(
      { zones: '---', replies: { 1: filling, 2: filling, 3: filling } },
      /nodes 1, 2 and 3, and no node can take.*Add nodes with/,
    ));

  it('count only the nodes that may take a replica', async () => {
    const replies = { 1: filling };
    await expectWarning({ zones: 'abca', replies }, /emptier disks/);
    await expectWarning({ zones: 'abcb', replies }, /no node can take.*Add nodes in zone a/);
    await expectWarning({ zones: '----', hosts: 'xyzz', replies }, /no node can take/);
    await expectWarning({ zones: '----', silent: [4], replies }, /no node can take/);
    for (const spare of [createDisk(75), { diskReserveBytes: 50 * 2 ** 30 }])
      await expectWarning({ zones: '----', replies: { ...replies, 4: spare } }, /no node can take/);
  });

  it('D585: compare the free space with the compressed size of a shard', async () => {
    const overview = await createOverview({ zones: '----', replies: { 1: filling } });
    for (const status of overview.groups[1]?.replicas.values() ?? [])
      Object.assign(status, { bytes: 500 * 2 ** 30, diskBytes: 50 * 2 ** 30 });
    expect(listProblems(overview)[0]?.remedy).to.include('emptier disks');
  });

  it('blame other files on a node without shards', () =>
    expectWarning({ zones: '----', replies: { 4: filling } }, /Delete other files/));

  it('name a small zone only if it must hold all data', async () => {
    const replies = { 3: createDisk(10, 40) };
    await expectWarning({ zones: 'abc', replies }, /^zone_capacity_low: zone c has 40.0 GiB/);
    await expectWarning({ zones: 'abcd', replies });
    await expectWarning({ zones: 'abcab', hosts: 'xyzxy' });
    await expectWarning({ zones: 'abc', replies: { 3: createDisk(35, 40) } }, /^disk_filling/);
  });

  it('are absent without a limit, and for a node that reports no size', async () => {
    await expectWarning({
      zones: 'abcab',
      replies: { 1: filling },
      settings: { diskPercentMax: 100 },
    });
    await expectWarning({ zones: 'abc', replies: { 1: { diskSizeBytes: 0 } } });
  });
});
