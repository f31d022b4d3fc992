/** Helpers that start migrations, write during them, and check the data afterwards. */
import { expect } from 'chai';
import type { MigrationInfo } from '../../../proto/messages.js';
import { QuorateClient } from '../../../src/client/index.js';
import { slotCount, slotOf } from '../../../src/slots/slot.js';
import { chooseSize } from '../../support/cases.js';
import { BackgroundLoad } from './background-load.js';
import { bytes, text, type Fixture } from './fixture.js';
import { QuorateCommand } from './quorate-command.js';

export interface Move {
  readonly source: number;
  readonly target: number;
  readonly first: number;
  readonly last: number;
  /** The copy rate. Default: the cluster setting. */
  readonly bytesPerSecond?: number;
}

/** Starts a migration, and returns its id. */
export async function migrate(client: QuorateClient, move: Move): Promise<number> {
  const { source, target, first, last, bytesPerSecond } = move;
  // Set the rate first, because a small migration would finish before it could be throttled.
  if (bytesPerSecond !== undefined) {
    const value = bytesPerSecond;
    await client.changeCluster({ kind: 'setSetting', name: 'migrationBytesPerSecond', value });
  }
  const moves = [{ source, target, slots: [{ first, last }] }];
  const { issued } = await client.changeCluster({ kind: 'startMigrations', moves });
  const { migrations = [] } = JSON.parse(issued) as { migrations?: number[] };
  return migrations[0] ?? 0;
}

export async function migrationOf(client: QuorateClient, id: number): Promise<MigrationInfo> {
  // The timeout is long, because all nodes may be restarting.
  const { migrations } = await client.topology({ timeoutMs: 45_000 });
  const found = migrations.find(({ migrationId }) => migrationId === id);
  if (found === undefined) throw new Error(`no migration ${id}`);
  return found;
}

/**
 * Polls until the migration meets a condition, running a callback meanwhile. Rejects if the
 * migration finishes without meeting it.
 */
export async function migrationTo(
  { client, cluster }: Pick<Fixture, 'client' | 'cluster'>,
  id: number,
  what: string,
  isWanted: (migration: MigrationInfo) => boolean | Promise<boolean>,
  meanwhile: () => Promise<unknown> = () => Promise.resolve(),
): Promise<MigrationInfo> {
  let found: MigrationInfo | undefined;
  await cluster.waitFor(`migration ${id} ${what}`, 90_000, async () => {
    await meanwhile();
    found = await migrationOf(client, id);
    if (await isWanted(found)) return true;
    if (found.endedMs > 0) throw new Error(`not ${what}: ${JSON.stringify(found)}`);
    return false;
  });
  if (found === undefined) throw new Error(`no migration ${id}`);
  return found;
}

export function ended(
  fixture: Pick<Fixture, 'client' | 'cluster'>,
  id: number,
): Promise<MigrationInfo> {
  return migrationTo(fixture, id, 'ended', ({ endedMs }) => endedMs > 0);
}

interface WritingOptions {
  readonly workers?: number;
  /** The rate of steps, each of which is an increment and a put. */
  readonly perSecond?: number;
  /** The number of keys that each worker adds, before it overwrites them. */
  readonly keysMax?: number;
  readonly prefix?: string;
}

/** Increments counters and adds keys until it is stopped. No write may fail. */
export class Writing {
  /** Maps each key to its expected value. */
  readonly expected = new Map<string, string>();
  readonly load: BackgroundLoad;
  private readonly client: QuorateClient;

  constructor({ cluster }: Fixture, options: WritingOptions = {}) {
    const { workers = 8, keysMax = 100, prefix = '' } = options;
    const { perSecond = chooseSize({ small: 50, full: 800 }) } = options;
    this.client = new QuorateClient({ endpoints: cluster.endpoints, timeoutMs: 45_000 });
    this.load = new BackgroundLoad({ perSecond, workers }, async ({ worker, turn }) => {
      const counter = `${prefix}${worker}-counter-${turn % 8}`;
      await this.client.increment({ key: bytes(counter), delta: 1 });
      this.expected.set(counter, String(Number(this.expected.get(counter) ?? '0') + 1));
      const added = `${prefix}${worker}-added-${turn % keysMax}`;
      await this.client.put({ key: bytes(added), value: bytes(String(turn)) });
      this.expected.set(added, String(turn));
    });
  }

  /** Runs `work`, with acknowledged writes before and after it, and then stops. */
  async stopAfter(work: () => Promise<void>): Promise<void> {
    await this.load
      .stopAfter(async (load) => {
        await load.waitForSteps(1, 60_000);
        await work();
        await load.waitForSteps(1, 60_000);
      })
      .finally(() => this.client.close());
  }

  stop(): Promise<void> {
    return this.load.stop().finally(() => this.client.close());
  }
}

/**
 * The slots of a long migration from the first of two shards. Its cost depends on the number of batches,
 * of which the small size has at least 16. The full size moves the whole shard.
 */
export const manySlots = { first: 0, last: chooseSize({ small: 2047, full: 8191 }) } as const;

/** Accepts `manySlots` and as many slots of the second shard, so that half of the keys move at both sizes. */
export const isAmongManySlots = (slot: number): boolean => slot % (slotCount / 2) <= manySlots.last;

interface FillOptions {
  readonly count: number;
  readonly size: number;
  readonly prefix?: string;
  /** Chooses the slots that get keys. Default: all. */
  readonly acceptsSlot?: (slot: number) => boolean;
}

/** Writes values of the given size, and returns the expected value of each key. */
export async function fill(
  client: QuorateClient,
  { count, size, prefix = 'filled', acceptsSlot = () => true }: FillOptions,
): Promise<ReadonlyMap<string, string>> {
  const expected = new Map<string, string>();
  for (let n = 0; expected.size < count; n++) {
    const key = `${prefix}-${n}`;
    if (acceptsSlot(slotOf(bytes(key)))) expected.set(key, `${n} `.padEnd(size, 'v'));
  }
  await inPieces([...expected], async ([key, value]) => {
    await client.put({ key: bytes(key), value: bytes(value) });
  });
  return expected;
}

/** Finds a key prefix whose hash tag maps to this slot. */
export function prefixOf(slot: number): string {
  for (let n = 0; ; n++) if (slotOf(bytes(`{${n}}`)) === slot) return `{${n}}`;
}

/** Finds the owner of a slot in the slot map. */
export async function ownerOf(client: QuorateClient, slot: number): Promise<number> {
  const { slots } = await client.topology();
  return slots.find(({ first, last }) => slot >= first && slot <= last)?.shardId ?? 0;
}

/**
 * Asserts that each key has its value, each slot has one owner, the replicas are equal, and no
 * shard holds keys outside its slots.
 */
export async function expectWhole(
  fixture: Fixture,
  ...everything: readonly ReadonlyMap<string, string>[]
): Promise<void> {
  const { client, cluster } = fixture;
  await cluster.waitUntilReady(30_000);
  const expected = everything.flatMap((each) => [...each]);
  await inPieces(expected, async ([key, value]) => {
    const { kv } = await client.get({ key: bytes(key) });
    expect(text(kv?.value), `${key} in slot ${slotOf(bytes(key))}`).to.equal(value);
  });
  await expectNoOthers(
    fixture,
    expected.map(([key]) => key),
  );
}

/**
 * Asserts that each slot has one owner, the replicas are equal, and the shards hold no keys other
 * than these.
 */
export async function expectNoOthers(
  { client, cluster }: Fixture,
  keys: readonly string[],
): Promise<void> {
  const { slots } = await client.topology();
  const owners = Array.from({ length: slotCount }, () => 0);
  for (const { first, last, shardId } of slots) owners.fill(shardId, first, last + 1);
  const wanted = new Map<number, number>();
  for (const key of keys) {
    const owner = owners[slotOf(bytes(key))] ?? 0;
    wanted.set(owner, (wanted.get(owner) ?? 0) + 1);
  }
  const check = (await new QuorateCommand(cluster.endpoints).json('cluster check')) as Check;
  expect(check.problems).to.deep.equal([]);
  for (const { id, replicas } of check.groups.filter((group) => group.id > 0)) {
    const found = replicas.map(({ keys }) => keys);
    expect(new Set(found), `keys of shard ${id}`).to.deep.equal(new Set([wanted.get(id) ?? 0]));
  }
}

interface Check {
  readonly problems: readonly string[];
  readonly groups: readonly { id: number; replicas: readonly { keys: number }[] }[];
}

const atOnceMax = 64;

async function inPieces<T>(all: readonly T[], work: (each: T) => Promise<void>): Promise<void> {
  for (let at = 0; at < all.length; at += atOnceMax)
    await Promise.all(all.slice(at, at + atOnceMax).map(work));
}
