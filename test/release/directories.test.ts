import { expect } from 'chai';
import { readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { connect } from '../../src/client/index.js';
import { servingClusterLevel } from '../../src/config/level.js';
import { LocalCluster } from '../../src/testing/local-cluster.js';
import { warmHosts } from '../processes/support/node-hosts.js';
import { argv, QuorateCommand } from '../processes/support/quorate-command.js';
import { chooseSize, isFullSize } from '../support/cases.js';
import {
  clockFrom,
  openRecordedDirectory,
  readRecord,
  recordedTopology,
  releases,
  unpackArchive,
  withRecordedDirectory,
  type Opened,
} from './recorded-directory.js';
import { expectLeaseAndLock, expectResumedWatch, isLeasedKey } from './recorded-coordination.js';
import { countStoredForms } from './recorded-engine.js';
import { expectHistory, historyFlags } from './recorded-history.js';
import { expectLockQueue } from './recorded-lock-queue.js';
import {
  expectExpiredFields,
  readRedisEntries,
  recordedDatabases,
  withRedis,
} from './recorded-redis.js';
import {
  abbreviate,
  bytesOf,
  hashAt,
  incrementInSession,
  latin1,
  readBackupSchedule,
  stateOf,
  type ClusterState,
  type Recorded,
} from './recorded-state.js';
import { previousVersion, releaseCommits } from './released-versions.js';
import { describeRecordedSites } from './sites-suite.js';

/** These releases are also opened with a clock that is a month ahead, and then migrate slots. */
const releasesOpenedLater: readonly string[] = chooseSize({
  small: [releaseCommits['0.1.0']],
  full: releases,
});

/** These releases are also dumped, and their whole log is replayed. downtime-upgrade.test.ts recovers a log of each. */
const releasesReadAgain: readonly string[] = chooseSize({
  small: [releaseCommits['0.1.0'], releaseCommits[previousVersion]],
  full: releases,
});

/** Compares the cluster state with the recorded one, ignoring settings added after the release. */
function expectState(now: ClusterState, recorded: ClusterState): void {
  const names = recorded.settings.map(({ name }) => name);
  const settings = now.settings.filter(({ name }) => names.includes(name));
  expect({ ...now, settings }).to.deep.equal(recorded);
}

/** Lists the path of every field in a document. All elements of an array share one path. */
function fieldsOf(value: unknown, path = ''): readonly string[] {
  if (typeof value !== 'object' || value === null) return [path];
  const entries = Array.isArray(value)
    ? value.map((element): [string, unknown] => ['[]', element])
    : Object.entries(value);
  return [
    ...new Set([path, ...entries.flatMap(([name, each]) => fieldsOf(each, `${path}.${name}`))]),
  ];
}

/** Runs `quorate kv dump`, and compares its file with the recorded keys and values. */
async function expectDump({ recorded, quorate, directory }: Opened): Promise<void> {
  const file = join(directory, 'dump.jsonl');
  await quorate.expect(argv`kv dump ${file}`, 0, /records/);
  const lines = readFileSync(file, 'utf8').trimEnd().split('\n');
  const items = lines.map((line) => JSON.parse(line) as Readonly<Record<string, string>>);
  const field = (item: Readonly<Record<string, string>>, name: string): string => {
    const base64 = item[`${name}_base64`];
    return latin1(
      base64 === undefined ? Buffer.from(item[name] ?? 'absent') : Buffer.from(base64, 'base64'),
    );
  };
  const isDumped = ({ key }: { readonly key: string }): boolean => !isLeasedKey(key);
  const strings = items.filter((item) => item['type'] === undefined);
  expect(
    strings.map((item) => `${field(item, 'key')}=${abbreviate(field(item, 'value'))}`),
  ).to.have.members(
    recorded.state.entries.filter(isDumped).map(({ key, value }) => `${key}=${value}`),
  );
  expect([...new Set(items.map((item) => field(item, 'key')))]).to.have.members(
    (recorded.redis?.filter(({ type }) => type !== 'lease') ?? recorded.state.entries)
      .filter(isDumped)
      .map(({ key }) => key),
  );
}

async function expectListings({ recorded, cluster, client }: Opened): Promise<void> {
  const kv = connect({ endpoints: cluster.endpoints });
  try {
    const { value } = await kv.list({ prefix: 'first-count' }).next();
    expect(value?.value).to.equal('35');
  } finally {
    kv.close();
  }
  const keys: string[] = [];
  for await (const { kvs = [] } of client.range({}))
    keys.push(...kvs.map(({ key }) => latin1(key)));
  expect(keys).to.deep.equal(recorded.state.entries.map(({ key }) => key).sort());
}

/** Restores the latest recorded backup into new nodes, and compares every key. */
async function expectRestore({ recorded, directory }: Opened): Promise<void> {
  const cluster = await LocalCluster.prepare({
    launcher: warmHosts,
    nodes: 1,
    directory: join(directory, 'restored'),
    basePort: 0,
    flags: { 'cluster-id': 'restored' },
    redis: true,
    execArguments: [...process.execArgv, '--import', clockFrom(recorded.recordedMs)],
  });
  cluster.startNode(1);
  try {
    await cluster.waitFor(
      'the node answers',
      30_000,
      async () => (await cluster.status(1)) !== undefined,
    );
    const command = new QuorateCommand(cluster.endpoints);
    const backups = join(directory, 'backup');
    expect(await command.json(argv`backup list ${backups}`)).to.have.length(2);
    await command.expect(argv`backup verify ${backups}`, 0, /complete/);
    // The node has the clock of the recording, and the command that of this machine.
    await command.expect(
      argv`backup restore ${backups} --shards 3 --replicas 1 --with-tokens --trust-clock --timeout 45s`,
      0,
      /restored/,
    );
    expect(await withRedis(cluster, readRedisEntries)).to.deep.equal(recorded.redis);
    if (recorded.coordination !== undefined)
      await expectLeaseAndLock(cluster, recorded.coordination);
    if (recorded.level6 === undefined) return;
    await expectLockQueue(cluster);
    // The version of the listing is that of the cluster's topology.
    const omitVersion = (listed: unknown): object => ({ ...(listed as object), version: 0 });
    expect(omitVersion(await command.json('auth list'))).to.deep.equal(
      omitVersion(recorded.users?.listed),
    );
    // A restore chooses its own layout.
    const settings = recorded.state.settings.filter(
      ({ name }) => !['replicas', 'shardsMin'].includes(name),
    );
    expect((await stateOf(cluster.admin)).settings).to.include.deep.members(settings);
  } finally {
    await cluster.stop();
  }
}

/** Resumes the migration that the release has left paused, and waits for its end. */
async function finishMigration({ cluster, quorate }: Opened): Promise<void> {
  const open = (await cluster.admin.topology()).migrations.find(({ endedMs }) => endedMs === 0);
  await quorate.expect(`migration resume ${open?.migrationId}`, 0, /ok/);
  await quorate.expect(`migration watch ${open?.migrationId}`, 0, /done/);
}

async function expectUsers({ recorded, cluster, client, quorate }: Opened): Promise<void> {
  const listed = await quorate.json('auth list');
  expect(listed).to.deep.equal(recorded.users?.listed);
  await withRedis(cluster, async (redis) => {
    await client.changeCluster({ kind: 'enableRights', enabled: true });
    const read = (key: string): Promise<string | null> => redis.get(key).catch(String);
    await cluster.waitFor(
      'a login is required',
      10_000,
      async () => (await read('first-count')) !== '35',
    );
    await redis.auth('ann', recorded.users?.token ?? '');
    expect(await read('first-count')).to.equal('35');
    expect(await read('second-count')).to.contain('NOPERM');
  });
}

describe('a data directory written by a release and opened by the current code', function () {
  this.timeout(300_000);

  for (const release of releases) {
    const { redis: redisEntries, coordination, level6 } = readRecord(release);

    // These tests share a node, so those that only read come first.
    describe(release, () => {
      let opened: Opened;

      before(async () => {
        const wallMs = ({ recordedMs }: Recorded): number => recordedMs;
        opened = await openRecordedDirectory(release, { wallMs, flags: historyFlags });
      });

      after(() => opened.close());

      it('keeps its keys, expiry times, counters, pins (keys with their own slot), slots and sessions', async () => {
        const { recorded, client, endpoint } = opened;
        const { key, value, revision, ...sent } = recorded.session;
        const again = await incrementInSession(endpoint, key, {
          ...sent,
          clientId: bytesOf(sent.clientId),
          firstUnacknowledged: 1,
        });
        expect(again).to.deep.equal({ value, revision });
        expectState(await stateOf(client), recorded.state);
        const { document, level } = await client.topology();
        expect(level).to.equal(servingClusterLevel);
        expect(
          fieldsOf(JSON.parse(document)),
          'fields that nodes of the release read',
        ).to.include.members(fieldsOf(recordedTopology(release)));
      });

      if (releasesReadAgain.includes(release))
        it('is exported completely by `kv dump`, except for leased keys', () => expectDump(opened));

      if (redisEntries !== undefined) {
        it('keeps its Redis values', async () => {
          expect(await withRedis(opened.cluster, readRedisEntries)).to.deep.equal(redisEntries);
        });

        it('has a backup that restores completely', () => expectRestore(opened));
      }

      it('lists its keys, also in key order', () => expectListings(opened));

      if (coordination !== undefined)
        it('keeps its numbered databases, its lease and its held lock', async () => {
          const { cluster } = opened;
          await withRedis(cluster, async (redis) => {
            for (const database of recordedDatabases) {
              await redis.select(database);
              expect([await redis.get('first-database'), await redis.dbsize()]).to.deep.equal([
                `${database}`,
                12,
              ]);
            }
          });
          await expectLeaseAndLock(cluster, coordination);
        });

      if (level6 !== undefined)
        it('keeps its watch history, lock queue and backup schedule', async () => {
          await expectHistory(opened.cluster, level6.historyToken);
          await expectLockQueue(opened.cluster);
          expect(await readBackupSchedule(opened.cluster)).to.deep.equal(level6.schedule);
        });

      if (!isFullSize)
        it('passes a deep check', async () => {
          await opened.quorate.expect('cluster check --deep', 0, /ok: .* 0 damaged/);
        });
      else
        it('finishes its paused slot migration', async () => {
          const { client, quorate } = opened;
          // An earlier test has left a lock, which can expire at any time.
          const readLasting = async (): Promise<readonly object[]> =>
            (await stateOf(client)).entries.filter(({ key }) => !isLeasedKey(key));
          const entries = await readLasting();
          await finishMigration(opened);
          expect(await readLasting()).to.have.deep.members([...entries]);
          await quorate.expect('cluster check', 0, /ok/);
          await quorate.expect('cluster check --deep', 0, /ok: .* 0 damaged/);
        });

      if (redisEntries !== undefined) it('keeps its users', () => expectUsers(opened));
    });

    if (level6 !== undefined)
      it(`holds every stored form of cluster level 6: ${release}`, async () => {
        const directory = unpackArchive(release);
        try {
          expect(await countStoredForms(join(directory, 'node-1'))).to.include.keys(
            'string element',
            'expiringField element',
            'key index entry',
            'watch history record',
            'staged piece',
          );
        } finally {
          rmSync(directory, { recursive: true });
        }
      });

    if (releasesReadAgain.includes(release))
      it(`R41 D16: reaches the same state hash when its whole log is replayed: ${release}`, () =>
        withRecordedDirectory(
          release,
          { wallMs: ({ recordedMs }) => recordedMs, flags: { engine: 'memory' } },
          async ({ recorded, cluster, client, endpoint }) => {
            for (const { hash, ...where } of recorded.hashes)
              expect(await hashAt(client, endpoint, where), JSON.stringify(where)).to.equal(hash);
            expectState(await stateOf(client), recorded.state);
            if (recorded.coordination !== undefined)
              await expectResumedWatch(cluster, recorded.coordination);
          },
        ));

    if (!releasesOpenedLater.includes(release)) continue;
    it(`expires keys, finishes its unfinished slot migration and removes pins (keys with their own slot) when opened a month later: ${release}`, () =>
      withRecordedDirectory(
        release,
        { wallMs: ({ recordedMs }) => recordedMs + 30 * 24 * 3_600_000 },
        async (opened) => {
          const { recorded, cluster, client, quorate } = opened;
          const kept = recorded.state.entries.filter(({ expiresAtMs }) => {
            return expiresAtMs === 0 || expiresAtMs > recorded.recordedMs + 30 * 24 * 3_600_000;
          });
          const keysOf = (entries: readonly { readonly key: string }[]): readonly string[] =>
            entries.map(({ key }) => key);
          expect(kept.length).to.be.lessThan(recorded.state.entries.length);
          expect(keysOf((await stateOf(client)).entries)).to.deep.equal(keysOf(kept));
          if (recorded.level6 !== undefined) await withRedis(cluster, expectExpiredFields);
          const count = { key: bytesOf('first-count'), delta: 1 };
          expect((await client.increment(count)).value).to.equal(36);
          await quorate.expect('cluster check --deep', 0, /ok: .* 0 damaged/);
          await finishMigration(opened);
          await quorate.expect('slot unpin first-count --wait', 0, /ok/);
          await quorate.expect('slot unpin --prefix {first-} --wait', 0, /ok/);
          if (recorded.redis !== undefined)
            await quorate.expect('slot unpin first-large-zset --wait', 0, /ok/);
          const after = await stateOf(client);
          expect(after.pins).to.deep.equal([]);
          expect(keysOf(after.entries)).to.have.members(keysOf(kept));
          await quorate.expect('cluster check', 0, /ok/);
        },
      ));
  }
});

describeRecordedSites();
