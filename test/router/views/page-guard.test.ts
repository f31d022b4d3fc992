import { expect } from 'chai';
import {
  PageGuard,
  stalledViewsMax,
  type ViewOpener,
} from '../../../src/router/views/page-guard.js';
import { RangeView } from '../../../src/router/views/range-view.js';
import type { KeyValue } from '../../../src/shard/apply/command.js';
import type { ShardView, ViewQuery } from '../../../src/shard/reads/views/shard-view.js';
import type { ViewPosition } from '../../../src/shard/reads/views/view-position.js';
import { prefixInterval } from '../../../src/slots/key-interval.js';
import { bytes, text } from '../../shard/support/command-texts.js';
import { SimRandom } from '../../sim/random.js';
import { cases } from '../../support/cases.js';
import { ManualClock } from '../../support/manual-clock.js';

/** Returns the rank of the key with this serial number. A range reads the ranks in ascending order. */
type Pattern = (serial: number, random: SimRandom) => number;

const ascending: Pattern = (serial) => serial;
const descending: Pattern = (serial) => 10_000 - serial;
const scattered: Pattern = (serial, random) => random.integer(0, 999) * 10_000 + serial;
const threeQueues: Pattern = (serial, random) => random.integer(0, 2) * 10_000 + serial;

interface StoredKey {
  readonly name: string;
  readonly rank: number;
  readonly shard: number;
  /** The number of the transaction that has created the key. It also serves as the log index. */
  readonly commit: number;
}

/** Three shards, whose writers commit a transaction before every opening of a view. */
class BusyShards implements ViewOpener {
  gapChance = 0;
  hasHistory = true;
  collects = 0;
  hasUsedHorizon = false;
  private readonly keys: StoredKey[] = [];
  private readonly openViews = new Set<ShardView>();
  private readonly pattern: Pattern;
  private readonly random: SimRandom;
  private readonly reverse: boolean;
  private commits = 0;

  constructor(pattern: Pattern, seed: number) {
    this.pattern = pattern;
    this.random = new SimRandom(seed);
    this.reverse = seed % 2 === 0;
    for (let n = 0; n < 40; n++) this.commit();
  }

  open(query: ViewQuery, since: readonly ViewPosition[]): Promise<readonly ShardView[]> {
    if (++this.collects > 100) throw new Error('the range does not end');
    const views = this.random.shuffled([1, 2, 3]).map((shard) => {
      this.commit();
      return this.openShard(shard, query, since.find((each) => each.shard === shard)?.index);
    });
    return Promise.resolve(views);
  }

  async findFirstKey(query: ViewQuery): Promise<Uint8Array | undefined> {
    this.hasUsedHorizon = true;
    const view = new RangeView(await this.open(query, []), query, new ManualClock());
    return (await view.readFirstAndClose())?.key;
  }

  /** Reads a range, checks what holds for every range, and returns the keys of each set of views. */
  async readPages(): Promise<readonly (readonly StoredKey[])[]> {
    const limit = this.random.chance(0.5) ? this.random.integer(1, 110) : Infinity;
    const query = { range: prefixInterval(bytes('k')), reverse: this.reverse, limit };
    const existing = [...this.keys];
    const guard = new PageGuard(this, query);
    const view = new RangeView(await guard.open(), query, new ManualClock(), guard);
    const pages: StoredKey[][] = [[]];
    for (let isDone = false; !isDone;) {
      if (view.needsNewViews) pages.push([]);
      const { kvs, done } = await view.read();
      for (const name of kvs.map(({ key }) => text(key)))
        pages.at(-1)?.push(...this.keys.filter((key) => key.name === name));
      isDone = done;
    }
    view.close();
    const ranks = pages.flat().map(({ rank }) => rank);
    const end = ranks.length === limit ? Math.max(...ranks) : Infinity;
    expect(ranks).to.eql([...new Set(ranks)].sort((a, b) => a - b).slice(0, limit));
    expect(existing.filter(({ rank }) => rank < end && !ranks.includes(rank))).to.eql([]);
    expect(this.openViews.size).to.equal(0);
    return pages;
  }

  /** Lists the keys that a page lacks, although a key after them is no older. */
  listSkipped(pages: readonly (readonly StoredKey[])[]): readonly StoredKey[] {
    return pages.flatMap((page, at) => {
      const start = pages.slice(0, at).flat().at(-1)?.rank ?? -Infinity;
      return this.keys
        .filter((key) => key.rank > start && !page.includes(key))
        .filter((key) => page.some(({ rank, commit }) => rank > key.rank && commit >= key.commit));
    });
  }

  private commit(): void {
    const { random, keys } = this;
    const commit = ++this.commits;
    for (let left = random.integer(1, 3); left > 0; left--) {
      const rank = this.pattern(keys.length, random);
      const name = `k${50_000_000 + (this.reverse ? -rank : rank)}`;
      keys.push({ name, rank, commit, shard: random.integer(1, 3) });
    }
  }

  private openShard(shard: number, query: ViewQuery, after: number | undefined): ShardView {
    const [start, end] = [text(query.range.start), text(query.range.end)];
    const own = this.keys.filter(
      (key) => key.shard === shard && key.name >= start && key.name < end,
    );
    const names = own.map(({ name }) => name).sort();
    const unread = (query.reverse === true ? names.toReversed() : names).slice(0, query.limit);
    const hasGap = this.random.chance(this.gapChance);
    const created = own.filter(({ commit }) => !hasGap && commit > (after ?? 0));
    const inserts = { hasGap, keys: created.map(({ name }) => bytes(name)) };
    const view: ShardView = {
      position: { shard, generation: 0, index: this.commits } as ViewPosition,
      inserts: after !== undefined && this.hasHistory ? inserts : undefined,
      read: () => {
        const keys = unread.splice(0, this.random.integer(0, 20)).map(bytes);
        const kvs = keys.map((key) => ({ key, value: key }) as KeyValue);
        return Promise.resolve({ kvs, done: unread.length === 0 });
      },
      close: () => void this.openViews.delete(view),
    };
    this.openViews.add(view);
    return view;
  }
}

async function forEachSeed(
  pattern: Pattern,
  test: (shards: BusyShards) => Promise<void>,
): Promise<void> {
  for (let seed = 1; seed <= cases(200); seed++)
    await test(new BusyShards(pattern, seed)).catch((cause: unknown) => {
      throw new Error(`seed ${seed}: ${String(cause)}`, { cause });
    });
}

describe('a range under constant inserts', function () {
  this.timeout(600_000);

  for (const [name, pattern] of Object.entries({ ascending, scattered, threeQueues }))
    it(`D550, D551: ends, and no page skips an older key, with the pattern ${name}`, () =>
      forEachSeed(pattern, async (shards) => {
        expect(shards.listSkipped(await shards.readPages())).to.eql([]);
        expect(shards.hasUsedHorizon).to.equal(false);
      }));

  it('reads a queue with at most four collects', () =>
    forEachSeed(ascending, async (shards) => {
      await shards.readPages();
      expect(shards.collects).to.be.at.most(4);
    }));

  it('D552: skips no older key after gaps in the history', () =>
    forEachSeed(scattered, async (shards) => {
      shards.gapChance = 0.05;
      const pages = await shards.readPages();
      expect(shards.listSkipped(shards.hasUsedHorizon ? pages.slice(0, -1) : pages)).to.eql([]);
    }));

  for (const gapChance of [0.2, 1])
    it(`D553: skips no job of a queue if a share of ${gapChance} of the answers are gaps`, () =>
      forEachSeed(ascending, async (shards) => {
        shards.gapChance = gapChance;
        expect(shards.listSkipped([(await shards.readPages()).flat()])).to.eql([]);
      }));

  it('D553: skips no job of a queue on nodes that list no inserts, and asks them only once', () =>
    forEachSeed(ascending, async (shards) => {
      shards.hasHistory = false;
      expect(shards.listSkipped(await shards.readPages())).to.eql([]);
      expect(shards.collects).to.equal(4);
    }));

  it('D551: returns all existing keys in bounded work, although each new key precedes all others', () =>
    forEachSeed(descending, async (shards) => {
      await shards.readPages();
      expect(shards.collects).to.be.at.most(2 * stalledViewsMax + 2);
    }));
});
