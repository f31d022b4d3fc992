import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect } from 'chai';
import { MiB } from '../../../../src/runtime/bytes.js';
import { prefixBitmapsMax } from '../../../../src/shard/apply/state/prefix-bitmaps.js';
import type { ShardView, ViewQuery } from '../../../../src/shard/reads/views/shard-view.js';
import { prefixInterval } from '../../../../src/slots/key-interval.js';
import { slotOf, type Slot } from '../../../../src/slots/slot.js';
import {
  MemoryEngine,
  RocksEngine,
  type EngineSnapshot,
  type KeyRange,
} from '../../../../storage/index.js';
import { errorOf } from '../../../client/support/fake-cluster.js';
import { itWithAllCases } from '../../../support/cases.js';
import { bytes, put, remove, text, write } from '../../support/command-texts.js';
import { HookedEngine } from '../../support/hooked-engine.js';
import { pinAt, sayOfPin, unpinAt } from '../../support/pinning.js';
import { Replica } from '../../support/replica.js';
import { ServedShard } from '../../support/served-shard.js';
import { TwoShards } from '../../support/two-shards.js';

class CountingEngine extends HookedEngine {
  seeks = 0;
  onSeek = (): void => undefined;

  override openSnapshot(range: KeyRange): EngineSnapshot {
    const snapshot = super.openSnapshot(range);
    const page = snapshot.page.bind(snapshot);
    // Like RocksDB without tombstones, this engine never yields within a page.
    snapshot.pageInSteps = (options) => {
      this.seeks++;
      this.onSeek();
      return page(options);
    };
    return snapshot;
  }
}

const putAll = (replica: Replica, keys: readonly string[], value = 'v'): Promise<unknown> =>
  replica.write(keys.map((key) => write(put(key, value))));

const open = (
  served: ServedShard,
  prefix: string,
  more: Partial<ViewQuery> = {},
): Promise<ShardView> => served.shard.views.open({ range: prefixInterval(bytes(prefix)), ...more });

async function readKeys(opening: ShardView | Promise<ShardView>): Promise<readonly string[]> {
  const [view, keys]: [ShardView, string[]] = [await opening, []];
  for (;;) {
    const { kvs, done } = await view.read(1000);
    keys.push(...kvs.map(({ key }) => text(key)));
    if (done) return keys;
  }
}

async function scanKeys(served: ServedShard, prefix: string): Promise<readonly string[]> {
  const keys: string[] = [];
  for (let cursor: Uint8Array | undefined; ;) {
    const page = await served.page({ prefix: bytes(prefix), cursor });
    keys.push(...page.kvs.map(({ key }) => text(key)));
    if (page.done) return keys.sort();
    ({ cursor } = page);
  }
}

function serve(replica: Replica): ServedShard {
  const served = new ServedShard(replica);
  served.group.caughtUpAtMs = 0;
  return served;
}

const others = Array.from({ length: 200 }, (_, n) => `other${n}`);
let engine: CountingEngine;
let served: ServedShard;

async function fillShard(): Promise<void> {
  engine = new CountingEngine();
  served = serve(Replica.fresh(engine));
  await putAll(served.replica, [...others, 'p1', 'p2', '{t}x']);
}

describe('a view of a shard', () => {
  beforeEach(fillShard);

  it('D156: waits for a read index, and keeps the state of its log index', async () => {
    const { group, replica } = served;
    group.readsAtOnce = false;
    const opening = open(served, 'p');
    await served.settle();
    await putAll(replica, ['p3']);
    group.releaseReads();
    const view = await opening;
    await replica.write([write(remove('p1')), write(put('p0', ''))]);
    expect(view.position.index).to.equal(2);
    expect(await readKeys(view)).to.eql(['p1', 'p2', 'p3']);
  });

  it('D156: is not opened in the middle of an apply batch', async () => {
    let opening: Promise<ShardView> | undefined;
    engine.onGet = () => {
      opening = open(served, 'p');
      return served.settle();
    };
    await putAll(served.replica, ['p3']);
    const view = await (opening ?? expect.fail('the batch read nothing'));
    expect([view.position.index, await readKeys(view)]).to.eql([2, ['p1', 'p2', 'p3']]);
  });

  it('is refused while a snapshot replaces the state', async () => {
    served.group.isRestoring = true;
    expect((await errorOf(open(served, 'p'))).code).to.equal('KV_UNAVAILABLE');
  });

  it('D640: ends with a quarantine, even if the replica is repaired before the next page', async () => {
    const view = await open(served, 'p');
    await served.group.quarantine();
    await served.group.endQuarantine();
    expect((await errorOf(view.read(1000))).code).to.equal('KV_UNAVAILABLE');
  });

  it('hides expired keys, and judges a frozen slot by the time of its freeze', async () => {
    const shards = new TwoShards([slotOf(bytes('frozen'))]);
    await shards.source.write(['frozen', 'owned'].map((key) => write(put(key, '', { ttlMs: 50 }))));
    await shards.begin();
    await shards.freeze(1010);
    await shards.source.write([write(put('later', ''))], 2000);
    expect(await readKeys(open(serve(shards.source), ''))).to.eql(['frozen', 'later']);
  });

  it('ends pages by time and yields to the event loop on a slow engine', async () => {
    const view = await open(served, 'other');
    let [ticks, seeksInTick, longestRun] = [0, 0, 0];
    engine.onSeek = () => {
      served.clock.stall(2);
      if (seeksInTick++ === 0)
        setImmediate(() => {
          [ticks, longestRun, seeksInTick] = [ticks + 1, Math.max(longestRun, seeksInTick), 0];
        });
    };
    expect(await view.read(MiB)).to.eql({ kvs: [], done: false });
    expect(await readKeys(view)).to.eql(others.toSorted());
    expect(ticks).to.be.above(50);
    expect(longestRun).to.be.at.most(4);
  });

  itWithAllCases(
    'reads large and small values from RocksDB in both directions, also after a write',
    async () => {
      const directory = mkdtempSync(join(tmpdir(), 'quorate-view-'));
      const rocks = await RocksEngine.open({ directory, memoryBytesMax: 16 * MiB });
      try {
        const onDisk = serve(Replica.fresh(rocks));
        const keys = [
          '{a}',
          '{a}\0',
          '{a}\0\0',
          '{a}\xff',
          '{a}b',
          '{a}c',
          '{b}1',
          '{b}2',
          'x',
        ].sort();
        const sizes = keys.map((_, n) => (n % 3 === 0 ? n : MiB));
        for (const [n, key] of keys.entries())
          await putAll(onDisk.replica, [key], 'v'.repeat(sizes[n] ?? 0));
        const views = await Promise.all(
          [false, true].map((reverse) => open(onDisk, '', { reverse })),
        );
        expect(await readKeys(open(onDisk, '', { reverse: true }))).to.eql(keys.toReversed());
        await putAll(onDisk.replica, keys);
        const wanted = keys.map((key, n) => [key, sizes[n]]);
        for (const [n, view] of views.entries()) {
          const { kvs } = await view.read(Infinity);
          const found = kvs.map(({ key, value }) => [text(key), value.length]);
          expect(found).to.eql(n === 0 ? wanted : wanted.toReversed());
        }
      } finally {
        await rocks.close();
        rmSync(directory, { recursive: true, force: true });
      }
    },
  );
});

describe('the slot bitmap of a prefix', () => {
  beforeEach(fillShard);

  async function countSeeks(prefix: string): Promise<number> {
    engine.seeks = 0;
    await readKeys(open(served, prefix));
    return engine.seeks;
  }

  it('spares repeated ranges and scans the slots without a match, as a tag does at once', async () => {
    expect(await countSeeks('p')).to.be.above(190);
    expect(await countSeeks('p')).to.equal(2);
    expect(await countSeeks('{t}')).to.equal(1);
    expect(await scanKeys(served, 'p')).to.eql(['p1', 'p2']);
    expect(await scanKeys(served, '{t}')).to.eql(['{t}x']);
    expect(engine.iterators).to.equal(3);
    await scanKeys(served, 'p1');
    expect(await countSeeks('p1')).to.equal(1);
  });

  it('D157: lets concurrent first readers share their seeks, except in slots that have changed', async () => {
    const pin = { slot: 16_384 as Slot, key: bytes('p{t}'), isPrefix: true };
    await putAll(served.replica, ['p{t}1', 'p{other1}']);
    await sayOfPin(served.replica, { ...pin, kind: 'pin', pin: pin.slot, id: 1 });
    const old = await open(served, 'p');
    await pinAt(served.replica, pin, 1);
    await served.replica.write([write(remove('p{other1}'))]);
    const views = await Promise.all(Array.from({ length: 10 }, () => open(served, 'p')));
    await Promise.all(views.map(readKeys));
    expect(await readKeys(old)).to.eql(['p1', 'p2', 'p{other1}', 'p{t}1']);
    expect(engine.seeks).to.be.below(2 * others.length);
  });

  it('is kept for the 64 most recent prefixes', async () => {
    const filter = served.replica.machine.prefixBitmaps.openFilter(bytes('dropped'));
    filter.markEmpty(7 as Slot);
    await countSeeks('p');
    for (let n = 1; n < prefixBitmapsMax; n++)
      served.replica.machine.prefixBitmaps.openFilter(bytes(`q${n}`));
    expect(await countSeeks('p')).to.equal(2);
    expect(filter.mayMatch(7 as Slot), 'a reader of the dropped bitmap').to.equal(true);
  });

  it('D157: learns of an insert, even one between the snapshot and the seek of its first reader', async () => {
    const first = await open(served, 'p');
    await putAll(served.replica, ['p{other1}']);
    expect(await readKeys(first)).to.eql(['p1', 'p2']);
    await putAll(served.replica, ['p{other2}']);
    const all = ['p1', 'p2', 'p{other1}', 'p{other2}'];
    expect([await readKeys(open(served, 'p')), await scanKeys(served, 'p')]).to.eql([all, all]);
  });

  it('D157: is not cleared by a reader of a part of the prefix', async () => {
    const { end } = prefixInterval(bytes('p'));
    await readKeys(served.shard.views.open({ range: { start: bytes('p2'), end } }));
    await served.page({ prefix: bytes('p'), afterKey: bytes('p1') });
    expect(await readKeys(open(served, 'p'))).to.eql(['p1', 'p2']);
  });

  it('D157: learns of keys that return from a pin', async () => {
    const pin = { slot: 16_384 as Slot, key: bytes('p{t}'), isPrefix: true };
    await putAll(served.replica, ['p{t}1']);
    await pinAt(served.replica, pin, 1);
    expect(await readKeys(open(served, 'p'))).to.eql(['p1', 'p2', 'p{t}1']);
    await unpinAt(served.replica, pin);
    expect(await readKeys(open(served, 'p'))).to.eql(['p1', 'p2', 'p{t}1']);
  });

  it('D157: learns of an arriving slot', async () => {
    const slot = slotOf(bytes('p1'));
    const shards = new TwoShards([slot], new MemoryEngine());
    await putAll(shards.source, ['p1']);
    await shards.begin();
    await shards.copyAll();
    // The slot was here before, and had no such key then.
    shards.target.machine.prefixBitmaps.openFilter(bytes('p')).markEmpty(slot);
    await shards.migrate();
    expect(await readKeys(open(serve(shards.target), 'p'))).to.eql(['p1']);
  });

  it('D157: is dropped when a snapshot is loaded', async () => {
    await countSeeks('p');
    const twin = await Replica.load(engine);
    await putAll(twin, ['p{other1}']);
    await served.replica.machine.load();
    expect(await readKeys(open(served, 'p'))).to.eql(['p1', 'p2', 'p{other1}']);
  });
});
