import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import type { ChildProcess } from 'node:child_process';
import { copyFileSync, existsSync, mkdirSync, readdirSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { projectRoot } from '../../../scripts/project-root.js';
import { addToken } from '../../../src/cli/security/auth-steps.js';
import { BackupRepository } from '../../../src/backup/format/repository.js';
import { createCluster } from '../../../src/backup/restoring/restore.js';
import { DirectoryStore } from '../../../src/backup/stores/store.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { QuorateClient } from '../../../src/client/index.js';
import { rpc } from '../../../src/wire/rpc.js';
import { Certificates } from '../../auth/certificates.js';
import { bytes } from '../support/fixture.js';
import { QuorateCommand, type Ended } from '../support/quorate-command.js';
import { warmHosts } from '../support/node-hosts.js';

const backup = join(projectRoot, 'test/data/backups/format-1');
const key = bytes('{t}free');

describe('a backup restored onto nodes with TLS', function () {
  this.timeout(120_000);
  let certificates: Certificates;
  let cluster: LocalCluster;
  let quorate: QuorateCommand;
  let restored: Ended;
  /** A directory with only the CA's certificate, so that callers have no identity. */
  let tls = '';
  let token = '';
  const run = (...args: readonly string[]): Promise<Ended> =>
    quorate.run([...args, '--tls', tls, '--auth-token', token]);
  const restore = ['backup', 'restore', backup, '--shards', '2', '--replicas', '3'];

  /**
   * Reproduces a restore that was killed after it created the first token, but before it enabled
   * permissions.
   */
  async function interruptRestore(): Promise<void> {
    const { endpoints } = cluster;
    const client = new QuorateClient({ endpoints, tls, timeoutMs: 45_000 });
    try {
      const manifest = await new BackupRepository(new DirectoryStore(backup)).read();
      await createCluster(client, manifest, { endpoints, shards: 2, replicas: 3 });
      await client.changeCluster({ kind: 'setUser', name: 'admin', roles: [] });
      await addToken(client, 'admin', 1);
    } finally {
      client.close();
    }
  }

  before(async () => {
    certificates = await Certificates.make();
    tls = join(certificates.directory, 'anonymous');
    mkdirSync(tls);
    copyFileSync(join(certificates.directory, 'ca.crt'), join(tls, 'ca.crt'));
    const directory = join(certificates.directory, 'nodes');
    const flags = { tls: certificates.anyNode };
    cluster = await LocalCluster.prepare({
      launcher: warmHosts,
      nodes: 3,
      directory,
      basePort: 0,
      flags,
    });
    for (const { node } of cluster.nodes) cluster.startNode(node);
    for (const { node } of cluster.nodes)
      await cluster.waitFor('the node answers', 60_000, async () => !!(await cluster.status(node)));
    quorate = new QuorateCommand(cluster.endpoints);
    await interruptRestore();
    restored = await quorate.run([...restore, '--tls', tls]);
    token = /^qt-\S+$/m.exec(restored.out)?.[0] ?? '';
  });
  after(async () => {
    await cluster.stop();
    certificates.remove();
  });

  it('denies anonymous clients on every node and serves the admin user that the restore created, even after an interrupted restore', async () => {
    expect(restored.out, restored.err).to.match(/'admin' may do everything[^]*: 13 keys/);
    const { endpoints } = cluster;
    const anonymous = new QuorateClient({ endpoints, tls });
    const admin = new QuorateClient({ endpoints, tls, token });
    try {
      for (const endpoint of endpoints)
        await rejects(anonymous.at(endpoint, rpc.get, { key }, {}), { code: 'KV_UNAUTHENTICATED' });
      expect((await admin.get({ key })).kv?.key).to.deep.equal(key);
    } finally {
      anonymous.close();
      admin.close();
    }
  });

  it('creates data directories that only their owner can read', () => {
    const directory = cluster.nodes[0]?.directory ?? '';
    const names = ['', 'state', 'raft-log', 'identity.json'];
    const modes = names.map((name) => statSync(join(directory, name)).mode & 0o777);
    expect(modes).to.deep.equal([0o700, 0o700, 0o700, 0o600]);
  });

  it('leaves no file of an unfinished new backup behind when SIGTERM stops backup create', async () => {
    const directory = join(certificates.directory, 'stopped');
    const files = (): readonly string[] =>
      existsSync(join(directory, 'backups')) ? readdirSync(join(directory, 'backups')) : [];
    let child: ChildProcess | undefined;
    const args = ['backup', 'create', directory, '--rate', '1', '--per-shard'];
    const ended = quorate.run([...args, '--tls', tls, '--auth-token', token], '', (_, started) => {
      child = started;
    });
    try {
      await cluster.waitFor('the backup begins', 60_000, () => Promise.resolve(files().length > 0));
    } finally {
      child?.kill('SIGTERM');
    }
    expect((await ended).err).to.include('the backup was given up after SIGTERM');
    expect(child?.signalCode).to.equal('SIGTERM');
    expect(files()).to.deep.equal([]);
  });

  it('warns but stays healthy when permissions are disabled', async () => {
    const warned = async (): Promise<boolean> =>
      (await cluster.status(1))?.warnings?.join().includes('permissions are off') === true;
    expect(await warned()).to.equal(false);
    expect((await run('auth', 'disable')).code).to.equal(0);
    await cluster.waitFor('the node warns', 30_000, warned);
    const [status, again] = await Promise.all([run('cluster', 'status'), run(...restore)]);
    expect(status.out).to.match(/! node 1: requires TLS, but permissions are off[^]*; healthy/);
    expect(status.code).to.equal(0);
    expect(again.err).to.include('warning: permissions are off');
    expect(again.code).to.equal(0);
  });
});
