/**
 * Cuts the power of three running nodes and of their backup disk, each an xfs file system on a loop
 * device. Unlike in the Jepsen suite, the nodes are not paused first, so they see their writes and
 * syncs fail, and must acknowledge none of them.
 *
 * @needsSystem Mounting and shutting down a file system needs root and a sandbox.
 */
import { expect } from 'chai';
import { createHash } from 'node:crypto';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { Redis } from 'ioredis';
import { pollUntil, runCommand } from '../../jepsen/shell.js';
import { Volumes } from '../../jepsen/volumes.js';
import { requireSandbox } from '../../scripts/system/sandbox.js';
import { LocalCluster } from '../../src/testing/local-cluster.js';
import { noProgress, withLoad, type StepPosition } from '../processes/support/background-load.js';
import { patientTimers } from '../processes/support/fixture.js';
import { parseDump } from '../processes/support/point-contents.js';
import { argv, QuorateCommand } from '../processes/support/quorate-command.js';

const nodeIds = [1, 2, 3];
const backupVolume = 4;
const volumeIds = [...nodeIds, backupVolume];
const cutCount = 4;
const workerCount = 12;
const waitMsMax = 120_000;
/** Small segments make the nodes create and delete log files between two cuts. */
const nodeFlags = {
  ...patientTimers,
  'segment-mib': '1',
  'log-kept-mib': '1',
  'engine-memory-mib': '32',
  'disk-reserve-mib': '16',
};

/** A key determines its value. A few values are larger than a log segment. */
function computeValue(key: string): string {
  const outputLength = key.startsWith('large:') ? 600_000 : 150;
  return createHash('shake256', { outputLength }).update(key).digest('hex');
}

/** Every second worker writes two keys at once, which often needs a transaction across shards. */
function chooseKeys(round: number, { worker, turn }: StepPosition): readonly string[] {
  const name = `${round}:${worker}:${turn}`;
  if (worker === 0 && turn < 4) return [`large:${name}`];
  return worker % 2 === 0 ? [`single:${name}`] : [`left:${name}`, `right:${name}`];
}

describe('power cuts of running nodes on xfs', function () {
  this.timeout(900_000);
  let directory: string;
  let volumes: Volumes;
  let cluster: LocalCluster;
  let quorate: QuorateCommand;
  const cleanUps: (() => unknown)[] = [];
  /** The keys of every write that was sent, whatever its outcome. */
  const sentWrites: (readonly string[])[] = [];
  const acknowledgedKeys: string[] = [];

  before(async () => {
    requireSandbox();
    directory = mkdtempSync(join(tmpdir(), 'quorate-power-'));
    cleanUps.push(() => rmSync(directory, { recursive: true }));
    const opened = await Volumes.create(directory, volumeIds, 'xfs');
    if (typeof opened === 'string') throw new Error(`cannot cut the power: ${opened}`);
    volumes = opened;
    cleanUps.push(() => volumes.close(volumeIds));
    cluster = await LocalCluster.start({
      nodes: nodeIds.length,
      shards: 3,
      directory,
      dataDirectory: (node) => volumes.directoryOf(node),
      basePort: 0,
      redis: true,
      startMsMax: waitMsMax,
      flags: nodeFlags,
    });
    cleanUps.push(() => cluster.stop());
    quorate = new QuorateCommand(cluster.endpoints);
  });

  after(async () => {
    for (const cleanUp of cleanUps.reverse()) await cleanUp();
  });

  /** Cuts the power under load, as soon as `prepare` has ended, and then starts the nodes again. */
  async function cutUnderLoad(round: number, prepare?: () => Promise<void>): Promise<void> {
    const connections = Array.from({ length: workerCount }, (_, worker) => {
      const { redisPlainAddress = '' } = cluster.node(1 + (worker % nodeIds.length));
      // A broken connection also fails its command, which is where the load handles it.
      return new Redis(redisPlainAddress, { retryStrategy: () => null }).on(
        'error',
        () => undefined,
      );
    });
    let isCut = false;
    const write = async (position: StepPosition): Promise<unknown> => {
      const redis = connections[position.worker] as Redis;
      if (isCut && redis.status === 'end') return noProgress;
      const keys = chooseKeys(round, position);
      sentWrites.push(keys);
      try {
        await redis.mset(keys.flatMap((key) => [key, computeValue(key)]));
      } catch (error) {
        if (isCut) return noProgress;
        throw error;
      }
      return acknowledgedKeys.push(...keys);
    };
    try {
      await withLoad({ perSecond: 300, workers: workerCount }, write, async (load) => {
        await load.waitForSteps(20 * round, waitMsMax);
        await load.withoutPauses(async () => {
          await prepare?.();
          isCut = true;
          await volumes.cutPower(...volumeIds);
          // A write that is acknowledged after the cut counts too, so the test kills no node.
          await pollUntil(waitMsMax, () => cluster.activeIds.length === 0);
          expect(cluster.activeIds, 'the nodes that outlive their disks').to.eql([]);
        });
      });
    } finally {
      for (const redis of connections) redis.disconnect();
    }
    for (const volume of volumeIds)
      expect(
        await volumes.restorePower(volume),
        `volume ${volume} has lost unsynced data`,
      ).to.equal(true);
    for (const node of nodeIds) cluster.startNode(node);
    await cluster.waitUntilReady(waitMsMax);
  }

  /** Asserts that the output of the command has these keys, and no write in part. */
  async function expectKeys(command: readonly string[], keys: readonly string[]): Promise<void> {
    const { code, out, err } = await quorate.run(command);
    expect(code, err).to.equal(0);
    const contents = parseDump(out);
    const isIntact = (key: string): boolean => contents.get(key) === computeValue(key);
    expect(
      keys.filter((key) => !isIntact(key)),
      'the lost keys',
    ).to.eql([]);
    const isTorn = (written: readonly string[]): boolean =>
      written.some((key) => contents.has(key)) && !written.every(isIntact);
    expect(sentWrites.filter(isTorn), 'the writes that were applied in part').to.eql([]);
  }

  async function expectIntactCluster(): Promise<void> {
    await expectKeys(argv`kv dump --timeout 45s`, acknowledgedKeys);
    await quorate.expect('cluster check --timeout 45s', 0, /./);
  }

  it('cuts nothing if a mount point is not on its own loop device', async () => {
    const impostor = dirname(volumes.directoryOf(backupVolume));
    await runCommand('mount', ['--bind', dirname(volumes.directoryOf(2)), impostor]);
    const outcome = await volumes.cutPower(1, backupVolume).then(() => 'it has cut', String);
    await runCommand('umount', [impostor]);
    expect(outcome).to.contain('is not on the loop device of');
    // A file system that was shut down would fail this write.
    for (const volume of volumeIds)
      writeFileSync(join(dirname(volumes.directoryOf(volume)), 'probe'), 'alive', { flush: true });
  });

  it('loses no acknowledged write when all nodes lose power at once, several times', async () => {
    for (let round = 1; round <= cutCount; round++) {
      await cutUnderLoad(round);
      await expectIntactCluster();
    }
  });

  it('keeps a backup that has ended just before a cut', async () => {
    const location = volumes.directoryOf(backupVolume);
    let keysBeforeBackup: readonly string[] = [];
    await cutUnderLoad(cutCount + 1, async () => {
      keysBeforeBackup = [...acknowledgedKeys];
      await quorate.expect(argv`backup create ${location}`, 0, /./);
    });
    await quorate.expect(argv`backup verify ${location}`, 0, /./);
    await expectKeys(argv`backup cat ${location}`, keysBeforeBackup);
    await expectIntactCluster();
  });
});
