/**
 * Records three nodes of a release in a state that only its own program can write: `node
 * dist/scripts/record-cluster.js VERSION SCENARIO`. Writes test/data/releases/COMMIT.SCENARIO.tar.gz,
 * which test/release/recorded-clusters.ts opens with the current build.
 *
 *   killed               node 3 stops and falls behind, and the others are then killed under load
 *   frozen               a migration is killed after its `freeze` and `seal`, before its `handover`
 *   handed-over          a migration is killed after its `handover`, before its `activate`
 *   damaged-collections  streams and sorted sets that 0.4.0 damages
 */
import { strict as assert } from 'node:assert';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import { QuorateClient } from '../src/client/index.js';
import { SlotOwnership } from '../src/shard/migration/slot-state.js';
import { LocalCluster, type LocalClusterOptions } from '../src/testing/local-cluster.js';
import {
  startLoadForEach,
  type BackgroundLoad,
} from '../test/processes/support/background-load.js';
import { bytes } from '../test/processes/support/fixture.js';
import { fill, migrate, prefixOf } from '../test/processes/support/migrating.js';
import { damageCollections } from '../test/release/collection-damage.js';
import {
  buildClusterOptions,
  formatArchiveName,
  migratedSlots,
  recordFile,
  startMsMax,
  type RecordedCluster,
  type RecordedWrites,
  type Scenario,
} from '../test/release/recorded-clusters.js';
import { releaseCommits, type Version } from '../test/release/released-versions.js';
import { buildServer, recordArchive } from './record-archive.js';

interface Recorder {
  readonly options: (server: string) => Partial<LocalClusterOptions>;
  /** Writes to the new cluster, and stops all its nodes. */
  readonly run: (cluster: LocalCluster) => Promise<RecordedWrites>;
}

const killMessage = 'killed in a migration';

/** Increments counters during `beforeKill`, and then kills the nodes. Returns the acknowledged values. */
async function killUnderLoad(
  cluster: LocalCluster,
  prefix: string,
  beforeKill: (load: BackgroundLoad) => Promise<void>,
): Promise<RecordedWrites['counters']> {
  const client = new QuorateClient({ endpoints: cluster.endpoints, timeoutMs: startMsMax });
  const keys = Array.from({ length: 8 }, (_, n) => `${prefix}counter-${n}`);
  const counters: Record<string, number> = {};
  const load = startLoadForEach(keys, 200, async (key, turn) => {
    await client.increment({ key: bytes(key), delta: 1 });
    counters[key] = turn + 1;
  });
  try {
    await load.waitForSteps(5);
    await load.withoutPauses(async () => {
      await beforeKill(load);
      load.throwIfFailed();
      await Promise.all(cluster.activeIds.map((node) => cluster.kill(node)));
    });
    return counters;
  } finally {
    // The increments in flight get no reply, and fail when the client closes.
    load.abort();
    client.close();
  }
}

async function killWithFollowerBehind(cluster: LocalCluster): Promise<RecordedWrites> {
  const early = await fill(cluster.admin, { count: 500, size: 100 });
  await cluster.terminate(3);
  const missed = await fill(cluster.admin, { count: 200, size: 100, prefix: 'missed' });
  const counters = await killUnderLoad(cluster, '', (load) => load.waitForSteps(5));
  return { values: Object.fromEntries([...early, ...missed]), counters };
}

/**
 * Returns a module for --import that kills an unbundled node when it drives a migration, and the
 * source has reached `ownership`. For frozen slots it first lets the target seal its copy.
 */
function createMigrationKiller(server: string, ownership: SlotOwnership): string {
  const code = `
    import { writeSync } from 'node:fs';
    import { MigrationTarget } from '${new URL('cluster/migration/target.js', pathToFileURL(server)).href}';
    const { proposeSteps } = MigrationTarget.prototype;
    MigrationTarget.prototype.proposeSteps = async function (target, steps, slots, timeoutMs) {
      const killAt = (step) => {
        const isReached = slots.every((slot) => this.options.shard.slotState(slot).ownership === ${ownership});
        if (!isReached || !steps.some(({ kind }) => kind === step)) return;
        writeSync(2, '${killMessage}\\n');
        process.kill(process.pid, 'SIGKILL');
      };
      killAt('activate');
      await proposeSteps.call(this, target, steps, slots, timeoutMs);
      killAt('seal');
    };`;
  return `data:text/javascript,${encodeURIComponent(code)}`;
}

async function killInMigration(cluster: LocalCluster): Promise<RecordedWrites> {
  const prefix = prefixOf(migratedSlots.first);
  const spread = await fill(cluster.admin, { count: 500, size: 100 });
  const inFirstBatch = await fill(cluster.admin, { count: 100, size: 100, prefix });
  const counters = await killUnderLoad(cluster, prefix, async () => {
    for (const node of cluster.ids) cluster.allowExit(node, true);
    await migrate(cluster.admin, { source: 1, target: 2, ...migratedSlots });
    await cluster.waitFor('the leader of the source is killed', startMsMax, () =>
      Promise.resolve(cluster.activeIds.length < cluster.ids.length),
    );
  });
  const killed = cluster.ids.filter((node) => cluster.logTail(node).includes(killMessage));
  assert.equal(killed.length, 1, 'one node must have been killed at the chosen step');
  return { values: Object.fromEntries([...spread, ...inFirstBatch]), counters };
}

function createMigrationRecorder(ownership: SlotOwnership): Recorder {
  return {
    options: (server) => ({
      shards: 2,
      environment: { QUORATE_UNBUNDLED: '1' },
      execArguments: ['--import', createMigrationKiller(server, ownership)],
    }),
    run: killInMigration,
  };
}

const recorders: Readonly<Record<Scenario, Recorder>> = {
  killed: { options: () => ({ shards: 2 }), run: killWithFollowerBehind },
  frozen: createMigrationRecorder(SlotOwnership.frozen),
  'handed-over': createMigrationRecorder(SlotOwnership.handedOver),
  'damaged-collections': {
    options: () => ({ shards: 3 }),
    run: async (cluster) => {
      await damageCollections(cluster);
      await Promise.all(cluster.ids.map((node) => cluster.terminate(node)));
      return { values: {}, counters: {} };
    },
  },
};

const [version, scenario] = process.argv.slice(2) as [Version, Scenario];
if (!Object.hasOwn(releaseCommits, version) || !Object.hasOwn(recorders, scenario))
  throw new Error(
    `usage: node dist/scripts/record-cluster.js ${Object.keys(releaseCommits).join('|')} ${Object.keys(recorders).join('|')}`,
  );
const program = buildServer(version);
const { options, run } = recorders[scenario];
await recordArchive(formatArchiveName(version, scenario), async (directory) => {
  const cluster = await LocalCluster.start({
    ...buildClusterOptions(scenario, directory),
    ...options(program),
    program,
  });
  try {
    const recorded: RecordedCluster = { ...(await run(cluster)), recordedMs: Date.now() };
    writeFileSync(join(directory, recordFile), JSON.stringify(recorded));
  } finally {
    await cluster.stop();
  }
});
