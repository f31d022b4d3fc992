/**
 * Records a release's on-disk data for compatibility tests: `node dist/scripts/record-release.js
 * CHECKOUT NAME`, where CHECKOUT is a built checkout of the release.
 *
 * Writes test/data/releases/NAME.tar.gz, with a killed node's data directory and two backups, and
 * NAME.json, with the state that clients observed. The tests in test/release/ open them with the
 * current build.
 */
import { execFileSync, spawn } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { MigrationInfo } from '../proto/messages.js';
import { LocalCluster } from '../src/testing/local-cluster.js';
import { QuorateClient } from '../src/client/index.js';
import {
  bytesOf,
  incrementInSession,
  latin1,
  readBackupSchedule,
  stateOf,
  takeHashes,
  type Recorded,
  type RecordedSession,
} from '../test/release/recorded-state.js';
import {
  createRoundSuspender,
  leaveCommitStaged,
  leaveTransactionsPrepared,
  writeCoordination,
} from '../test/release/recorded-coordination.js';
import { historyFlags, writeHistory } from '../test/release/recorded-history.js';
import { writeLockQueue } from '../test/release/recorded-lock-queue.js';
import {
  readRedisEntries,
  withRedis,
  writeLargeCommit,
  writeRedisValues,
} from '../test/release/recorded-redis.js';
import { basePort, recordsFolder } from '../test/release/recorded-directory.js';
import { projectRoot } from './project-root.js';

const year2100Ms = Date.UTC(2100, 0, 1);
const dayMs = 24 * 3_600_000;

/** Performs every kind of write, on keys that begin with `prefix`. */
async function performEveryWriteKind(client: QuorateClient, prefix: string): Promise<void> {
  const put = (name: string, value: string | Uint8Array, ttlMs = 0): Promise<unknown> =>
    client.put({ key: bytesOf(`${prefix}${name}`), value: Buffer.from(value), ttlMs });
  for (let n = 0; n < 150; n++) await put(`text-${n}`, `value ${n} of ${prefix}`);
  await put('empty', '');
  await put(
    '\0\xff\n binary \x80',
    Uint8Array.from({ length: 256 }, (_, n) => n),
  );
  await put('large', 'large '.repeat(1500));
  await put('until-2100', 'far', year2100Ms - Date.now());
  await put('for-a-day', 'near', dayMs);
  await put('gone', 'expires', 1);
  await put('deleted', 'x');
  await client.delete({ key: bytesOf(`${prefix}deleted`) });
  for (let n = 0; n < 5; n++) await client.increment({ key: bytesOf(`${prefix}count`), delta: 7 });
  await client.increment({ key: bytesOf(`${prefix}count-for-a-day`), delta: -3, ttlMs: dayMs });
  const [one, two] = [bytesOf(`{${prefix}}one`), bytesOf(`{${prefix}}two`)];
  const puts = [one, two].map((key) => ({ put: { key, value: bytesOf('together') } }));
  await client.txn({ compare: [{ key: one, exists: false }], then: puts });
  // Concurrent writes share a request, which opens the session buffer.
  await Promise.all(Array.from({ length: 40 }, (_, n) => put(`concurrent-${n}`, 'x')));
  await client.put({ key: one, value: bytesOf('refused'), ifAbsent: true });
  await client.batch(puts.map(({ put: { key } }) => ({ increment: { key, delta: 1 } })));
  await client.batch([{ put: { key: two, value: bytesOf('alone') } }, { delete: { key: one } }]);
}

/** Sends an increment with a known session, so that a test can retry it. */
async function writeInSession(endpoint: string): Promise<RecordedSession> {
  const key = 'in-session';
  const session = { clientId: randomBytes(16), sequence: 1, firstUnacknowledged: 1 };
  const notAfterMs = Date.now() + 59_000;
  const reply = await incrementInSession(endpoint, key, { ...session, notAfterMs });
  return { key, clientId: latin1(session.clientId), sequence: 1, notAfterMs, ...reply };
}

/** Leaves a migration paused after some of its slots have moved. */
async function leaveMigrationPaused(cluster: LocalCluster, client: QuorateClient): Promise<void> {
  const moves = [{ source: 2, target: 1, slots: [{ first: 9000, last: 10_999 }] }];
  const { issued } = await client.changeCluster({ kind: 'startMigrations', moves });
  const [id = 0] = (JSON.parse(issued) as { migrations: number[] }).migrations;
  const stateOfIt = async (): Promise<MigrationInfo | undefined> =>
    (await client.topology()).migrations.find(({ migrationId }) => migrationId === id);
  await cluster.waitFor('a slot moves', 30_000, async () => ((await stateOfIt())?.moved ?? 0) > 0);
  await client.changeCluster({ kind: 'setMigration', id, action: 'pause', reason: 'recorded' });
}

/** Runs `quorate backup run` until it has reported its first backup to the cluster. */
async function takeScheduledBackup(cluster: LocalCluster, cli: string, to: string): Promise<void> {
  mkdirSync(to);
  const words = ['backup', 'run', to, '--every', '6h', '-e', cluster.node(1).clientAddress];
  const child = spawn(process.execPath, [cli, ...words], { stdio: 'inherit' });
  const exited = once(child, 'exit');
  try {
    await cluster.waitFor('a backup is reported', 120_000, async () =>
      Boolean((await readBackupSchedule(cluster)).name),
    );
  } finally {
    child.kill();
    await exited;
  }
}

async function recordRelease(checkout: string, directory: string): Promise<Recorded> {
  const cluster = await LocalCluster.start({
    nodes: 1,
    shards: 2,
    directory,
    basePort,
    redis: true,
    flags: { 'segment-mib': '1', 'redis-flush': 'true', ...historyFlags },
    program: join(checkout, 'dist/src/main.js'),
    environment: { QUORATE_UNBUNDLED: '1' },
    execArguments: ['--import', createRoundSuspender(checkout)],
  });
  const client = new QuorateClient({ endpoints: cluster.endpoints });
  const [endpoint = ''] = cluster.endpoints;
  const cli = join(checkout, 'dist/src/cli/quorate.js');
  const quorate = (...words: string[]): string => {
    const command = [cli, ...words, '-e', endpoint];
    return execFileSync(process.execPath, command, { encoding: 'utf8' });
  };
  try {
    await withRedis(cluster, (redis) => redis.set('flushed', 1).then(() => redis.flushall()));
    await performEveryWriteKind(client, 'first-');
    await withRedis(cluster, (redis) => writeRedisValues(redis, 'first-'));
    quorate('migration', 'start', '--slots', '0-99,5000-5999', '--to', '2', '--wait');
    quorate('shard', 'split', '1', '--wait');
    quorate('slot', 'pin', 'first-count', '--shard', '2', '--wait');
    quorate('slot', 'pin', '--prefix', '{first-}', '--shard', '1', '--wait');
    quorate('slot', 'pin', 'first-empty', '--shard', '3', '--wait');
    quorate('slot', 'unpin', 'first-empty', '--wait');
    quorate('cluster', 'settings', 'migrationsMax', '3');
    quorate('cluster', 'settings', 'autopilot', 'advise');
    quorate('cluster', 'settings', 'shardMibMax', '4096');
    quorate('cluster', 'settings', 'mergeAfterMs', `${2 * dayMs}`);
    quorate('slot', 'pin', 'first-large-zset', '--shard', '3', '--wait');
    quorate('auth', 'role', 'set', 'first', '--read', 'first-', '--write', 'first-');
    quorate('auth', 'user', 'add', 'ann', '--role', 'first');
    const made = quorate('auth', 'token', 'add', 'ann', '--days', '0', '-o', 'json');
    const { token } = JSON.parse(made) as { readonly token: string };
    const listed: unknown = JSON.parse(quorate('auth', 'list', '-o', 'json'));
    await takeScheduledBackup(cluster, cli, join(directory, 'backup'));
    const historyToken = await writeHistory(cluster);
    // A clean shutdown makes the engine flush its SST files.
    await cluster.terminate(1);
    cluster.startNode(1);
    await cluster.waitUntilReady(30_000);
    await performEveryWriteKind(client, 'second-');
    await withRedis(cluster, (redis) => writeRedisValues(redis, 'second-'));
    await withRedis(cluster, writeLargeCommit);
    await leaveMigrationPaused(cluster, client);
    await writeLockQueue(cluster);
    const coordination = await writeCoordination(cluster);
    const session = await writeInSession(endpoint);
    quorate('backup', 'create', join(directory, 'backup'), '--since', 'latest');
    const redis = await withRedis(cluster, readRedisEntries);
    const level6 = { historyToken, schedule: await readBackupSchedule(cluster) };
    const backedUp = await stateOf(client);
    await leaveCommitStaged(cluster);
    const state = await leaveTransactionsPrepared(cluster, client, backedUp);
    const hashes = await takeHashes(client, endpoint);
    const recordedMs = Date.now();
    await cluster.kill(1);
    const users = { listed, token };
    return { recordedMs, state, session, hashes, redis, users, coordination, level6 };
  } finally {
    client.close();
    await cluster.stop();
  }
}

const [checkout, name] = process.argv.slice(2);
if (checkout === undefined || name === undefined)
  throw new Error('usage: node dist/scripts/record-release.js CHECKOUT NAME');
const directory = mkdtempSync(join(tmpdir(), 'quorate-release-'));
try {
  const recorded = await recordRelease(checkout, directory);
  const folder = join(projectRoot, recordsFolder);
  mkdirSync(folder, { recursive: true });
  const archive = join(folder, `${name}.tar.gz`);
  execFileSync('tar', ['-czf', archive, '-C', directory, '--exclude=LOG*', 'node-1', 'backup']);
  writeFileSync(join(folder, `${name}.json`), `${JSON.stringify(recorded, undefined, 1)}\n`);
  console.log(`wrote ${archive}`);
} finally {
  rmSync(directory, { recursive: true, force: true });
}
