/** Tests packed chunks against ordinary ones, which must leave the same bytes in the engine. */
import { expect } from 'chai';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { RocksEngine, type Engine } from '../../../storage/index.js';
import { MiB } from '../../../src/runtime/bytes.js';
import {
  encodeMigrationStep,
  encodeWrites,
} from '../../../src/shard/apply/codecs/command-codec.js';
import type {
  ChunkPart,
  MigrationStep,
  PackedChunkStep,
} from '../../../src/shard/migration/migration-step.js';
import { readPackedChunk } from '../../../src/shard/export/packed-export.js';
import { readChangesPart } from '../../../src/shard/export/slot-export.js';
import { slotOf, type Slot } from '../../../src/slots/slot.js';
import { bytes, increment, put, remove, session, write } from '../support/command-texts.js';
import { birth, create } from '../support/expanded.js';
import { entryOf, Replica } from '../support/replica.js';
import { contentOf, expectCounted } from '../support/slot-content.js';
import { sourceShard, TwoShards } from '../support/two-shards.js';

const tags = ['a', 'b', 'c', 'd', 'empty'];
const slots = tags.map((tag) => slotOf(bytes(tag))).toSorted((a, b) => a - b);
const slot = slotOf(bytes('a'));
const members = Array.from({ length: 12 }, (_, n) => [`m${n}`, String(n - 6)] as const);

/** Begins a migration of slots with strings, expiring keys, sessions, collections and garbage. */
async function beginMigration(valueBytes = 10, ...engines: Engine[]): Promise<TwoShards> {
  const two = new TwoShards(slots, ...engines);
  const { source } = two;
  for (const [n, tag] of tags.slice(0, -1).entries()) {
    for (const key of ['1', '2', 'zero\0byte'])
      await source.one(write(put(`{${tag}}${key}`, 'v'.repeat(valueBytes))));
    const under = session(1, 1, { firstUnacknowledged: 1, notAfterMs: 9000 });
    await source.one(write(put(`{${tag}}ttl`, 'v', { ttlMs: 5000 + n }), under));
  }
  await create(source, '{a}zset', { type: 'zset', of: birth(1), elements: members });
  await create(source, '{b}hash', { type: 'hash', of: birth(2), elements: members });
  await source.one(write(remove('{b}hash')));
  await two.begin();
  return two;
}

/** Reads the whole scan of `scanned` as packed chunks, without applying them. */
async function readChunks(
  two: TwoShards,
  bytesMax: number,
  scanned = slots,
): Promise<readonly PackedChunkStep[]> {
  const steps: PackedChunkStep[] = [];
  let positions = scanned.map((each) => ({ slot: each, cursor: new Uint8Array() as Uint8Array }));
  while (positions.length > 0) {
    const room = { bytesMax, lengthMax: 1000 };
    const { parts, records } = await readPackedChunk(two.source.machine, positions, room);
    steps.push({ kind: 'packedChunk', id: two.id, peer: sourceShard, parts, records });
    const unfinished = parts.filter(({ end }) => !end);
    positions = [
      ...unfinished.map((part) => ({ slot: part.slot, cursor: part.next })),
      ...positions.slice(parts.length),
    ];
  }
  return steps;
}

const applyBatch = (replica: Replica, steps: readonly MigrationStep[]): Promise<unknown> =>
  replica.apply(steps.map((step) => encodeMigrationStep(step, 1000)));

/** Returns the hash of a target that has received the scan in ordinary chunks. */
async function hashOrdinaryCopy(valueBytes?: number): Promise<unknown> {
  const two = await beginMigration(valueBytes);
  await two.copyAll();
  return two.target.hash();
}

/** Overwrites one scanned key and deletes another. Returns the chunk with these changes. */
async function changeScannedKeys(two: TwoShards): Promise<MigrationStep> {
  const { engine, prefix } = two.source;
  const after = two.stateAt(two.source, slot).change;
  await two.source.write([write(put('{a}ttl', 'new')), write(remove('{a}1'))]);
  const part = await readChangesPart(
    { engine, prefix, slot, instance: 0 },
    { migration: two.id, after },
    { bytesMax: MiB, lengthMax: 100 },
  );
  const parts: ChunkPart[] = part === undefined ? [] : [part];
  return { kind: 'chunk', id: two.id, peer: sourceShard, parts };
}

async function expectSameContent(two: TwoShards, checked: readonly Slot[]): Promise<void> {
  for (const each of checked) {
    expectCounted(two.target, each, await contentOf(two.target, each));
    const { keys, bytes: size, checksum } = two.stateAt(two.source, each);
    expect(two.stateAt(two.target, each)).to.include({ keys, bytes: size, checksum });
  }
}

describe('packed chunks of a migration', () => {
  for (const bytesMax of [1, 300, MiB])
    it(`leave the same records, indexes and slot states as ordinary chunks, at ${bytesMax} bytes a chunk`, async () => {
      const two = await beginMigration();
      const steps = await readChunks(two, bytesMax);
      if (bytesMax === MiB) expect(steps.map(({ parts }) => parts.length)).to.deep.equal([5]);
      if (bytesMax === 300)
        for (const { records } of steps) expect(records.length).to.be.at.most(300);
      for (const step of steps) await two.step(two.target, step);
      expect(await two.target.hash()).to.deep.equal(await hashOrdinaryCopy());
      expect(two.target.machine.dueTimes.earliestMs).to.equal(
        two.source.machine.dueTimes.earliestMs,
      );
    });

  it('R76: bring sessions that recognise a retry later in the same batch', async () => {
    const two = new TwoShards([slot]);
    const once = write(increment('{a}n', 1), session(1, 1));
    const first = await two.source.one(once);
    await two.begin();
    const lagging = new TwoShards([slot]).target;
    await lagging.apply(two.target.applied);
    await applyBatch(two.target, await readChunks(two, MiB, [slot]));
    await two.migrate();
    const log = [...two.target.applied.slice(lagging.index), encodeWrites([once], 1000)];
    expect((await lagging.apply(log)).at(-1)?.results).to.deep.equal([first]);
  });

  it('D84: write nothing if they repeat or overtake another chunk', async () => {
    const two = await beginMigration();
    const steps = await readChunks(two, 200, [slot]);
    expect(steps.length).to.be.above(3);
    for (const step of steps) {
      const before = await two.target.hash();
      await applyBatch(
        two.target,
        steps.filter((other) => other !== step),
      );
      expect(await two.target.hash()).to.deep.equal(before);
      await applyBatch(two.target, [step, step]);
    }
    await expectSameContent(two, [slot]);
  });

  it('D84: write only the parts whose slots are at the right cursor', async () => {
    const two = await beginMigration();
    await two.copy(slots[1] ?? slot);
    await applyBatch(two.target, await readChunks(two, MiB));
    expect(await two.target.hash()).to.deep.equal(await hashOrdinaryCopy());
  });

  it('D84: write nothing for another migration, or after the import has ended', async () => {
    const two = await beginMigration();
    const steps = await readChunks(two, MiB);
    const begun = await two.target.hash();
    await applyBatch(
      two.target,
      steps.map((step) => ({ ...step, id: 2 })),
    );
    expect(await two.target.hash()).to.deep.equal(begun);
    await two.say(two.target, 'endImport');
    const ended = await two.target.hash();
    await applyBatch(two.target, steps);
    expect(await two.target.hash()).to.deep.equal(ended);
  });

  it('D84: write nothing after a change, which they could undo', async () => {
    const two = await beginMigration();
    const steps = await readChunks(two, MiB, [slot]);
    await two.step(two.target, await changeScannedKeys(two));
    const before = await two.target.hash();
    await applyBatch(two.target, steps);
    expect(await two.target.hash()).to.deep.equal(before);
  });

  it('D84 R40: count each record once when a crash separates the records from the applied index', async () => {
    const two = await beginMigration();
    const steps = await readChunks(two, 300);
    let { target } = two;
    for (const step of steps) {
      const [{ index }, before] = [target, await target.hash()];
      await applyBatch(target, [step]);
      target = await target.crash(1);
      expect(target.index).to.equal(index);
      expect(await target.hash(), 'the records survived').to.not.deep.equal(before);
      await applyBatch(target, [step]);
    }
    expect(await target.hash()).to.deep.equal(await hashOrdinaryCopy());
  });

  it('D85: are visible to the changes that follow in the same apply batch', async () => {
    const two = await beginMigration();
    const steps = await readChunks(two, MiB);
    await applyBatch(two.target, [...steps, await changeScannedKeys(two)]);
    await expectSameContent(two, slots);
  });

  it('leave the event loop a turn after every 2,000 keys of the commands that follow them', async () => {
    const steps = await readChunks(await beginMigration(), MiB);
    const writes = Array.from({ length: 7000 }, (_, n) => write(put(`key${n}`, 'v')));
    const commands = [
      ...steps.map((step) => encodeMigrationStep(step, 1000)),
      encodeWrites(writes, 1000),
    ];
    const { machine, engine } = Replica.fresh();
    let turnsSinceChunk = 0;
    await machine.apply(
      commands.map((data, n) => entryOf(data, n + 1)),
      engine.batch(),
      () => Promise.resolve(void turnsSinceChunk++),
      undefined,
      (job) => {
        turnsSinceChunk = 0;
        return job;
      },
    );
    expect(turnsSinceChunk).to.be.within(3, 10);
  });

  it('D85: pass through worker threads of RocksDB, and replace records that were cached as absent', async () => {
    const directory = mkdtempSync(join(tmpdir(), 'quorate-packed-'));
    const options = { directory, memoryBytesMax: 16 * MiB, recordCacheBytes: MiB };
    const engine = await RocksEngine.open(options);
    try {
      const two = await beginMigration(20_000, engine, engine);
      expect(await two.target.get('{a}ttl')).to.equal(undefined);
      await applyBatch(two.target, await readChunks(two, MiB));
      expect(await two.target.hash()).to.deep.equal(await hashOrdinaryCopy(20_000));
      await two.step(two.target, await changeScannedKeys(two));
      await expectSameContent(two, slots);
    } finally {
      await engine.close();
      rmSync(directory, { recursive: true });
    }
  });
});
