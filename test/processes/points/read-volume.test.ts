/** Measures how much of a large cluster a restore point reads, with the I/O counters of Linux. */
import { expect } from 'chai';
import { readFileSync } from 'node:fs';
import { PointLog } from '../../../src/backup/points/point-log.js';
import { KiB, MiB } from '../../../src/runtime/bytes.js';
import { sumBy } from '../../../src/runtime/collections.js';
import { seededBytes } from '../../support/seeded-random.js';
import { bytes } from '../support/fixture.js';
import { RecoverySites } from '../support/recovery-sites.js';
import { chooseSize } from '../../support/cases.js';

const fullBytes = 1024 * MiB;
const storedBytes = chooseSize({ small: 64 * MiB, full: fullBytes });
const valueBytes = 2 * KiB;
const keyCount = storedBytes / valueBytes;
/** The share of changed keys is that of 1,000 keys in 1 GiB. */
const changedCount = Math.floor((1000 * storedBytes) / fullBytes);
const keysPerBatch = 512;

/** Returns the bytes that a process has read from files and sockets, whether they were cached or not. */
function countReadBytes(pid: number | undefined): number {
  return Number(/^rchar: (\d+)$/m.exec(readFileSync(`/proc/${pid}/io`, 'utf8'))?.[1]);
}

describe('a restore point of a large cluster', function () {
  this.timeout(1_800_000);
  let sites: RecoverySites | undefined;

  after(() => sites?.stop());

  it('reads less than 1 % of the data after scattered keys have changed', async function () {
    if (process.platform !== 'linux') this.skip();
    sites = new RecoverySites();
    const primary = await sites.startPrimary({ nodes: 1, shards: 2 });
    const { client, cluster } = primary;
    const putKeys = (numbers: readonly number[], version: string): Promise<unknown> => {
      const values = seededBytes(numbers.length * valueBytes, `${version} ${numbers[0]}`);
      const puts = numbers.map((number, n) => ({
        key: bytes(`key:${number}`),
        value: values.subarray(n * valueBytes, (n + 1) * valueBytes),
      }));
      return Promise.all(puts.map((put) => client.put(put)));
    };
    for (let first = 0; first < keyCount; first += keysPerBatch)
      await putKeys(
        Array.from({ length: keysPerBatch }, (_, n) => first + n),
        'old',
      );
    // A restart empties the node's caches, so that the counter sees what the backup reads.
    const restart = async (): Promise<void> => {
      await cluster.terminate(1);
      cluster.startNode(1);
      await cluster.waitUntilReady(120_000);
    };
    await restart();
    const atStart = countReadBytes(cluster.pid(1));
    const backupRun = await sites.takePoints(primary, [], 900_000);
    const backupBytes = countReadBytes(cluster.pid(1)) - atStart;
    expect(backupBytes, 'the reads of the backup').to.be.above(storedBytes / 2);

    const since = await sites.waitForFreshPoint(backupRun);
    process.kill(backupRun.pid, 'SIGSTOP');
    const step = Math.floor(keyCount / changedCount);
    await putKeys(
      Array.from({ length: changedCount }, (_, n) => n * step),
      'new',
    );
    const before = countReadBytes(cluster.pid(1));
    process.kill(backupRun.pid, 'SIGCONT');
    const last = await sites.waitForFreshPoint(backupRun);
    const readBytes = countReadBytes(cluster.pid(1)) - before;

    const log = new PointLog(sites.openStore());
    const points = [];
    for await (const point of log.walk(await log.readHeader(since), last)) points.push(point);
    expect(sumBy(points, ({ written }) => written)).to.equal(changedCount);
    expect(sumBy(points, ({ packBytes }) => packBytes)).to.be.below(storedBytes / 100);
    // The counter includes reads that do not depend on the data, so both sizes have the same limit.
    expect(readBytes, 'the reads of the node').to.be.below(fullBytes / 100);
  });
});
