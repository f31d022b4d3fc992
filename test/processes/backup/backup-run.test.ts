import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import type { ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import type { IncomingMessage } from 'node:http';
import { get } from 'node:https';
import { join } from 'node:path';
import { text as readText } from 'node:stream/consumers';
import { BackupRepository } from '../../../src/backup/format/repository.js';
import { DirectoryStore } from '../../../src/backup/stores/store.js';
import { fetchClusterOverview } from '../../../src/cli/cluster/cluster-overview.js';
import { addToken } from '../../../src/cli/security/auth-steps.js';
import { QuorateClient } from '../../../src/client/index.js';
import { listProblems } from '../../../src/overview/problems.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { Certificates } from '../../auth/certificates.js';
import { bytes, text } from '../support/fixture.js';
import { argv, QuorateCommand, type Ended } from '../support/quorate-command.js';
import { warmHosts } from '../support/node-hosts.js';

interface Site {
  readonly cluster: LocalCluster;
  readonly quorate: QuorateCommand;
  readonly client: QuorateClient;
}

const lastGoodMetric = 'quorate_backup_last_good_timestamp_seconds';

// These tests are the steps of one story.
describe('quorate backup run, on a cluster with access control', function () {
  this.timeout(120_000);
  const key = bytes('greeting');
  const sites: Site[] = [];
  let certificates: Certificates;
  let prod: Site;
  let repository: BackupRepository;
  let runner: ChildProcess | undefined;
  let ended: Promise<Ended>;
  let [admin, archivist, location, token, beforeMistake] = ['', '', '', '', ''];

  async function startNodes(name: string, nodes: number): Promise<Site> {
    const flags = { tls: certificates.anyNode, 'cluster-id': name };
    const directory = join(certificates.directory, name);
    const cluster = await LocalCluster.prepare({
      launcher: warmHosts,
      nodes,
      directory,
      basePort: 0,
      flags,
    });
    const { endpoints } = cluster;
    const client = new QuorateClient({ endpoints, tls: admin });
    const site = { cluster, client, quorate: new QuorateCommand(endpoints) };
    sites.push(site);
    for (const { node } of cluster.nodes) cluster.startNode(node);
    for (const { node } of cluster.nodes)
      await cluster.waitFor('the node answers', 60_000, async () => !!(await cluster.status(node)));
    return site;
  }

  async function readMetric(name: string): Promise<number> {
    const request = get(`https://${prod.cluster.node(1).httpAddress}/metrics`, {
      ca: readFileSync(join(admin, 'ca.crt')),
      servername: 'node.quorate',
      headers: { authorization: `Bearer ${token}` },
      agent: false,
    });
    const [response] = (await once(request, 'response')) as [IncomingMessage];
    return Number(new RegExp(`^${name} (.+)`, 'm').exec(await readText(response))?.[1]);
  }

  const listKinds = async (): Promise<string[]> =>
    listProblems(await fetchClusterOverview(prod.client))
      .map(({ kind }) => kind)
      .filter((kind) => kind.startsWith('backup'));
  const waitForProblems = (kinds: string): Promise<void> =>
    prod.cluster.waitFor(
      `the problems are '${kinds}'`,
      60_000,
      async () => (await listKinds()).join() === kinds,
    );

  before(async () => {
    certificates = await Certificates.make();
    [admin, archivist] = [await certificates.user('admin'), await certificates.user('archivist')];
    location = join(certificates.directory, 'backups');
    repository = new BackupRepository(new DirectoryStore(location));
    prod = await startNodes('prod', 3);
    await prod.quorate.expect(argv`cluster init --shards 2 --tls ${admin}`, 0, /qt-/);
    const role = { kind: 'setRole', read: [], write: [], backup: false, operate: false };
    for (const command of [
      { ...role, name: 'backup', backup: true },
      { ...role, name: 'reader', read: [''] },
      { kind: 'setUser', name: 'archivist', roles: ['backup'] },
      { kind: 'setUser', name: 'ann', roles: ['reader'] },
      { kind: 'setSetting', name: 'notifyKeyspaceEvents', value: 5 },
    ])
      await prod.client.changeCluster(command);
    ({ token } = await addToken(prod.client, 'ann', 1));
    await prod.client.put({ key, value: bytes('right') });
  });

  after(async () => {
    runner?.kill('SIGKILL');
    for (const { client, cluster } of sites) {
      client.close();
      await cluster.stop();
    }
    certificates.remove();
  });

  it('reports a location that is missing from the start as one problem', async () => {
    const args = argv`backup run ${location} --every 1s --keep 1 --keep-daily 0 --tls ${archivist}`;
    ended = prod.quorate.run(args, '', (_, child) => (runner = child));
    await waitForProblems('backup_missed');
    const problem = /! backups are overdue \(none yet\): the directory .* mount or create it/;
    await prod.quorate.expect(argv`cluster status --tls ${admin}`, 0, problem);
    expect(existsSync(location)).to.equal(false);
    expect(await readMetric(lastGoodMetric)).to.equal(0);
  });

  it('takes and prunes backups once the location is there', async () => {
    mkdirSync(location);
    await waitForProblems('');
    const [first = ''] = await repository.listCompleteBackups();
    await prod.cluster.waitFor(
      'a backup is pruned',
      60_000,
      async () => !(await repository.listCompleteBackups()).includes(first),
    );
  });

  it('shows the last good backup, and a damaged one until it is removed', async () => {
    const path = join(location, 'backups/kept.json');
    writeFileSync(path, '{');
    await prod.cluster.waitFor(
      'the node counts the damage',
      60_000,
      async () => (await readMetric('quorate_backups_damaged')) === 1,
    );
    expect(await readMetric(lastGoodMetric)).to.be.above(0);
    const lines = /! the backup location has 1 damaged backup[^]*the last good one is from 2/;
    await prod.quorate.expect(argv`cluster status --tls ${admin}`, 0, lines);
    rmSync(path);
    await waitForProblems('');
  });

  it('ends at SIGTERM', async () => {
    runner?.kill('SIGTERM');
    const { code, out, err } = await ended;
    expect(code, err).to.equal(0);
    expect(out).to.match(
      /1 of 1 slots were copied[^]*0 of 1 slots[^]*[1-9]\d* backups and 0 files removed/,
    );
    expect((await repository.list()).begun).to.eql([]);
  });

  it('is missed by the cluster until backup unschedule', async () => {
    await waitForProblems('backup_missed');
    await prod.quorate.expect(argv`backup unschedule --tls ${archivist}`, 0, /expects no backups/);
    expect(await listKinds()).to.eql([]);
  });

  it('has a backup from before a mistake', async () => {
    beforeMistake = new Date().toISOString();
    await prod.client.put({ key, value: bytes('wrong') });
    await prod.quorate.expect(argv`backup create ${location} --tls ${archivist}`, 0, /complete/);
    await prod.quorate.expect(
      argv`backup cat ${location} --at ${beforeMistake}`,
      0,
      /"right"[^]*lacks the writes of/,
    );
  });

  it('restores that backup with its settings and users only once, and its tokens on request', async () => {
    const { cluster, client, quorate } = await startNodes('restored', 1);
    const restore = argv`backup restore ${location} --at ${beforeMistake} --shards 1 --replicas 1 --tls ${admin}`;
    const ann = new QuorateClient({ endpoints: cluster.endpoints, tls: admin, token });
    try {
      await quorate.expect(restore, 0, /restored roles: 2, users: 2\ntokens are not restored/);
      const { settings } = await client.topology();
      expect(settings.find(({ name }) => name === 'notifyKeyspaceEvents')?.value).to.equal(5);
      await rejects(ann.get({ key }), { code: 'KV_UNAUTHENTICATED' });
      await client.changeCluster({ kind: 'removeUser', name: 'archivist' });
      await quorate.expect([...restore, '--with-tokens'], 0, /restored tokens: 2/);
      expect(text((await ann.get({ key })).kv?.value)).to.equal('right');
      expect((await client.rights()).users.map(({ name }) => name)).to.eql(['admin', 'ann']);
    } finally {
      ann.close();
    }
  });
});
