import { expect } from 'chai';
import { randomBytes } from 'node:crypto';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout } from 'node:timers/promises';
import { groupId, replicaId } from '../../raft/index.js';
import { KiB, MiB } from '../../src/runtime/bytes.js';
import { ReplicaSizes, type StoredReplica } from '../../src/node/replica-sizes.js';
import { replicaPrefix, RocksEngine, type Engine, type EngineFile } from '../../storage/index.js';
import { itWithAllCases } from '../support/cases.js';
import { ManualClock } from '../support/manual-clock.js';

const createReplica = (shard: number, bytes: number): StoredReplica => ({
  prefix: replicaPrefix(groupId(shard), replicaId(1)),
  bytes,
});
const createKey = (shard: number, name = ''): Buffer =>
  Buffer.concat([createReplica(shard, 0).prefix, Buffer.from(name)]);
const createFile = (first: number, last: number, bytes: number): EngineFile => ({
  firstKey: createKey(first, 'a'),
  lastKey: createKey(last, 'z'),
  bytes,
});

const createEngine = (files: readonly EngineFile[]): Pick<Engine, 'listFiles' | 'statistics'> => ({
  listFiles: () => files,
  statistics: () => ({
    'num-files-at-level6': files.length,
    'total-sst-files-size': files.reduce((sum, { bytes }) => sum + bytes, 0),
  }),
});

describe('D585: the disk space of replicas', () => {
  it('divides shared files, and leaves out those of deleted replicas', () => {
    const replicas = [1000, 3000, 0, 7].map((bytes, at) => createReplica(at + 1, bytes));
    const files = [
      createFile(1, 1, 500),
      createFile(1, 3, 40),
      createFile(4, 5, 900),
      createFile(5, 5, 900),
    ];
    const sizes = new ReplicaSizes(createEngine(files), new ManualClock(), () => replicas);
    expect(replicas.map((each) => sizes.estimateDiskBytes(each))).to.deep.equal([510, 30, 0, 7]);
  });

  it('lists many files rarely, and counts newer data as uncompressed', () => {
    const clock = new ManualClock();
    const files = Array.from({ length: 1000 }, () => createFile(1, 1, 1));
    let replica = createReplica(1, 9000);
    const sizes = new ReplicaSizes(createEngine(files), clock, () => [replica]);
    expect(sizes.estimateDiskBytes(replica)).to.equal(1000);
    replica = createReplica(1, 9500);
    clock.jump(9000);
    expect(sizes.estimateDiskBytes(replica)).to.equal(1500);
    clock.jump(1000);
    expect(sizes.estimateDiskBytes(replica)).to.equal(1000);
  });

  it('divides the total size instead of listing so many files that the node would stall', () => {
    const replicas = [createReplica(1, 10_000), createReplica(2, 30_000)];
    const engine = {
      listFiles: () => expect.fail('the files were listed'),
      statistics: () => ({
        'num-files-at-level5': 2000,
        'num-files-at-level6': 18_000,
        'total-sst-files-size': 3600,
        'cur-size-all-mem-tables': 400,
      }),
    };
    const sizes = new ReplicaSizes(engine, new ManualClock(), () => replicas);
    expect(replicas.map((each) => sizes.estimateDiskBytes(each))).to.deep.equal([1000, 3000]);
  });

  it('stops listing files whose keys are long', () => {
    const clock = new ManualClock();
    const file = { ...createFile(1, 1, 1), lastKey: createKey(1, 'z'.repeat(4 * KiB)) };
    const engine = createEngine(Array.from({ length: 500 }, () => file));
    const replica = createReplica(1, 9000);
    const sizes = new ReplicaSizes(engine, clock, () => [replica]);
    expect(sizes.estimateDiskBytes(replica)).to.equal(500);
    clock.jump(5000);
    engine.listFiles = () => expect.fail('the files were listed');
    expect(sizes.estimateDiskBytes(replica)).to.equal(500);
  });

  itWithAllCases('tells text from random data in one RocksDB', async () => {
    const directory = mkdtempSync(join(tmpdir(), 'quorate-sizes-'));
    const engine = await RocksEngine.open({ directory, memoryBytesMax: 8 * MiB });
    try {
      for (let n = 0; n < 512; n++) {
        const batch = engine.batch();
        batch.put(createKey(1, `${(n * 277) % 512}`), Buffer.alloc(64 * KiB, 'text'));
        batch.put(createKey(2, `${(n * 277) % 512}`), randomBytes(64 * KiB));
        await engine.write(batch, { sync: false });
      }
      const activities = ['num-running-flushes', 'compaction-pending', 'num-running-compactions'];
      while (activities.some((name) => engine.statistics()[name] !== 0)) await setTimeout(5);
      const replicas = [1, 2].map((shard) => createReplica(shard, 32 * MiB));
      const sizes = new ReplicaSizes(engine, new ManualClock(), () => replicas);
      const [text, random] = replicas.map((each) => sizes.estimateDiskBytes(each) / MiB);
      expect(text).to.be.below(12);
      expect(random).to.be.within(28, 36);
    } finally {
      await engine.close();
      rmSync(directory, { recursive: true });
    }
  });
});
