import type { QuorateClient } from '../../src/client/index.js';
import { startCluster, type RunningCluster } from '../processes/support/fixture.js';
import { startCounting } from './counting.js';
import { expectLockClientsExcludeEachOther, whileCoordinating } from './mixed-locks.js';
import {
  loadRelease,
  releaseCommits,
  type ClientLibrary,
  type Version,
} from './released-versions.js';
import { TransactionCounters } from './transaction-counters.js';

const versions = Object.keys(releaseCommits) as Version[];
/** The libraries before 0.3.0 have no locks, watches, or transactions across slots. */
const coordinatingVersions = versions.slice(versions.indexOf('0.3.0'));

describe("the client libraries of all releases, with today's servers", function () {
  this.timeout(600_000);
  const libraries = {} as Record<Version, ClientLibrary>;
  const clients = {} as Record<Version, QuorateClient>;
  let running: RunningCluster;

  before(async function () {
    for (const version of versions) libraries[version] = (await loadRelease(this, version)).library;
  });

  describe('in one cluster', () => {
    before(async () => {
      running = await startCluster({ shards: 4, redis: true, hasDefaultTimers: true });
      const options = { endpoints: running.cluster.endpoints, timeoutMs: 45_000 };
      for (const version of versions)
        clients[version] = new libraries[version].QuorateClient(options);
    });

    after(async () => {
      for (const client of Object.values(clients)) client.close();
      await running.stop();
    });

    it('fail no request, and keep their locks and watches, while each node is stopped or killed', async () => {
      const { cluster } = running;
      const counting = startCounting(clients);
      const transactions = new TransactionCounters(
        cluster,
        Object.fromEntries(coordinatingVersions.map((version) => [version, clients[version]])),
      );
      const expectProgress = (): Promise<unknown> =>
        Promise.all([
          counting.withoutPauses(() => counting.waitForSteps(3, 120_000)),
          transactions.waitForProgress(),
        ]);
      const restartNodes = async (): Promise<void> => {
        for (const node of cluster.ids) {
          await expectProgress();
          await transactions.avoid(node, async () => {
            const stop = (): Promise<void> =>
              node === 2 ? cluster.kill(node) : cluster.terminate(node);
            await transactions.withoutPauses(() => counting.withoutPauses(stop));
            cluster.startNode(node);
            await cluster.waitUntilReady(60_000);
          });
        }
        await expectProgress();
      };
      try {
        // The upgrade test does the same with the library of the previous release.
        await whileCoordinating(libraries['0.3.0'], cluster, '0.3.0', () =>
          whileCoordinating(libraries['0.4.0'], cluster, '0.4.0', () =>
            whileCoordinating(libraries['0.5.0'], cluster, '0.5.0', restartNodes),
          ),
        );
      } finally {
        await Promise.all([counting.stop(), transactions.stop()]);
      }
    });

    for (const version of coordinatingVersions)
      it(`share a lock with today's library and with the lock RPCs: ${version}`, () =>
        expectLockClientsExcludeEachOther(libraries[version], running.cluster));
  });
});
