/** Follows "Restore points" of docs/operate/backup.md on one cluster. Each test continues the one before it. */
import { expect } from 'chai';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { sumBy } from '../../../src/runtime/collections.js';
import { chooseSize } from '../../support/cases.js';
import { bytes } from '../support/fixture.js';
import { LedgerWorkload } from '../support/ledger-workload.js';
import { dumpCluster, parseDump, readAllPoints, readPoint } from '../support/point-contents.js';
import { argv } from '../support/quorate-command.js';
import { RecoverySites, type Site } from '../support/recovery-sites.js';
import type { RunningCommand } from '../support/running-command.js';

interface ListedPoint {
  readonly point: number;
  readonly time: string;
  readonly deleted: number;
  readonly state: string;
}

describe('restore points of a running cluster', function () {
  this.timeout(600_000);
  const users = new Map(Array.from({ length: 200 }, (_, n) => [`user:${n}`, `name ${n}`]));
  let sites: RecoverySites;
  let primary: Site;
  let ledger: LedgerWorkload;
  let backupRun: RunningCommand;
  /** The time just before all users were deleted. */
  let beforeMistake: string;
  let lastGood: ListedPoint | undefined;

  before(async () => {
    sites = new RecoverySites();
    primary = await sites.startPrimary({ nodes: chooseSize({ small: 1, full: 3 }), shards: 2 });
    ledger = new LedgerWorkload(primary.client);
    backupRun = await sites.takePoints(primary);
  });

  after(() => sites.stop());

  it('bring back a prefix that was deleted under load, with cat --at and kv load', async () => {
    const { client, quorate } = primary;
    await ledger.runDuring(async () => {
      await Promise.all(
        [...users].map(([key, value]) => client.put({ key: bytes(key), value: bytes(value) })),
      );
      await sites.waitForFreshPoint(backupRun);
      beforeMistake = new Date().toISOString();
      await quorate.expect('kv del --prefix user: --timeout 45s', 0, /keys deleted/);
      await sites.waitForFreshPoint(backupRun);
      const cat = argv`backup cat ${sites.location} --prefix user:`;
      expect((await quorate.expect(cat, 0, /using point \d+/)).out).to.equal('');
      const { out } = await quorate.expect([...cat, '--at', beforeMistake], 0, /lacks the writes/);
      await quorate.expect('kv load --timeout 45s', 0, /200/, out);
    });
    const restored = [...(await dumpCluster(quorate))].filter(([key]) => key.startsWith('user:'));
    expect(new Map(restored)).to.eql(users);
  });

  it('show the age of the newest one in cluster status and in a metric', async () => {
    const { cluster, quorate } = primary;
    const { out } = await quorate.run(argv`cluster status`);
    expect(out).to.match(/points are scheduled every 1 s, and the newest, number \d+, is .* old/);
    const metrics = await (await fetch(`http://${cluster.node(1).httpAddress}/metrics`)).text();
    const ageSeconds = Number(/^quorate_restore_point_age_seconds\S* (\S+)$/m.exec(metrics)?.[1]);
    expect(ageSeconds).to.be.above(0).and.below(process.uptime());
  });

  it('end with the command, and are all consistent cuts', async () => {
    await sites.waitForFreshPoint(backupRun);
    expect(await backupRun.stop(), backupRun.output).to.equal(0);
    let highest = 0;
    for await (const { header, contents } of readAllPoints(sites.openStore()))
      highest = ledger.expectConsistent(contents, header);
    expect(highest).to.equal(ledger.lastNumber);
    await primary.quorate.expect(argv`backup verify ${sites.location}`, 0, /points/);
  });

  it('show the mass delete in their listing', async () => {
    const list = argv`backup list ${sites.location} --points`;
    await primary.quorate.expect(list, 0, /deleted[^]*the restorable points are 1 \(/);
    const points = (await primary.quorate.json(list)) as ListedPoint[];
    expect(new Set(points.map(({ state }) => state))).to.have.keys('ok');
    const later = points.filter(({ time }) => time > beforeMistake);
    expect(sumBy(later, ({ deleted }) => deleted)).to.equal(users.size);
    lastGood = points.at(-later.length - 1);
  });

  it('become a new cluster with restore --at, and an RDB file with redis export', async () => {
    const expected = await readPoint(sites.openStore(), lastGood?.point ?? 0);
    expect([...expected.keys()]).to.include.members([...users.keys()]);
    const { quorate } = await sites.startEmptyNodes('new', { nodes: 1 });
    const source = argv`${sites.location} --at ${beforeMistake}`;
    const used = new RegExp(`using point ${lastGood?.point} of ${lastGood?.time}`);
    await quorate.expect(
      argv`backup restore ${source} --shards 3 --replicas 1 --timeout 45s`,
      0,
      used,
    );
    expect(await dumpCluster(quorate)).to.eql(expected);
    const cat = argv`backup cat ${sites.location} --point ${lastGood?.point}`;
    expect(parseDump((await quorate.expect(cat, 0, used)).out)).to.eql(expected);
    const file = join(sites.directory, 'dump.rdb');
    await quorate.expect(argv`redis export ${file} --from ${source}`, 0, used);
    expect(readFileSync(file, 'latin1').match(/user:\d+/g)).to.have.length(users.size);
  });

  it('name the remedy for a wrong interval, time or number, with exit code 2', async () => {
    const range = /the restorable points are 1 \(\S+\) to \d+/;
    const cases = [
      ['run', '--point-every 500ms', /--point-every must be an integer from 1 to/],
      ['run', '--point-every 2h', /longer than --every 1h: choose a shorter time/],
      ['cat', '--at 2020-01-01T00:00Z', range],
      ['restore', '--point 100000', range],
    ] as const;
    for (const [verb, flags, shown] of cases)
      await primary.quorate.expect(
        argv`backup ${verb} ${sites.location} ${flags.split(' ')}`,
        2,
        shown,
      );
  });
});
