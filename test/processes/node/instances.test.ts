import { expect } from 'chai';
import { once } from 'node:events';
import { existsSync, mkdtempSync, rmSync } from 'node:fs';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { bootstrapPermissions } from '../../../src/cli/security/auth-steps.js';
import { createCertificates } from '../../../src/cli/local/secure.js';
import { QuorateClient } from '../../../src/client/index.js';
import { bytes, text } from '../support/fixture.js';
import { at, freeHostPort, HostService } from '../support/host-service.js';

async function expectKeys(client: QuorateClient, count: number): Promise<void> {
  const names = Array.from({ length: count }, (_, n) => String(n));
  const replies = await Promise.all(names.map((name) => client.get({ key: bytes(name) })));
  expect(count).to.be.greaterThan(0);
  expect(replies.map(({ kv }) => text(kv?.value))).to.deep.equal(names);
}

/**
 * Checks that there are `count` nodes, and that each has `replicas` shard replicas and leads a
 * shard.
 */
async function isSpread(client: QuorateClient, count: number, replicas: number): Promise<boolean> {
  const { nodes, shards, operations } = await client.topology();
  const loads = nodes.map(({ nodeId }) => shards.filter((shard) => shard.nodes.includes(nodeId)));
  if (nodes.length < count || loads.some(({ length }) => length !== replicas)) return false;
  if (operations.some(({ state }) => state === 'running')) return false;
  const replies = await Promise.all(nodes.map(({ clientAddress }) => client.status(clientAddress)));
  return replies.every(({ groups }) =>
    groups.some(({ kind, role }) => kind === 'shard' && role === 'leader'),
  );
}

describe('quorate server --instances (several node processes on one host)', function () {
  this.timeout(180_000);
  let root = '';
  const hosts: HostService[] = [];
  const clients: QuorateClient[] = [];

  beforeEach(() => {
    root = mkdtempSync(join(tmpdir(), 'quorate-instances-'));
  });
  afterEach(async () => {
    for (const client of clients.splice(0)) client.close();
    await Promise.all(hosts.splice(0).map((host) => host.ended('SIGTERM')));
    rmSync(root, { recursive: true });
  });

  /** Prepares the initial hosts of a cluster, and returns one of them with a client. */
  async function founders(count: number, tls?: string): Promise<[HostService, QuorateClient]> {
    const ports = await Promise.all(Array.from({ length: count }, freeHostPort));
    const list = ports.map((port, n) => `${n + 1}=${at(port + 1)}/${at(port)}`).join();
    const args = ['--initial-cluster', list, ...(tls === undefined ? [] : ['--tls', tls])];
    for (const [n, port] of ports.entries())
      hosts.push(new HostService(port, join(root, `${n}`), ['--node-id', `${n + 1}`, ...args]));
    const client = new QuorateClient({
      endpoints: ports.map(at),
      ...(tls === undefined ? {} : { tls }),
    });
    clients.push(client);
    if (hosts[0] === undefined) throw new Error('no host');
    return [hosts[0], client];
  }

  it('spreads shards and leaders over three hosts, and stops one of them without a failed write', async () => {
    const [host, client] = await founders(3);
    await Promise.all(hosts.map((each) => each.start(2).serves(1)));
    await client.initCluster({ shards: 6, replicas: 3 });
    await client.changeCluster({ kind: 'setSetting', name: 'spreadMax', value: 3 });
    let [written, end] = [0, Infinity];
    const write = async (): Promise<void> => {
      for (; written < end; written++) {
        await client.put({ key: bytes(`${written}`), value: bytes(`${written}`) });
        await sleep(10);
      }
    };
    const operate = async (): Promise<void> => {
      await host.until('an even spread', () => isSpread(client, 6, 3));
      expect(await host.ended('SIGTERM'), host.log).to.equal(0);
      end = written + 30;
    };
    await Promise.all([write(), operate()]);
    await expectKeys(client, written);
    const { nodes, shards, metadataNodes } = await client.topology();
    for (const ids of [metadataNodes, ...shards.map((shard) => shard.nodes)]) {
      const labels = nodes.flatMap((node) => (ids.includes(node.nodeId) ? node.labels : []));
      expect(labels.filter((label) => label.startsWith('host='))).to.have.members([
        'host=node-1',
        'host=node-2',
        'host=node-3',
      ]);
    }
  });

  it('scales a host with TLS and permissions from one instance to two and back, despite crashes, without losing an unreplicated key', async () => {
    const [host, client] = await founders(1, (await createCertificates(root)).node);
    await host.start().logs(/"serving"/);
    await client.initCluster({ shards: 2, replicas: 1 });
    expect(await bootstrapPermissions(client, 'ann')).to.include({ user: 'ann' });
    for (let n = 0; n < 40; n++) await client.put({ key: bytes(`${n}`), value: bytes(`${n}`) });
    await host.ended('SIGTERM');

    const pid = await host.start(2).serves(2);
    await host.until('an even spread', () => isSpread(client, 2, 1));
    process.kill(pid, 'SIGKILL');
    await host.logs(/instance 2 has ended with SIGKILL.*instance 2 serves/s);
    await client.changeCluster({ kind: 'setSetting', name: 'repairsMax', value: 0 });
    expect(await host.ended('SIGHUP'), host.log).to.equal(0);

    expect(await host.start().ended()).to.equal(2);
    expect(host.log).to.include('keep them with --instances 2');

    await host.start(1).logs(/instance 2: node 2 serves until .* paused by the setting repairsMax/);
    await expectKeys(client, 40);
    await host.ended('SIGKILL');
    expect(host.log.match(/"msg":"stopped"/g)).to.have.length(2);

    await host.start(1).serves(1);
    await client.changeCluster({ kind: 'setSetting', name: 'repairsMax', value: 2 });
    await host.logs(/instance 2 has left the cluster/);
    expect(existsSync(join(host.directory, 'instance-2'))).to.equal(false);
    await expectKeys(client, 40);
  });

  it('exits with code 1 when a port is taken, or instance 1 cannot start', async () => {
    const port = await freeHostPort();
    const args = ['--join', at(port), '--tls', join(root, 'missing')];
    const host = new HostService(port, join(root, 'new'), args);
    hosts.push(host);
    const other = createServer()
      .listen(port + 5, '127.0.0.1')
      .unref();
    expect(await host.start(2).ended()).to.equal(1);
    expect(host.log).to.include(`instance 2 cannot listen at ${at(port + 5)}`);
    await once(other.close(), 'close');
    expect(await host.start(2).ended()).to.equal(1);
    expect(host.log).to.include('instance 1 has ended with exit code 1');
  });
});
