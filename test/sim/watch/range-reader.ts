/**
 * Reads random key ranges on random nodes, and compares them with the change log: the keys are in
 * order, none is missing, and each has a version from the time of the call.
 */
import type { KeyValueMessage } from '../../../proto/messages.js';
import { KvError } from '../../../src/runtime/errors.js';
import type { RangeQuery, RangeViews } from '../../../src/router/views/range-views.js';
import { Lifetime } from '../../../src/runtime/lifetime.js';
import { prefixInterval } from '../../../src/slots/key-interval.js';
import type { SimRandom } from '../random.js';
import { toText } from './change-log.js';
import type { WatchWorld } from './watch-world.js';

export class RangeReader {
  private readonly world: WatchWorld;
  private readonly random: SimRandom;

  constructor(world: WatchWorld, random: SimRandom) {
    this.world = world;
    this.random = random;
  }

  async readRandomRange(): Promise<void> {
    const { random } = this;
    const { log, sim } = this.world;
    const tag = `{${random.pick(sim.plan.tags)}}`;
    const [start = '', end = ''] = random
      .shuffled([...log.keys, 'a', tag])
      .slice(0, 2)
      .sort();
    const range =
      random.chance(0.3) && start !== end
        ? { start: Buffer.from(start), end: Buffer.from(end) }
        : prefixInterval(
            Buffer.from(random.pick(['', '{', 'free/', 'free/1', tag, `${tag}l`]) ?? ''),
          );
    const limit = random.chance(0.3) ? { limit: random.integer(1, 8) } : {};
    await this.read({ range, reverse: random.chance(0.3), keysOnly: random.chance(0.3), ...limit });
  }

  /** Returns false if the node could not read the range. Throws if the result is wrong. */
  async read(query: RangeQuery): Promise<boolean> {
    return (await this.readChecked(query)) !== undefined;
  }

  /** Works like `read`, but returns the keys. */
  async readChecked(query: RangeQuery): Promise<readonly KeyValueMessage[] | undefined> {
    const { log, coverage } = this.world;
    const { life, port } = this.world.pickNode(this.random) ?? {};
    if (life === undefined || port === undefined) return undefined;
    const from = log.now;
    const death = new Promise<undefined>((resolve) => {
      life.onEnd(() => {
        resolve(undefined);
      });
    });
    const kvs = await Promise.race([death, readPages(port.services.views, query)]);
    coverage.count(kvs === undefined ? 'range failed' : 'range ok');
    if (kvs !== undefined) this.check(query, kvs, from);
    return kvs;
  }

  private check(query: RangeQuery, kvs: readonly KeyValueMessage[], from: number): void {
    const { log } = this.world;
    const { range, reverse = false, keysOnly = false, limit = Infinity } = query;
    const [start, end] = [toText(range.start), toText(range.end)];
    const what = `the range from '${start}' to '${end}'`;
    const found = new Map(kvs.map((kv) => [toText(kv.key), kv]));
    // Lease records have no events, so only their order is checked.
    const leases = kvs.filter(({ type }) => type === 'lease').map(({ key }) => toText(key));
    const sorted = [...log.keys, ...leases]
      .filter((key) => key >= start && (end === '' || key < end))
      .sort();
    if (reverse) sorted.reverse();
    const names = kvs.map(({ key }) => toText(key));
    if (String(names) !== String(sorted.filter((key) => found.has(key))) || kvs.length > limit)
      throw new Error(`${what} has the keys ${String(names)}`);
    const covered =
      kvs.length < limit ? sorted : sorted.slice(0, sorted.indexOf(names.at(-1) ?? '') + 1);
    for (const key of covered.filter((each) => !leases.includes(each))) {
      const kv = found.get(key);
      if (!log.listVersions(key, from, log.now).some((n) => log.isVisibleAs(key, n, kv, keysOnly)))
        throw new Error(`${what} has ${key} at revision ${kv?.revision}:${log.describe(key)}`);
    }
  }
}

/** Returns undefined if the range is unavailable. */
async function readPages(
  views: RangeViews,
  query: RangeQuery,
): Promise<readonly KeyValueMessage[] | undefined> {
  const kvs: KeyValueMessage[] = [];
  let view: Awaited<ReturnType<RangeViews['open']>> | undefined;
  try {
    view = await views.open({ ...query, collections: true }, new Lifetime());
    for (;;) {
      const page = await view.read();
      kvs.push(...page.kvs);
      if (page.done) return kvs;
    }
  } catch (error) {
    if (error instanceof KvError && error.code !== 'KV_INTERNAL') return undefined;
    throw error;
  } finally {
    view?.close();
  }
}
