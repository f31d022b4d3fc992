/** Runs the commands, environments and probes of the files in docs/deploy/ as processes. */
import { expect } from 'chai';
import { Cluster, Redis } from 'ioredis';
import type { TopologyReply } from '../../../proto/messages.js';
import { BackupRepository } from '../../../src/backup/format/repository.js';
import { DirectoryStore } from '../../../src/backup/stores/store.js';
import { connect, QuorateClient } from '../../../src/client/index.js';
import { isUnfinished } from '../../../src/overview/slot-moves.js';
import { itAtFullSize } from '../../support/cases.js';
import { startLoadForEach, type BackgroundLoad } from '../support/background-load.js';
import { bytes, text } from '../support/fixture.js';
import { QuorateCommand } from '../support/quorate-command.js';
import {
  isInstalled,
  readBackupUnitWorkload,
  readChartBackup,
  readChartWorkloads,
  readComposeWorkloads,
  readManualWorkload,
  readUnitWorkload,
  readUpgradeCheck,
  type Workload,
} from './deploy-files.js';
import { Orchestrator } from './orchestrator.js';

/** Increments counters, and fails at the first error or wrong sum. */
function startCounting(client: QuorateClient): BackgroundLoad {
  const keys = Array.from({ length: 8 }, (_, index) => bytes(`counter-${index}`));
  return startLoadForEach(keys, 50, async (key, turn) => {
    await client.increment({ key, delta: 1 });
    expect(text((await client.get({ key })).kv?.value)).to.equal(String(turn + 1));
  });
}

describe('as processes', function () {
  this.timeout(300_000);
  let platform: Orchestrator;

  /**
   * Gives the enclosing suite its own platform. Only Linux has all of 127.0.0.0/8 on loopback.
   * `stopClients` is called after the suite's last test, while the nodes still run.
   */
  function usePlatform(
    programs: readonly string[],
    stopClients = (): Promise<void> => Promise.resolve(),
  ): void {
    before(async function () {
      platform = await Orchestrator.create();
      if (process.platform !== 'linux' || !programs.every(isInstalled)) this.skip();
    });
    after(() => stopClients().finally(() => platform.close()));
  }

  const quorate = (node: Workload, line: string): Promise<string> =>
    platform.exec(node, ['quorate', ...line.split(' ')]);

  const waitUntilHealthy = (node: Workload): Promise<void> =>
    platform.waitFor('cluster status exits with 0', () =>
      quorate(node, 'cluster status').then(Boolean, () => false),
    );

  function expectNoIgnoredVariable(node: Workload): void {
    expect(platform.readLog(node)).not.to.contain('match no option');
  }

  async function expectBackup(service: Workload): Promise<void> {
    const repository = new BackupRepository(new DirectoryStore(platform.findVolume(service)));
    platform.start(service);
    await platform.waitFor(
      'a backup is complete',
      async () => (await repository.listCompleteBackups()).length > 0,
    );
    await platform.stop(service);
  }

  describe('compose.yaml', () => {
    usePlatform(['docker-compose']);
    let q0: Workload;
    let backup: Workload;

    it('forms a cluster whose health checks pass', async () => {
      const services = await readComposeWorkloads();
      const nodes = services.filter(({ host }) => host !== 'backup');
      [backup] = services.filter((service) => !nodes.includes(service)) as [Workload];
      [q0] = nodes as [Workload];
      await platform.startAll(nodes);
      await waitUntilHealthy(q0);
      expect(await quorate(q0, 'cluster status')).to.contain('1 of 1 shards complete');
      expectNoIgnoredVariable(q0);
    });

    it('takes a backup', () => expectBackup(backup));

    const keys = Array.from({ length: 24 }, (_, index) => `key-${index}`);

    it('serves a Redis Cluster client in its network', async () => {
      const redis = new Cluster([{ host: platform.findAddress(q0), port: 7379 }], {
        clusterRetryStrategy: () => null,
      });
      try {
        await Promise.all(keys.map((key) => redis.set(key, key)));
        const hosts = redis.nodes('master').map(({ options }) => options.host);
        expect(hosts).to.have.length.above(0);
        expect(['q0', 'q1', 'q2']).to.include.members(hosts);
      } finally {
        redis.disconnect();
      }
    });

    it('serves clients on the host, which cannot resolve the names of the nodes', async () => {
      const address = platform.findAddress(q0);
      const redis = new Redis(6379, address);
      const kv = connect({ endpoints: [`${address}:7400`] });
      try {
        await platform.withoutNames(async () => {
          expect(await redis.mget(keys)).to.deep.equal(keys);
          for (const key of keys) await kv.put(key, 'new');
          expect(await kv.getMany(keys)).to.deep.equal(keys.map(() => 'new'));
        });
      } finally {
        redis.disconnect();
        kv.close();
      }
      expect(await platform.get(q0, 'http://localhost:7402/ui/')).to.equal(200);
    });
  });

  describe('quorate.service, together with the command of docs/operate/deployment.md', () => {
    usePlatform([]);
    const [q0, q1, q2] = [readUnitWorkload('q0'), readManualWorkload('q1'), readUnitWorkload('q2')];

    it('forms a cluster with TLS, which the user admin administers', async () => {
      await platform.createCertificates();
      await platform.startAll([q0, q1, q2]);
      const flags = ['--endpoints', `${platform.findAddress(q1)}:7400`];
      const tls = ['--tls', platform.certificates.admin];
      await new QuorateCommand().expect(['auth', 'list', ...flags, ...tls], 0, /admin/);
      expectNoIgnoredVariable(q0);
    });

    it('is backed up by quorate-backup.service', () => expectBackup(readBackupUnitWorkload()));

    itAtFullSize('takes a node back under a new host name', async () => {
      await platform.stop(q2);
      const renamed = readUnitWorkload('q2.example');
      platform.moveVolume(q2, renamed);
      await platform.startAll([renamed]);
      await waitUntilHealthy(q0);
      expect(await quorate(q0, 'node show 3')).to.contain('q2.example:7400');
    });
  });

  describe('the Helm chart with one pod and no TLS', () => {
    usePlatform(['helm']);

    it('becomes ready, and serves the dashboard under the name of its Service only', async () => {
      const pods = await readChartWorkloads('replicaCount=1', 'bootstrap.replicas=1');
      const [pod] = pods as [Workload];
      await platform.startAll(pods);
      await quorate(pod, 'put greeting hello');
      expect(await platform.get(pod, 'http://db-quorate.shop.svc:7402/ui/')).to.equal(200);
      expect(await platform.get(pod, 'http://other.example:7402/ui/')).to.be.within(400, 499);
    });
  });

  describe('the Helm chart with TLS, after the loss of its cluster', () => {
    usePlatform(['helm']);

    itAtFullSize('restores a backup from the paused backup pod', async () => {
      const values = 'tls.secretName=tls,replicaCount=1,bootstrap.replicas=1,bootstrap.shards=1';
      const [lost] = (await readChartWorkloads(values)) as [Workload];
      await platform.createCertificates();
      await platform.startAll([lost]);
      await quorate(lost, 'put greeting hello');
      await expectBackup(await readChartBackup(values));
      await platform.stop(lost, 'SIGKILL');
      platform.deleteVolume(lost);

      const restoring =
        'clusterId=restored,expectCluster=,bootstrap.enabled=false,backup.paused=true,backup.tlsSecretName=';
      const [node] = (await readChartWorkloads(values, restoring)) as [Workload];
      const backup = await readChartBackup(values, restoring);
      platform.start(node);
      await platform.waitFor('the pod is alive', () => platform.passes(node, 'liveness'));
      await quorate(backup, 'backup verify /backup');
      expect(await quorate(backup, 'backup restore /backup --replicas 1')).to.contain(
        "'admin' may do everything",
      );
      await platform.waitFor('the pod is ready', () => platform.passes(node, 'readiness'));
      expect(await quorate(node, 'get greeting')).to.contain('hello');
    });
  });

  // These tests are the steps of one story, during which no request may fail.
  describe('the Helm chart with TLS, under load', () => {
    let pods: [Workload, Workload, Workload, Workload, Workload];
    let client: QuorateClient | undefined;
    let load: BackgroundLoad | undefined;

    usePlatform(['helm'], async () => {
      await load?.stop().finally(() => client?.close());
    });

    afterEach('the load continues without a failure', async () => {
      await load?.waitForSteps(1, 90_000);
    });

    async function waitForTopology(
      what: string,
      test: (reply: TopologyReply) => boolean,
    ): Promise<void> {
      await platform.waitFor(
        what,
        async () => client !== undefined && test(await client.topology()),
      );
    }

    const hasReplica = ({ shards }: TopologyReply, node: number): boolean =>
      shards.some(({ nodes }) => nodes.includes(node));

    it('keeps a lone pod alive but not ready, and forms a cluster once the others start', async () => {
      // No Service needs time to notice a stopping pod here.
      const values = ['tls.secretName=tls', 'replicaCount=5', 'stopDelayMs=200'];
      pods = (await readChartWorkloads(...values)) as typeof pods;
      await platform.createCertificates();
      platform.start(pods[2]);
      await platform.waitFor('the pod is alive', () => platform.passes(pods[2], 'liveness'));
      expect(await platform.passes(pods[2], 'readiness')).to.equal(false);
      await platform.startAll(pods.slice(0, 2));
      await waitUntilHealthy(pods[2]);
      expectNoIgnoredVariable(pods[2]);
      const endpoints = pods.slice(0, 3).map(({ host }) => `${host}:7400`);
      client = new QuorateClient({
        endpoints,
        tls: platform.certificates.admin,
        timeoutMs: 30_000,
      });
      load = startCounting(client);
    });

    it('labels each node with its zone, and takes a backup', async () => {
      const labels = (await client?.topology())?.nodes.flatMap((node) => node.labels);
      expect(labels).to.have.members(['zone=zone-0', 'zone=zone-1', 'zone=zone-2']);
      await expectBackup(await readChartBackup('tls.secretName=tls'));
    });

    it('restarts each pod at a new address as soon as the previous one is ready', async () => {
      for (const pod of pods.slice(0, 3).reverse()) {
        await platform.stop(pod);
        expect(platform.readLog(pod)).to.contain('"stopped"');
        await platform.startAll([pod]);
      }
    });

    it('replaces the node of a pod that lost its volume', async () => {
      for (const setting of ['suspectAfterMs 1500', 'downAfterMs 3000', 'repairsMax 8'])
        await quorate(pods[1], `cluster settings ${setting}`);
      await platform.stop(pods[0], 'SIGKILL');
      platform.deleteVolume(pods[0]);
      await platform.startAll([pods[0]]);
      await waitForTopology('node 4 replaces node 1', (topology) => !hasReplica(topology, 1));
      await waitUntilHealthy(pods[0]);
    });

    // Growing splits a shard, which is expensive. At the small size, the test above has a new node join.
    itAtFullSize('grows to five pods, which get replicas', async () => {
      await platform.startAll(pods.slice(3));
      for (const setting of ['diskPercentMax 100', 'spreadMax 4', 'spreadAfterMs 1000'])
        await quorate(pods[1], `cluster settings ${setting}`);
      await waitForTopology(
        'nodes 5 and 6 have replicas',
        (topology) => hasReplica(topology, 5) && hasReplica(topology, 6),
      );
      // The split for the new pods moves half of all slots, so it fails only if it makes no progress.
      for (
        let seen = await client?.topology();
        seen?.migrations.some(isUnfinished);
        seen = await client?.topology()
      ) {
        const { version } = seen;
        await waitForTopology('the split proceeds', (topology) => topology.version > version);
      }
    });

    itAtFullSize('shrinks to three pods', async () => {
      await quorate(pods[0], `node decommission ${pods[3].host} ${pods[4].host}`);
      await Promise.all(pods.slice(3).map((pod) => platform.stop(pod)));
      expect(await quorate(pods[0], 'cluster check')).to.match(/^ok: 2 shards, 6 replicas/m);
    });

    it('survives the loss of one of three pods, which forbids an upgrade', async () => {
      const check = { ...pods[0], ...(await readUpgradeCheck('tls.secretName=tls')) };
      const allowsUpgrade = (): Promise<boolean> => platform.runJob(check);
      await platform.waitFor('the check before an upgrade passes', allowsUpgrade);
      await platform.stop(pods[1], 'SIGKILL');
      await quorate(pods[0], 'cluster settings spreadMax 1');
      expect(await allowsUpgrade()).to.equal(false);
    });
  });
});
