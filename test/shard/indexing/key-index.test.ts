import { expect } from 'chai';
import { MiB } from '../../../src/runtime/bytes.js';
import { encodeFlushCommand } from '../../../src/shard/apply/codecs/command-codec.js';
import {
  indexCheckIntervalMs,
  Indexer,
  sweepDelayMs,
} from '../../../src/shard/indexing/indexer.js';
import { prefixEntriesMax } from '../../../src/shard/reads/index-reader.js';
import { getDatabaseSlot } from '../../../src/slots/databases.js';
import { prefixInterval } from '../../../src/slots/key-interval.js';
import { slotOf } from '../../../src/slots/slot.js';
import { slotsToSpans } from '../../../src/slots/slot-spans.js';
import type { EngineSnapshot, EngineTask, KeyRange, TaskOptions } from '../../../storage/index.js';
import { itWithAllCases } from '../../support/cases.js';
import { ManualClock } from '../../support/manual-clock.js';
import { bytes, put, remove, text, write } from '../support/command-texts.js';
import { HookedEngine } from '../support/hooked-engine.js';
import { packScanParts } from '../support/pack-scan-parts.js';
import { sourceShard, TwoShards } from '../support/two-shards.js';
import { IndexedShard, readView } from './indexed-shard.js';

/** An engine that counts the reads of its snapshots, and lets a test act in the middle of a task. */
class CountingEngine extends HookedEngine {
  reads = 0;
  onRead = (): void => undefined;
  /** This runs once, between the reads and the writes of a task, as `apply` can beside a worker thread. */
  duringNextTask: (() => Promise<unknown>) | undefined;

  override async runTask<I, O>(task: EngineTask<I, O>, input: I, options: TaskOptions): Promise<O> {
    const { duringNextTask } = this;
    if (duringNextTask === undefined) return super.runTask(task, input, options);
    this.duringNextTask = undefined;
    const batch = this.batch();
    const run: typeof task.run = (store, request) =>
      task.run({ ...store, put: (key, value) => batch.put(key, value) }, request);
    const result = await super.runTask({ ...task, run }, input, options);
    await duringNextTask();
    await this.write(batch, { sync: false });
    return result;
  }

  override openSnapshot(range: KeyRange): EngineSnapshot {
    const snapshot = super.openSnapshot(range);
    const count = <T>(result: T): T => {
      this.reads++;
      this.onRead();
      return result;
    };
    return {
      fullPageBytesMin: snapshot.fullPageBytesMin,
      get: (key) => count(snapshot.get(key)),
      page: (options) => count(snapshot.page(options)),
      close: () => snapshot.close(),
    };
  }
}

const nameKeys = (prefix: string, length: number): readonly string[] =>
  Array.from({ length }, (_, n) => `${prefix}${n}`).sort();
const flushAll = encodeFlushCommand([{ first: 0, last: 16_383 }], 1000);

let engine: CountingEngine;
let shard: IndexedShard;
/** The migration of the keys with the tag `{t}` from `shard` to another one. */
let move: TwoShards;

function createShard(): void {
  engine = new CountingEngine();
  move = new TwoShards([slotOf(bytes('t'))], engine);
  shard = new IndexedShard(move.source);
}

async function scanKeys(prefix: string): Promise<readonly string[]> {
  const keys: string[] = [];
  for (let cursor: Uint8Array | undefined; ;) {
    const page = await shard.served.page({ prefix: bytes(prefix), cursor });
    keys.push(...page.kvs.map(({ key }) => text(key)));
    if (page.done) return keys.sort();
    ({ cursor } = page);
  }
}

describe('reads by the key index', () => {
  const users = nameKeys('user', 1000);

  beforeEach(async () => {
    createShard();
    await shard.runIndexSteps();
    await shard.put([...users, 'p1', 'p2']);
  });

  it('take one seek for a page, and one lookup for each of its keys', async () => {
    expect(await shard.listKeys('user', { limit: 10 })).to.eql(users.slice(0, 10));
    expect(await shard.listKeys('user', { limit: 10, reverse: true })).to.eql(
      users.slice(-10).reverse(),
    );
    expect(engine.reads).to.equal(2 * 11);
    expect(await shard.listKeys('user', { reverse: true })).to.eql(users.toReversed());
  });

  it('end a page by time while they skip stale entries', async () => {
    await shard.put(nameKeys('a{t}', 200));
    await move.migrate();
    const view = await shard.open({ range: prefixInterval(bytes('')), limit: 1 });
    engine.onRead = () => shard.served.clock.stall(50);
    expect(await view.read(MiB)).to.eql({ kvs: [], done: false });
    expect(await readView(view)).to.eql(['p1=v']);
    expect(engine.reads, 'stale entries need no lookup').to.be.below(10);
  });

  it('let the first scan of a prefix seek only in the slots that have it', async () => {
    expect(await scanKeys('p')).to.eql(['p1', 'p2']);
    expect([engine.reads, engine.iterators]).to.eql([1, 2]);
  });

  it('D157: do not hide a key from scans that is inserted while the index is read', async () => {
    await shard.machine.prefixBitmaps.narrow(bytes('q'), async () => {
      await shard.put(['q1']);
      return new Set();
    });
    expect(await scanKeys('q')).to.eql(['q1']);
  });

  itWithAllCases('D157: leave all slots to a scan whose prefix has too many entries', async () => {
    const keys = [...nameKeys('qa{t}', prefixEntriesMax + 300), 'qz'];
    await shard.put(keys);
    expect(await scanKeys('q')).to.eql(keys);
  });
});

describe('the key index', () => {
  beforeEach(createShard);

  it('keeps its stored format, and stays out of the state hash', async () => {
    await shard.put(['a\0b', '{t}']);
    const hash = await shard.replica.hash();
    await shard.runIndexSteps();
    expect(await shard.replica.hash()).to.eql(hash);
    await move.migrate();
    const toKey = (hex: string): Buffer => Buffer.from(`0000000100000001ffff${hex}`, 'hex');
    const slot = slotOf(bytes('a\0b')).toString(16).padStart(4, '0');
    const stored = await engine.getMany([
      toKey(`6b000000006100ff620001${slot}0000000000000000`),
      toKey('696e646578'),
    ]);
    expect(stored.map((value) => value && Buffer.from(value).toString('hex'))).to.eql([
      '',
      '01000000000101',
    ]);
  });

  it('D374: gains the keys that are written during its build', async () => {
    await shard.put(nameKeys('{t}', 9));
    await shard.runIndexSteps(3);
    await shard.replica.write([
      write(put('{t}', 'v')),
      write(put('a', 'v')),
      write(remove('{t}0')),
    ]);
    await shard.runIndexSteps();
    expect(await shard.listKeys()).to.eql(['a', '{t}', ...nameKeys('{t}', 9).slice(1)]);
  });

  for (const isInterrupted of [false, true])
    it(`D828: has no entry of a key that is deleted during ${isInterrupted ? 'an interrupted' : 'a'} build`, async () => {
      await shard.put(nameKeys('{t}', 5));
      engine.duringNextTask = async () => {
        await shard.replica.write(nameKeys('{t}', 4).map((key) => write(remove(key))));
        await shard.put(['{t}1']);
      };
      if (isInterrupted) {
        await shard.runIndexSteps(2);
        expect(await shard.listEntries()).to.include('{t}0@15891/0');
        await shard.crash(0);
      }
      await shard.runIndexSteps();
      expect(await shard.listEntries()).to.eql(['{t}1@15891/0', '{t}4@15891/0']);
    });

  it('D374: has all keys after a quarantine that has begun and ended during its build', async () => {
    await shard.put(['a', 'b']);
    // The first step has passed its check, and waits for the end of an apply batch.
    const firstStep = shard.runIndexSteps(1);
    shard.group.isRestoring = true;
    await firstStep;
    shard.group.isRestoring = false;
    await shard.runIndexSteps();
    expect([shard.machine.keyIndex.phase, await shard.listKeys()]).to.eql(['complete', ['a', 'b']]);
  });

  it('D374: is built again for a migrating slot, which a flush spares', async () => {
    await shard.runIndexSteps();
    await shard.put(['{t}', 'other']);
    await move.begin();
    await shard.replica.apply([flushAll]);
    expect(await shard.listKeys()).to.eql(['{t}']);
    await shard.runIndexSteps();
    expect([await shard.listKeys(), await shard.listEntries()]).to.eql([['{t}'], ['{t}@15891/0']]);
  });

  it('D374: keeps an imported key that an aborted import has deleted in the same batch', async () => {
    const importKey = async (id: number): Promise<void> => {
      move.id = id;
      await shard.put(['{t}']);
      await move.begin();
      const part = (await move.nextPart(slotOf(bytes('t')))) ?? expect.fail('no part');
      await move.step(move.target, {
        kind: 'packedChunk',
        id,
        peer: sourceShard,
        ...packScanParts([part]),
      });
    };
    await importKey(1);
    await shard.replica.one(write(remove('{t}')));
    await move.copyAll();
    await move.say(move.source, 'endExport');
    await move.say(move.target, 'endImport');
    await importKey(2);
    await move.migrate();
    const follower = new IndexedShard(new TwoShards([]).target);
    await follower.runIndexSteps();
    await follower.replica.apply(move.target.applied);
    expect(await follower.listKeys()).to.eql(['{t}']);
  });

  it('needs no sweep after the flush of a numbered database, or of everything', async () => {
    await shard.runIndexSteps();
    await shard.put(['{redis.db1}a', '{redis.db10}a']);
    await shard.replica.apply([encodeFlushCommand(slotsToSpans([getDatabaseSlot(1)]), 1000, 1)]);
    expect(await shard.listEntries()).to.eql([`{redis.db10}a@${getDatabaseSlot(10)}/0`]);
    expect(shard.machine.keyIndex.hasStaleEntries).to.equal(false);
    await shard.replica.apply([flushAll]);
    expect([await shard.listEntries(), shard.machine.keyIndex.hasStaleEntries]).to.eql([[], false]);
  });

  it('D375: keeps the entry of a key whose slot was empty when the sweep began', async () => {
    await shard.runIndexSteps();
    await shard.put(nameKeys('a{t}', 9));
    await move.migrate();
    await shard.runIndexSteps(1);
    await shard.put(['z']);
    await shard.runIndexSteps();
    expect(await shard.listEntries()).to.eql([`z@${slotOf(bytes('z'))}/0`]);
  });

  for (const [when, steps] of [
    ['during', 1],
    ['after', 10],
  ] as const)
    it(`D376: is built again if a snapshot is installed ${when} its build`, async () => {
      await shard.put(['a']);
      await shard.runIndexSteps(steps);
      await shard.installSnapshot([write(put('b', 'v'))]);
      expect(await shard.listKeys()).to.eql(['a', 'b']);
      await shard.runIndexSteps();
      expect([await shard.listKeys(), shard.machine.keyIndex.phase]).to.eql([
        ['a', 'b'],
        'complete',
      ]);
    });
});

describe('the indexer of a node', () => {
  let clock: ManualClock;
  let indexer: Indexer;
  let node: { mayBuild: boolean; isDiskFull: boolean; failures: string[] };

  beforeEach(async () => {
    createShard();
    await shard.put(['a', '{t}']);
    clock = new ManualClock();
    node = { mayBuild: true, isDiskFull: false, failures: [] };
    indexer = new Indexer({
      clock,
      log: () => undefined,
      onFatal: ({ message }) => node.failures.push(message),
      mayBuild: () => node.mayBuild,
      isDiskFull: () => node.isDiskFull,
      waitForBulkLimits: () => Promise.resolve(),
    });
    indexer.add(shard);
  });

  async function pass(ms = 5 * indexCheckIntervalMs): Promise<void> {
    for (let passedMs = 0; passedMs < ms; passedMs += indexCheckIntervalMs) {
      clock.jump(indexCheckIntervalMs);
      await clock.settle();
    }
  }

  it('D924: writes nothing below the serving level or on a full disk, and builds the index afterwards', async () => {
    const { unsyncedLength } = engine;
    node.mayBuild = false;
    await pass();
    Object.assign(node, { mayBuild: true, isDiskFull: true });
    await pass();
    expect(engine.unsyncedLength).to.equal(unsyncedLength);
    node.isDiskFull = false;
    await pass();
    expect(shard.machine.keyIndex.phase).to.equal('complete');
  });

  it('sweeps after a delay', async () => {
    await pass();
    await move.migrate();
    await pass(sweepDelayMs);
    expect(await shard.listEntries()).to.have.length(2);
    await pass();
    expect(await shard.listEntries()).to.have.length(1);
  });

  it('writes nothing to a replica once it is removed', async () => {
    clock.jump(indexCheckIntervalMs);
    await indexer.remove(shard.group.id);
    const { unsyncedLength } = engine;
    await pass();
    expect([engine.unsyncedLength, shard.machine.keyIndex.phase]).to.eql([
      unsyncedLength,
      'building',
    ]);
  });

  it('stops the node if the engine fails', async () => {
    engine.failNextWrite(new Error('EIO'));
    await pass();
    expect(node.failures).to.eql(['state engine: write failed: EIO']);
  });
});
