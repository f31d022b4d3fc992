import { expect } from 'chai';
import { QuorateClient } from '../../src/client/index.js';
import { supportedClusterLevel } from '../../src/config/level.js';
import {
  defaultServerEntryPoint as today,
  type LocalCluster,
} from '../../src/testing/local-cluster.js';
import { parsePort } from '../../src/testing/ports.js';
import { type BackgroundLoad } from '../processes/support/background-load.js';
import {
  bytes,
  startCluster,
  withCluster,
  type RunningCluster,
} from '../processes/support/fixture.js';
import { SeedNodes } from '../processes/support/seed-nodes.js';
import { isFullSize, itAtFullSize } from '../support/cases.js';
import { DashboardClient } from '../support/dashboard-client.js';
import { RedisClient } from '../support/redis-client.js';
import { startCounting } from './counting.js';
import { MixedFeatures } from './mixed-features.js';
import { expectKeptLeases } from './mixed-leases.js';
import { expectLockClientsExcludeEachOther, whileCoordinating } from './mixed-locks.js';
import { migrateBothWays } from './mixed-migrations.js';
import { expectHistory, historyFlags, writeHistory } from './recorded-history.js';
import { loadPreviousRelease, previousVersion, type Release } from './released-versions.js';
import { TransactionCounters } from './transaction-counters.js';
import { QuorateCommand } from '../processes/support/quorate-command.js';

describe(`a rolling upgrade from ${previousVersion}`, function () {
  this.timeout(600_000);
  let released: Release;

  before(async function () {
    released = await loadPreviousRelease(this);
  });

  // The tests share a cluster, and each first restarts the nodes that run the wrong version for it.
  // The test that raises the cluster level must follow all those that run the release's server.
  describe('while old and new clients increment counters, alone and in transactions', () => {
    let running: RunningCluster;
    let cluster: LocalCluster;
    let clients: Readonly<Record<string, QuorateClient>>;
    let counting: BackgroundLoad;
    let transactions: TransactionCounters;
    let features: MixedFeatures;
    let quorate: QuorateCommand;
    /** A resume token for changes that the release has put into its watch history. */
    let historyToken: string;
    const upgradedNodes = new Set<number>();

    before(async () => {
      const program = released.server;
      running = await startCluster({
        shards: 4,
        program,
        redis: true,
        flags: historyFlags,
        hasDefaultTimers: true,
      });
      ({ cluster } = running);
      const options = { endpoints: cluster.endpoints, timeoutMs: 45_000 };
      clients = {
        today: new QuorateClient(options),
        released: new released.library.QuorateClient(options),
      };
      counting = startCounting(clients);
      transactions = new TransactionCounters(cluster, clients);
      features = new MixedFeatures(cluster);
      quorate = new QuorateCommand(cluster.endpoints);
      historyToken = await writeHistory(cluster);
      await expectService();
    });

    after(async () => {
      try {
        await Promise.all([counting.stop(), transactions.stop()]);
      } finally {
        for (const each of Object.values(clients)) each.close();
        await running.stop();
      }
    });

    async function expectService(): Promise<void> {
      await Promise.all([
        counting.waitForSteps(3, 120_000),
        transactions.waitForProgress(),
        features.runRound(),
      ]);
      await expectHistory(cluster, historyToken);
      counting.throwIfFailed();
    }

    /** Restarts a node on a program, unless it runs that one already. */
    async function switchNode(
      node: number,
      program: string,
      stop: 'terminate' | 'kill' = 'terminate',
    ): Promise<void> {
      if (upgradedNodes.has(node) === (program === today)) return;
      await transactions.avoid(node, async () => {
        await transactions.withoutPauses(() => counting.withoutPauses(() => cluster[stop](node)));
        cluster.program = program;
        cluster.startNode(node, { dashboard: 'full' });
        await cluster.waitUntilReady(60_000);
      });
      if (program === today) upgradedNodes.add(node);
      else upgradedNodes.delete(node);
      await expectService();
    }

    async function switchAll(program: string): Promise<void> {
      for (const node of cluster.ids) await switchNode(node, program);
    }

    /** Runs a step while an old client holds a lock and a watch, and then compares the replicas. */
    async function runStep(step: () => Promise<void>): Promise<void> {
      await whileCoordinating(released.library, cluster, 'upgrade', step);
      await quorate.expect('cluster check --timeout 45s', 0, /ok/);
    }

    it('serves the dashboard and the lock RPCs from the first upgraded node', () =>
      runStep(async () => {
        await switchNode(3, today);
        await expectLockClientsExcludeEachOther(released.library, cluster);
        const page = new DashboardClient(cluster.node(3).httpAddress);
        expect((await page.overview()).nodes.map(({ error }) => error).join('')).to.equal('');
        expect((await page.call('GET api/charts')).missing).to.deep.equal([]);
        const key = Buffer.from('today-0').toString('base64');
        expect((await page.call('POST api/key', { key })).type).to.equal('string');
        await cluster.waitFor('an action', 30_000, async () => {
          const confirmation = await page.prepare({ kind: 'createShard', replicas: 3 });
          return (await page.outcome('POST api/confirm', confirmation)) === 'ok';
        });
        expect((await page.overview()).groups).to.have.length(6);
      }));

    it('migrates slots from an old leader to a new one, and back', () =>
      runStep(async () => {
        await switchNode(3, today);
        await migrateBothWays(cluster, [1, 3], expectService);
      }));

    it('D916: keeps keys on their leases in a way that the release understands', async () => {
      await switchNode(3, today);
      await expectKeptLeases(cluster, { today: 3, released: 1 });
    });

    it('can be rolled back node by node, also after kill -9, which leaves zero padding at the end of the Raft log', () =>
      runStep(async () => {
        if (!isFullSize) {
          await switchNode(3, today);
          return switchNode(3, released.server, 'kill');
        }
        await switchAll(today);
        await switchNode(1, released.server);
        await switchNode(2, released.server, 'kill');
        await switchNode(3, released.server);
      }));

    it('raises the cluster level once every node is upgraded, migrates slots at that level, and fails no request', () =>
      runStep(async () => {
        await switchNode(1, today);
        await quorate.expect('cluster upgrade --dry-run', 3, /node 2/);
        await switchAll(today);
        await quorate.expect('cluster upgrade', 0, /ok/);
        expect((await cluster.admin.topology()).level).to.equal(supportedClusterLevel);
        if (isFullSize) await migrateBothWays(cluster, [1, 3], expectService);
        else await expectService();
        await expectLockClientsExcludeEachOther(released.library, cluster);
      }));

    it("sends the release's library a reply above the default limit of gRPC", async () => {
      await switchAll(today);
      const keys = Array.from({ length: 5 }, (_, n) => bytes(`{large-reply}${n}`));
      const value = Buffer.alloc(1_000_000);
      for (const key of keys) await running.client.put({ key, value });
      const reply = await clients['released']?.txn({ then: keys.map((key) => ({ get: { key } })) });
      expect(reply?.results?.map(({ get }) => get?.kv?.value.length)).to.deep.equal(
        keys.map(() => value.length),
      );
    });
  });

  itAtFullSize("D1011: disconnects the release's subscribers when a publisher has crashed", () =>
    withCluster({ program: released.server, redis: true }, async ({ cluster }) => {
      const restartOnToday = async (stop: 'terminate' | 'kill'): Promise<void> => {
        await cluster[stop](3);
        cluster.program = today;
        cluster.startNode(3);
        await cluster.waitUntilReady(60_000);
      };
      const connect = (node: number): RedisClient =>
        new RedisClient(parsePort(cluster.node(node).redisAddress ?? ''));
      await restartOnToday('terminate');
      const [subscriber, publisher] = [connect(1), connect(3)];
      try {
        await subscriber.ask('SUBSCRIBE news');
        // The stream is open at the crash, however slow the machine is.
        const publishing = (async () => {
          while (typeof (await publisher.ask('PUBLISH news text')) === 'number');
        })();
        expect(await subscriber.reply()).to.deep.equal(['message', 'news', 'text']);
        await restartOnToday('kill');
        await publishing;
        await cluster.waitFor('the disconnect', 60_000, () =>
          Promise.resolve(subscriber.socket.readableEnded),
        );
      } finally {
        for (const each of [subscriber, publisher]) each.close();
      }
    }),
  );

  itAtFullSize('admits a node with --seeds, which the release can then run', () =>
    withCluster({ nodes: 1, program: released.server }, async ({ cluster, client: admin }) => {
      const nodes = new SeedNodes('local');
      try {
        await nodes.choosePorts(1);
        nodes.start(0, ['--seeds', cluster.endpoints.join(), '--bootstrap']);
        await nodes.ready(0);
        expect((await admin.status(nodes.address(0))).nodeId).to.equal(2);
        await nodes.kill(0);
        nodes.start(0, ['--join', cluster.endpoints.join()], [released.server]);
        await nodes.ready(0);
      } finally {
        await nodes.close();
      }
    }),
  );
});
