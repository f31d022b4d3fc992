/**
 * Records the data that only several nodes or clusters of a release can write: `node
 * dist/scripts/record-sites.js CHECKOUT NAME`, where CHECKOUT is a built checkout of the release.
 *
 * Writes test/data/releases/NAME.sites.tar.gz, with the directories below, and NAME.sites.json, with
 * the state that clients observed. test/release/sites-suite.ts opens them with the current build.
 *
 *   primary    three voters and a read replica, all killed
 *   location   the primary's backups and restore points
 *   standby    a standby that has applied the first of those points
 *   promoted   the same standby after its promotion
 */
import { strict as assert } from 'node:assert';
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { cpSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { groupId, replicaId } from '../raft/index.js';
import { PointLog } from '../src/backup/points/point-log.js';
import { DirectoryStore } from '../src/backup/stores/store.js';
import { connect } from '../src/client/index.js';
import { decodeOnePhaseReceipt } from '../src/resp/execution/one-phase-replies.js';
import { MiB } from '../src/runtime/bytes.js';
import { decodeSessionRecord } from '../src/shard/apply/codecs/value-codec.js';
import { ReceiptBuffer, type KeptReceipt } from '../src/shard/apply/sessions/receipt-buffer.js';
import { slotOf, type Slot } from '../src/slots/slot.js';
import { LocalCluster, type LocalClusterOptions } from '../src/testing/local-cluster.js';
import { parsePort } from '../src/testing/ports.js';
import {
  decodeSlotKey,
  KeyKind,
  kindRange,
  replicaPrefix,
  RocksEngine,
  slotKey,
} from '../storage/index.js';
import { argv } from '../test/processes/support/quorate-command.js';
import { recordsFolder } from '../test/release/recorded-directory.js';
import {
  withRedis,
  writeCollections,
  writeExpiringFields,
  expiringSuffix,
} from '../test/release/recorded-redis.js';
import {
  buildSiteOptions,
  damagedNode,
  leaseTtlMs,
  preferredNode,
  quarantinedKey,
  readEntries,
  readPrimaryState,
  waitMsMax,
  waitUntilPreferredNodeLeads,
  withNodes,
  type RecordedPoint,
  type RecordedReceipt,
  type RecordedSites,
} from '../test/release/recorded-sites.js';
import { bytesOf, latin1 } from '../test/release/recorded-state.js';
import { RedisClient } from '../test/support/redis-client.js';
import { projectRoot } from './project-root.js';

/** The damaged node gets a wrong value for this key of shard 2, and is repaired. */
const repairedKey = 'victim-b';
/** These keys are in two slots of shard 1. The receipt belongs to the slot of the first one. */
const receiptKeys = ['receipt-b', 'receipt-c'] as const;
/** The lease is this old at its checkpoint, so that a test can tell the checkpoint from a full TTL. */
const leaseAgeMsMin = 60_000;

const [checkout = '', name] = process.argv.slice(2);
if (name === undefined) throw new Error('usage: node dist/scripts/record-sites.js CHECKOUT NAME');
const cli = join(checkout, 'dist/src/cli/quorate.js');
const directory = mkdtempSync(join(tmpdir(), 'quorate-release-'));
const location = join(directory, 'location');
/** This copy of the location ends with the points that the standby applies before its promotion. */
const earlyLocation = join(directory, 'early-location');

function buildOptions(site: 'primary' | 'standby' | 'promoted'): LocalClusterOptions {
  return { ...buildSiteOptions(directory, site), program: join(checkout, 'dist/src/main.js') };
}

function buildEnvironment({ endpoints }: LocalCluster): NodeJS.ProcessEnv {
  return { ...process.env, QUORATE_ENDPOINTS: endpoints.join() };
}

function runCommand(cluster: LocalCluster, words: readonly string[]): string {
  const env = buildEnvironment(cluster);
  return execFileSync(process.execPath, [cli, ...words], { env, encoding: 'utf8' });
}

/** Runs a command of the release that does not end by itself, until `run` has finished. */
async function whileRunning<T>(
  cluster: LocalCluster,
  words: readonly string[],
  run: () => Promise<T>,
): Promise<T> {
  const env = buildEnvironment(cluster);
  const child = spawn(process.execPath, [cli, ...words], { env, stdio: 'inherit' });
  const exited = once(child, 'exit');
  try {
    return await run();
  } finally {
    child.kill();
    await exited;
  }
}

async function findNewestPoint(path: string): Promise<number> {
  return (await new PointLog(new DirectoryStore(path)).list()).numbers.at(-1) ?? 0;
}

function listPoints(cluster: LocalCluster): RecordedSites['listedPoints'] {
  const listed = runCommand(cluster, argv`backup list ${location} --points -o json`);
  return JSON.parse(listed) as RecordedSites['listedPoints'];
}

/** Creates collections, and changes and deletes some of the keys that the call with `earlier` has written. */
function writeKeys(cluster: LocalCluster, prefix: string, earlier: string): Promise<void> {
  return withRedis(cluster, async (redis) => {
    await writeCollections(redis, `${prefix}-small`, 3);
    await writeCollections(redis, `${prefix}-large`, 150);
    await writeExpiringFields(redis, `${prefix}${expiringSuffix}`, 3);
    await redis.set(`${prefix}-for-a-day`, prefix, 'EX', 24 * 3600);
    await redis.set('overwritten', prefix);
    await redis.del(`${earlier}-small-set`, `${earlier}-large-list`);
    await redis.hdel(`${earlier}-large-hash`, 'element 7');
    await redis.zadd(`${earlier}-large-zset`, 1000, 'element 7');
  });
}

/** Runs `backup run` while `write` changes keys, and returns a point that has those changes. */
function takePoints(cluster: LocalCluster, write: () => Promise<void>): Promise<RecordedPoint> {
  // The cut of the first new point may have begun before the call.
  const waitForFreshPoint = async (): Promise<number> => {
    const point = (await findNewestPoint(location)) + 2;
    const isStored = async (): Promise<boolean> => (await findNewestPoint(location)) >= point;
    await cluster.waitFor(`point ${point} is stored`, waitMsMax, isStored);
    return point;
  };
  return whileRunning(cluster, argv`backup run ${location} --point-every 1s`, async () => {
    await cluster.waitFor('a backup is reported', waitMsMax, async () =>
      (await cluster.statuses()).some(({ backups }) => backups?.name),
    );
    await waitForFreshPoint();
    await write();
    return { point: await waitForFreshPoint(), entries: await readEntries(cluster) };
  });
}

/** Opens the engine of a stopped node. */
async function withEngine<T>(
  nodeDirectory: string,
  use: (engine: RocksEngine) => Promise<T>,
): Promise<T> {
  const state = join(nodeDirectory, 'state');
  const engine = await RocksEngine.open({ directory: state, memoryBytesMax: 16 * MiB });
  try {
    return await use(engine);
  } finally {
    await engine.close();
  }
}

/** Returns the start of the engine keys of a node's replica of a shard. */
async function findPrefix(cluster: LocalCluster, node: number, shard: number): Promise<Uint8Array> {
  const replica = (await cluster.status(node))?.groups.find((each) => each.groupId === shard);
  assert(replica !== undefined, `node ${node} has no replica of shard ${shard}`);
  return replicaPrefix(groupId(shard), replicaId(replica.replicaId));
}

/** Changes a stored value in each shard on one node. Shard 2 is then repaired, and shard 1 only checked. */
async function damageReplicas(cluster: LocalCluster): Promise<void> {
  const engineKeys: Uint8Array[] = [];
  for (const [n, key] of [quarantinedKey, repairedKey].map(bytesOf).entries()) {
    const prefix = await findPrefix(cluster, damagedNode, n + 1);
    engineKeys.push(slotKey(prefix, { slot: slotOf(key), instance: 0 }, KeyKind.value, key));
  }
  await cluster.terminate(damagedNode);
  await withEngine(cluster.node(damagedNode).directory, async (engine) => {
    const batch = engine.batch();
    for (const key of engineKeys) {
      const [stored] = await engine.getMany([key]);
      assert(stored !== undefined, 'a key to damage is not in its shard');
      batch.put(key, Buffer.concat([stored.subarray(0, -'right'.length), bytesOf('wrong')]));
    }
    await engine.write(batch, { sync: true });
  });
  cluster.startNode(damagedNode);
  await cluster.waitUntilReady(waitMsMax);
  runCommand(cluster, argv`shard repair 2`);
  const setInterval = (value: number): Promise<unknown> =>
    cluster.admin.changeCluster({ kind: 'setSetting', name: 'checkEveryMs', value });
  await setInterval(500);
  await cluster.waitFor('a check finds the damage of shard 1', waitMsMax, async () =>
    (await cluster.statuses())
      .flatMap(({ verification }) => verification?.findings ?? [])
      .some(({ state }) => state === 'awaitsOperator'),
  );
  await setInterval(24 * 3_600_000);
}

/** Sends a pipeline to node 1, which forwards it to the leader. */
async function forwardPipeline(
  cluster: LocalCluster,
): Promise<Pick<RecordedReceipt, 'commands' | 'replies'>> {
  const commands = [`INCRBY ${receiptKeys[0]} 5`, `INCRBY ${receiptKeys[1]} 7`];
  const redis = new RedisClient(parsePort(cluster.node(1).redisPlainAddress ?? ''));
  try {
    return { commands, replies: (await redis.askAll(commands)).map(Number) };
  } finally {
    redis.close();
  }
}

/** Finds the session of that pipeline, which only the nodes know, in a copy of a killed node's directory. */
function findReceiptSession(
  nodeDirectory: string,
  prefix: Uint8Array,
): Promise<Pick<RecordedReceipt, 'sessionId' | 'sequence'>> {
  const copy = join(directory, 'inspected');
  cpSync(nodeDirectory, copy, { recursive: true });
  return withEngine(copy, async (engine) => {
    const slot = slotOf(bytesOf(receiptKeys[0]));
    const buffer = new ReceiptBuffer(prefix);
    await buffer.load(engine, () => Promise.resolve());
    const { sessionId, sequence, result } =
      [...buffer.list()].find((each) => each.slot === slot) ??
      (await readReceiptInSlot(engine, prefix, slot));
    assert(decodeOnePhaseReceipt(result), 'the commit did not have one phase');
    return { sessionId: latin1(sessionId), sequence };
  });
}

/** Reads the first receipt in a slot, where a release below cluster level 9 stores all of them. */
async function readReceiptInSlot(
  engine: RocksEngine,
  prefix: Uint8Array,
  slot: Slot,
): Promise<Pick<KeptReceipt, 'sessionId' | 'sequence' | 'result'>> {
  const range = kindRange(prefix, { slot, instance: 0 }, KeyKind.session);
  const pages = engine.iterate({ ...range, pageBytesMax: MiB });
  const [record] = await pages.next();
  await pages.close();
  const entry = record && decodeSessionRecord(record.value).entries[0];
  assert(record !== undefined && entry !== undefined, 'the pipeline has left no receipt');
  return { ...entry, sessionId: decodeSlotKey(record.key).userKey };
}

type RecordedPrimary = Omit<RecordedSites, 'appliedPoint' | 'promoted'>;

async function recordPrimary(): Promise<RecordedPrimary> {
  const cluster = await LocalCluster.start({ ...buildOptions('primary'), shards: 2, readers: 1 });
  const kv = connect({ endpoints: cluster.endpoints });
  try {
    runCommand(cluster, argv`node priority 1 70`);
    runCommand(cluster, argv`node priority ${damagedNode} 0`);
    const { id } = await kv.lease('lease', { ttlMs: leaseTtlMs });
    const grantedMs = Date.now();
    await kv.put('leased', 'leased', { lease: id });
    kv.close();
    for (const key of [quarantinedKey, repairedKey])
      await cluster.admin.put({ key: bytesOf(key), value: bytesOf('right') });
    await writeKeys(cluster, 'base', 'base');

    mkdirSync(location);
    const first = await takePoints(cluster, () => writeKeys(cluster, 'first', 'base'));
    cpSync(location, earlyLocation, { recursive: true });
    const second = await takePoints(cluster, async () => {
      await writeKeys(cluster, 'second', 'first');
      runCommand(cluster, argv`slot pin first-large-hash --shard 2 --wait`);
      runCommand(cluster, argv`migration start --slots 15000-16383 --to 1 --wait`);
    });
    await damageReplicas(cluster);
    const third = await takePoints(cluster, () => writeKeys(cluster, 'third', 'second'));
    const listedPoints = listPoints(cluster);

    // A leader writes lease checkpoints before it hands over to the node of the higher priority.
    await sleep(Math.max(0, grantedMs + leaseAgeMsMin - Date.now()));
    const remainingMs = leaseTtlMs - (Date.now() - grantedMs);
    runCommand(cluster, argv`node priority ${preferredNode} 100`);
    await waitUntilPreferredNodeLeads(cluster);
    const lease = { key: latin1(id.key), revision: id.revision, remainingMs };

    const primary = await readPrimaryState(cluster);
    const prefix = await findPrefix(cluster, 1, 1);
    // A receipt lasts only a minute, and its session's next write would replace it, so it is written last.
    const pipeline = await forwardPipeline(cluster);
    const entries = await readEntries(cluster);
    const recordedMs = Date.now();
    // Only a clean shutdown is sure to leave the receipt in the engine.
    await cluster.terminate(1);
    await Promise.all(cluster.activeIds.map((node) => cluster.kill(node)));
    const session = await findReceiptSession(cluster.node(1).directory, prefix);
    const [receipt, points] = [
      { ...pipeline, ...session },
      { first, second, third },
    ];
    return { recordedMs, primary, entries, lease, receipt, listedPoints, points };
  } finally {
    kv.close();
    await cluster.stop();
  }
}

/** Lets a new standby apply all points of the early location, and returns the number of the last. */
function recordStandby(): Promise<number> {
  return withNodes(buildOptions('standby'), async (cluster) => {
    const point = await findNewestPoint(earlyLocation);
    const follow = argv`standby follow ${earlyLocation} --shards 3 --replicas 1`;
    await whileRunning(cluster, follow, () =>
      cluster.waitFor(`point ${point} is applied`, waitMsMax, async () => {
        return (await cluster.admin.topology()).standby?.applied?.point === point;
      }),
    );
    await cluster.kill(1);
    return point;
  });
}

function recordPromotion({ point }: RecordedPoint): Promise<RecordedSites['promoted']> {
  cpSync(join(directory, 'standby'), join(directory, 'promoted'), { recursive: true });
  return withNodes(buildOptions('promoted'), async (cluster) => {
    runCommand(cluster, argv`standby promote ${location} --point ${point} --force`);
    const written = { key: bytesOf('after-promotion'), value: bytesOf('served') };
    const { revision = 0 } = await cluster.admin.put(written);
    const entries = await readEntries(cluster);
    await cluster.kill(1);
    return { entries, revision };
  });
}

try {
  const primary = await recordPrimary();
  const appliedPoint = await recordStandby();
  const promoted = await recordPromotion(primary.points.second);
  const recorded: RecordedSites = { ...primary, appliedPoint, promoted };
  const base = join(projectRoot, recordsFolder, `${name}.sites`);
  const parts = ['primary', 'location', 'standby', 'promoted'];
  const excluded = ['--exclude=LOG*', '--exclude=node-?.log'];
  execFileSync('tar', ['-czf', `${base}.tar.gz`, '-C', directory, ...excluded, ...parts]);
  writeFileSync(`${base}.json`, `${JSON.stringify(recorded, undefined, 1)}\n`);
  console.log(`wrote ${base}.tar.gz`);
} finally {
  rmSync(directory, { recursive: true, force: true });
}
