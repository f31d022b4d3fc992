/** Random metadata commands for property tests. */
import fc from 'fast-check';
import type { MetaCommand } from '../../src/meta/commands/schema.js';
import { slotOf } from '../../src/slots/slot.js';
import { directoryOf, firstNode, initOf, joinOf } from './clusters.js';

/** Ids come from a small range, so that commands affect each other. */
const number = fc.integer({ min: 1, max: 7 });
const shard = fc.integer({ min: 1, max: 4 });
const nowMs = fc.integer({ min: 0, max: 10_000 });
const host = fc.constantFrom('a', 'b', 'c', 'd', 'e');
const labels: fc.Arbitrary<Record<string, string>> = fc.oneof(
  fc.constant({}),
  host.map((name) => ({ host: name })),
);
const weight = fc.oneof(fc.integer({ min: 1, max: 1000 }), fc.constantFrom(0, -1, 0.5, 1e9));
const of = <K extends MetaCommand['kind']>(kind: K): fc.Arbitrary<K> => fc.constant(kind);

const anything: fc.Arbitrary<MetaCommand> = fc.oneof(
  fc
    .tuple(number, labels, weight, fc.option(number, { freq: 5 }))
    .map(([id, labelled, heavy, address]) =>
      joinOf(id, {
        labels: labelled,
        weight: heavy,
        ...(address === null ? {} : { peerAddress: `node-${address}:7401` }),
      }),
    ),
  fc.record({
    kind: of('setNodeState'),
    node: number,
    state: fc.constantFrom('up', 'up', 'suspect', 'down'),
    nowMs,
  }),
  fc.record({ kind: of('setWeight'), node: number, weight }),
  fc.record({ kind: of('setLabels'), node: number, labels }),
  fc.record({ kind: of('drain'), node: number, nowMs }),
  fc.record({ kind: of('drain'), node: number, to: number, nowMs }),
  fc.record({ kind: of('undrain'), node: number, nowMs }),
  fc.record({ kind: of('setLeader'), shard, node: number }),
  fc.record({ kind: of('removeNode'), node: number, force: fc.boolean(), nowMs }),
  fc.record({ kind: of('addReplica'), shard, node: number }),
  fc.record({ kind: of('removeReplica'), shard, node: number }),
  fc.record({ kind: of('replaceReplica'), shard, from: number, to: number, nowMs }),
  fc.record({ kind: of('createShard'), replication: fc.integer({ min: 0, max: 8 }) }),
  fc.record({
    kind: of('setSetting'),
    name: fc.constantFrom('replaceAfterMs', 'suspectAfterMs', 'downAfterMs', 'repairsMax', 'x'),
    value: fc.integer({ min: -1, max: 20_000 }),
  }),
  fc.record({
    kind: of('endOperation'),
    id: fc.integer({ min: 1, max: 6 }),
    state: fc.constantFrom('running', 'done', 'failed', 'cancelled'),
    progress: fc.constantFrom('', '1 of 2', 'x'.repeat(2000)),
    nowMs,
  }),
  fc.record({ kind: of('setMetadata'), nodes: fc.array(number, { maxLength: 5 }) }),
  fc.constant(initOf([firstNode(1)])),
);

/**
 * Generates weighted commands. Those that depend on other commands or on luck to succeed are more
 * frequent.
 */
export const command: fc.Arbitrary<MetaCommand> = fc.oneof(
  { weight: 6, arbitrary: anything },
  {
    weight: 5,
    arbitrary: fc.record({
      kind: of('replaceReplica'),
      shard,
      from: number,
      to: number,
      nowMs,
    }),
  },
  {
    weight: 3,
    arbitrary: fc.record({
      kind: of('endOperation'),
      id: fc.integer({ min: 1, max: 4 }),
      state: fc.constantFrom('done', 'failed', 'cancelled'),
      progress: fc.constant(''),
      nowMs,
    }),
  },
  { weight: 2, arbitrary: fc.record({ kind: of('removeReplica'), shard, node: number }) },
  { weight: 2, arbitrary: fc.record({ kind: of('addReplica'), shard, node: number }) },
  { weight: 2, arbitrary: fc.record({ kind: of('setLeader'), shard, node: number }) },
  {
    weight: 2,
    arbitrary: fc.record({
      kind: of('setNodeState'),
      node: number,
      state: fc.constant('up'),
      nowMs,
    }),
  },
  { weight: 2, arbitrary: fc.record({ kind: of('drain'), node: fc.constantFrom(1, 2), nowMs }) },
  { weight: 2, arbitrary: fc.record({ kind: of('undrain'), node: fc.constantFrom(1, 2), nowMs }) },
  { weight: 1, arbitrary: number.map((id) => joinOf(id + 20)) },
  {
    weight: 2,
    arbitrary: fc
      .tuple(fc.integer({ min: 1, max: 4 }), number, labels)
      .map(([node, directory, labelled]) => ({
        ...joinOf(node, { directoryId: directoryOf(directory + 40), labels: labelled }),
        kind: 'replaceNode' as const,
        node,
      })),
  },
  {
    weight: 1,
    arbitrary: fc.record({ kind: of('setMetadata'), nodes: fc.shuffledSubarray([1, 2, 3, 4]) }),
  },
);

/** Generates a few slots at a time, from the first shards and their boundaries. */
const slots = fc
  .uniqueArray(fc.constantFrom(0, 3, 4, 8, 5461, 8190, 8192, 16_380), {
    minLength: 1,
    maxLength: 3,
  })
  .chain((firsts) =>
    fc
      .integer({ min: 0, max: 3 })
      .map((more) => firsts.map((from) => ({ first: from, last: from + more }))),
  );
const migration = fc.integer({ min: 1, max: 8 });

/** Returns a hash tag that maps to this slot. */
function tagIn(slot: number): string {
  for (let n = 0; ; n++) if (slotOf(Buffer.from(`{${n}}`)) === slot) return `{${n}}`;
}
const pinnable = [4, 8192].map(tagIn).flatMap((tag) =>
  [
    [`${tag}a`, false],
    [`${tag}ab`, false],
    [`${tag}a`, true],
    [tag, true],
    ['untagged', true],
  ].map(([key, isPrefix]) => ({
    key: Buffer.from(String(key)).toString('base64'),
    isPrefix: isPrefix === true,
  })),
);
const pinSlot = fc.integer({ min: 16_384, max: 16_390 });

export const pinning: fc.Arbitrary<MetaCommand> = fc.oneof(
  {
    weight: 6,
    arbitrary: fc.tuple(fc.constantFrom(...pinnable), shard, nowMs).map(([named, target, now]) => ({
      kind: 'pinKeys' as const,
      ...named,
      shard: target,
      nowMs: now,
    })),
  },
  {
    weight: 4,
    arbitrary: fc
      .tuple(fc.constantFrom(...pinnable), nowMs)
      .map(([named, now]) => ({ kind: 'unpinKeys' as const, ...named, nowMs: now })),
  },
  { weight: 6, arbitrary: fc.record({ kind: of('pinFilled'), slot: pinSlot, nowMs }) },
  { weight: 3, arbitrary: fc.record({ kind: of('pinGone'), slot: pinSlot }) },
  {
    weight: 3,
    arbitrary: fc.tuple(pinSlot, shard, shard, nowMs).map(([slot, source, target, now]) => ({
      kind: 'startMigrations' as const,
      moves: [{ slots: [{ first: slot, last: slot }], source, target }],
      nowMs: now,
    })),
  },
  {
    weight: 6,
    arbitrary: fc.tuple(migration, pinSlot, nowMs).map(([id, slot, now]) => ({
      kind: 'moveSlots' as const,
      id,
      slots: [{ first: slot, last: slot }],
      keys: 1,
      bytes: 1,
      freezeMs: 1,
      nowMs: now,
    })),
  },
);

export const migrating: fc.Arbitrary<MetaCommand> = fc.oneof(
  {
    weight: 8,
    arbitrary: fc.record({
      kind: of('startMigrations'),
      moves: fc.array(fc.record({ slots, source: shard, target: shard }), {
        minLength: 1,
        maxLength: 2,
      }),
      nowMs,
    }),
  },
  {
    weight: 6,
    arbitrary: fc.record({
      kind: of('setMigration'),
      id: migration,
      action: fc.constantFrom('pause', 'resume', 'cancel'),
      reason: fc.constantFrom('', 'because'),
      nowMs,
    }),
  },
  {
    weight: 12,
    arbitrary: fc.record({
      kind: of('moveSlots'),
      id: migration,
      slots,
      keys: fc.nat(9),
      bytes: fc.nat(999),
      freezeMs: fc.nat(50),
      nowMs,
    }),
  },
  {
    weight: 3,
    arbitrary: fc.record({
      kind: of('throttleMigration'),
      id: migration,
      bytesPerSecond: fc.constantFrom(0, 5000, -1, 1e12),
    }),
  },
  {
    weight: 2,
    arbitrary: fc.record({ kind: of('failMigration'), id: migration, reason: fc.constant('why') }),
  },
  { weight: 4, arbitrary: fc.record({ kind: of('endMigration'), id: migration, nowMs }) },
  { weight: 2, arbitrary: fc.record({ kind: of('createShard'), replication: fc.constant(1) }) },
  { weight: 2, arbitrary: fc.record({ kind: of('removeShard'), shard }) },
  {
    weight: 1,
    arbitrary: fc.record({
      kind: of('mergeShard'),
      shard,
      into: fc.array(shard, { maxLength: 2 }),
      nowMs,
    }),
  },
  {
    weight: 1,
    arbitrary: fc.record({
      kind: of('splitShard'),
      shard,
      into: fc.integer({ min: 1, max: 3 }),
      nowMs,
    }),
  },
  {
    weight: 2,
    arbitrary: fc.record({
      kind: of('setSetting'),
      name: fc.constant('migrationsMax'),
      value: fc.integer({ min: -1, max: 3 }),
    }),
  },
  {
    weight: 1,
    arbitrary: fc.record({
      kind: of('endOperation'),
      id: fc.integer({ min: 1, max: 3 }),
      state: fc.constantFrom('done', 'failed', 'cancelled'),
      progress: fc.constant(''),
      nowMs,
    }),
  },
);

export const first = fc
  .tuple(
    fc.array(labels, { minLength: 4, maxLength: 6 }),
    fc.integer({ min: 1, max: 4 }),
    fc.integer({ min: 1, max: 3 }),
  )
  .map(([all, shards, replication]) => {
    const nodes = all.map((each, at) => firstNode(at + 1, at < 3 ? {} : { labels: each }));
    return initOf(nodes, { shards, replication });
  });
