/** The stored data that heavy requests work on. A fixture is written once, and again only after a change. */
import { jobBudget } from '../../../src/config/job-budget.js';
import { defaultLimits } from '../../../src/config/limits.js';
import type { RespConnection, Words } from '../load/resp-connection.js';
import { listScatteredKeys } from './keys.js';

/** The room that a request at a limit leaves for its command name, options and other keys. */
const headroom = 16;
const itemsPerCommand = 1000;

export type Sizes = Readonly<
  Record<
    | 'keys'
    | 'elements'
    | 'pairs'
    | 'triples'
    | 'operations'
    | 'bytes'
    | 'blobs'
    | 'stringBytes'
    | 'bits',
    number
  >
>;

/** Derives the size of every request from the limits. */
export function computeSizes(scale: number): Sizes {
  const shrink = (limit: number): number => Math.max(1, Math.floor(limit * scale));
  const elements = jobBudget.records - headroom;
  return {
    keys: shrink(jobBudget.keys - headroom),
    elements: shrink(elements),
    // These counts apply where one element takes two or three arguments or records.
    pairs: shrink(elements / 2),
    triples: shrink(elements / 3),
    operations: shrink(defaultLimits.batchLengthMax),
    bytes: shrink(defaultLimits.valueBytesMax - headroom),
    stringBytes: shrink(defaultLimits.redisStringBytesMax - headroom),
    bits: shrink(8 * (defaultLimits.redisStringBytesMax - headroom)),
    blobs: shrink(defaultLimits.largeReplyBytesMax / defaultLimits.valueBytesMax - 1),
  };
}

export const generate = <T>(length: number, build: (n: number) => T): T[] =>
  Array.from({ length }, (_, n) => build(n));

function splitIntoChunks<T>(items: readonly T[], length = itemsPerCommand): T[][] {
  return generate(Math.ceil(items.length / length), (n) =>
    items.slice(n * length, (n + 1) * length),
  );
}

/** The arguments that add element `n` to a collection. Scores and names have different orders. */
export const elementWords = {
  member: (n: number): Words => [n.toString(36)],
  field: (n: number): Words => [n.toString(36), 'v'],
  scored: (n: number): Words => [String((n * 7919) % 100_003), n.toString(36)],
  place: (n: number): Words => [`${(n % 300) / 100}`, `${(n % 301) / 100}`, n.toString(36)],
} as const;

export interface Fixture {
  listKeys(sizes: Sizes): Words;
  /** Returns pipelines of moderate size that write the data. */
  listPipelines(sizes: Sizes): readonly (readonly Words[])[];
}

function defineCollection(
  [command, key]: readonly [string, string],
  size: keyof Sizes,
  build: (n: number) => Words,
): Fixture {
  return {
    listKeys: () => [key],
    listPipelines: (sizes) =>
      splitIntoChunks(generate(sizes[size], build)).map((chunk) => [
        [command, key, ...chunk.flat()],
      ]),
  };
}

function defineKeys(
  prefix: string,
  size: keyof Sizes,
  build: (key: string, n: number, sizes: Sizes) => Words,
): Fixture {
  const listKeys = (sizes: Sizes): Words => listScatteredKeys(prefix, sizes[size]);
  return {
    listKeys,
    listPipelines: (sizes) =>
      splitIntoChunks(
        listKeys(sizes).map((key, n) => build(key, n, sizes)),
        size === 'blobs' ? 1 : itemsPerCommand,
      ),
  };
}

function defineStream(key: string, isPending: boolean): Fixture {
  const read = ['XREADGROUP', 'GROUP', 'g', 'c', 'STREAMS', key, '>'];
  return {
    listKeys: () => [key],
    listPipelines: ({ triples }) => [
      [['XGROUP', 'CREATE', key, 'g', '0', 'MKSTREAM']],
      ...splitIntoChunks(generate(triples, (n) => ['XADD', key, `${n + 1}`, 'f', 'v'])).map(
        (chunk) => (isPending ? [...chunk, read] : chunk),
      ),
    ],
  };
}

const { member, field, scored, place } = elementWords;

export const fixtures: ReadonlyMap<string, Fixture> = new Map(
  Object.entries({
    keys: defineKeys('k:', 'keys', (key) => ['SET', key, 'v']),
    // The expiries are spread evenly over a minute, so that some keys expire during every attempt of a
    // transaction.
    expiring: defineKeys('e:', 'keys', (key, n) => {
      return ['SET', key, 'v', 'PX', `${1000 + ((n * 7919) % 60_000)}`];
    }),
    blobs: defineKeys('b:', 'blobs', (key, _, { bytes }) => ['SET', key, 'v'.repeat(bytes)]),
    sketches: defineKeys('p:', 'operations', (key) => ['PFADD', key, key]),
    blob: {
      listKeys: () => ['blob'],
      listPipelines: ({ bytes }) => [[['SET', 'blob', '\0'.repeat(bytes)]]],
    },
    bitmap: {
      listKeys: () => ['bitmap'],
      listPipelines: ({ stringBytes }) => [[['SET', 'bitmap', 'v'.repeat(stringBytes)]]],
    },
    hash: defineCollection(['HSET', 'hash'], 'pairs', field),
    list: defineCollection(['RPUSH', 'list'], 'elements', member),
    set: defineCollection(['SADD', 'set'], 'elements', member),
    set2: defineCollection(['SADD', 'set2'], 'elements', member),
    zset: defineCollection(['ZADD', 'zset'], 'pairs', scored),
    zset2: defineCollection(['ZADD', 'zset2'], 'pairs', scored),
    places: defineCollection(['GEOADD', 'places'], 'triples', place),
    stream: defineStream('stream', false),
    pending: defineStream('pending', true),
  } satisfies Record<string, Fixture>),
);

/**
 * Describes a request's effect on a fixture: it leaves the data usable (`keep`), creates it (`new`), or
 * makes it unusable (`drop`).
 */
export interface FixtureUse {
  readonly fixture: string;
  readonly effect: 'keep' | 'new' | 'drop';
}

/** Tracks the fixtures of one database. */
export class FixtureStore {
  /** A fixture without an entry has no keys. */
  private readonly states = new Map<string, 'usable' | 'spoiled'>();

  /** Establishes the state that a request starts from. */
  async prepare(uses: readonly FixtureUse[], sizes: Sizes, redis: RespConnection): Promise<void> {
    for (const { fixture: name, effect } of uses) {
      const fixture = fixtures.get(name);
      if (fixture === undefined) throw new RangeError(`there is no fixture ${name}`);
      if (effect !== 'new' && this.states.get(name) === 'usable') continue;
      if (this.states.has(name))
        for (const keys of splitIntoChunks(fixture.listKeys(sizes)))
          await redis.run([['DEL', ...keys]]);
      this.states.set(name, 'spoiled');
      if (effect === 'new') continue;
      for (const pipeline of fixture.listPipelines(sizes)) await redis.run(pipeline);
      this.states.set(name, 'usable');
    }
  }

  recordResult(uses: readonly FixtureUse[], hasSucceeded: boolean): void {
    for (const { fixture, effect } of uses)
      if (effect !== 'keep')
        this.states.set(fixture, effect === 'new' && hasSucceeded ? 'usable' : 'spoiled');
  }

  spoilAll(): void {
    for (const name of this.states.keys()) this.states.set(name, 'spoiled');
  }
}
