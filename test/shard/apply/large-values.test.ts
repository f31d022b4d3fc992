/**
 * Tests that applying writes over large previous values bounds memory and yields to the event loop.
 */
import { expect } from 'chai';
import { MemoryEngine } from '../../../storage/index.js';
import { encodeExpire, encodeWrites } from '../../../src/shard/apply/codecs/command-codec.js';
import type { WriteResult } from '../../../src/shard/apply/command.js';
import { cases, itWithAllCases } from '../../support/cases.js';
import { collectGarbage } from '../../support/garbage-collection.js';
import { entryOf, Replica } from '../support/replica.js';
import { get, put, remove, session, transaction, write } from '../support/command-texts.js';

const valueBytes = 256 * 1024;
const count = 40;
const keys = Array.from({ length: count }, (_, n) => `{one}${n}`);

/** Counts the value bytes that are read within one event-loop tick. */
class CountingEngine extends MemoryEngine {
  bytesOfTurn = 0;
  lookups = 0;
  readonly turns: number[] = [];

  override async getManyWithinBytes(
    wanted: readonly Uint8Array[],
    bytesMax: number,
  ): Promise<readonly (Uint8Array | undefined | null)[]> {
    const values = await super.getManyWithinBytes(wanted, bytesMax);
    this.lookups++;
    for (const value of values) this.bytesOfTurn += value?.byteLength ?? 0;
    return values;
  }

  readonly nextTurn = (): Promise<void> => {
    this.turns.push(this.bytesOfTurn);
    this.bytesOfTurn = 0;
    return Promise.resolve();
  };
}

async function filled(): Promise<{ replica: Replica; engine: CountingEngine }> {
  const engine = new CountingEngine();
  const replica = Replica.fresh(engine);
  const value = 'v'.repeat(valueBytes);
  for (const key of keys) await replica.one(write(put(key, value, { ttlMs: 1000 })));
  engine.bytesOfTurn = 0;
  return { replica, engine };
}

async function applied(
  { replica, engine }: { readonly replica: Replica; readonly engine: CountingEngine },
  command: Uint8Array,
  passes = 1,
): Promise<unknown> {
  const batch = engine.batch();
  const entry = entryOf(command, replica.index + 1);
  const { results } = await replica.machine.apply([entry], batch, engine.nextTurn);
  await engine.write(batch, { sync: false });
  replica.machine.onWritten();
  expect(Math.max(...engine.turns), 'bytes read in one turn').to.be.below(2 ** 20 + 2 * valueBytes);
  expect(engine.turns.length).to.be.within(7 * passes, 12 * passes);
  expect(replica.machine.keys).to.equal(0);
  return results;
}

describe('applying writes that overwrite or delete large values', () => {
  it('yields to the event loop after each MiB read by a command with many deletes', async () => {
    const world = await filled();
    const deletes = encodeWrites(
      keys.map((key) => write(remove(key))),
      1000,
    );
    const results = await applied(world, deletes);
    expect(results).to.have.nested.property(`[0].results[${count - 1}].existed`, true);
  });

  it('yields to the event loop within one transaction that reads many large values', async () => {
    const world = await filled();
    const deletes = transaction(
      [],
      keys.map((key) => remove(key)),
    );
    // The first pass checks that no key holds a lease.
    const results = await applied(world, encodeWrites([write(deletes)], 1000), 2);
    expect(results).to.have.nested.property(`[0].results[0].results[${count - 1}].existed`, true);
  });

  itWithAllCases(
    'reads the old values of many small overwrites in few lookups, which a slow disk serves in parallel',
    async () => {
      const engine = new CountingEngine();
      const replica = Replica.fresh(engine);
      const overwriteAll = (value: string): Promise<unknown> =>
        replica.apply([
          encodeWrites(
            Array.from({ length: 1500 }, (_, n) => write(put(`k${n}`, value))),
            1000,
          ),
        ]);
      await overwriteAll('v'.repeat(2000));
      engine.lookups = 0;
      await overwriteAll('w');
      expect(engine.lookups).to.be.within(3, 6);
    },
  );

  it('yields while it removes expired keys', async () => {
    const world = await filled();
    const due = await world.replica.due(keys[0] ?? '');
    expect(due.length).to.equal(count);
    await applied(world, encodeExpire(due, 2000));
  });
});

/** 8 MiB hold 32 values, and one event-loop tick reads 4 more. */
const heldCopiesMax = 40;

/**
 * Returns copies of values, as a disk engine does, and counts in each event-loop tick how many
 * copies are still referenced.
 */
class CopyingEngine extends MemoryEngine {
  heldMax = 0;
  private copies: WeakRef<Uint8Array>[] = [];

  override async getManyWithinBytes(
    wanted: readonly Uint8Array[],
    bytesMax: number,
  ): Promise<readonly (Uint8Array | undefined | null)[]> {
    const values = await super.getManyWithinBytes(wanted, bytesMax);
    return values.map((value) => {
      if (value === undefined || value === null || value.byteLength < valueBytes) return value;
      const copy = new Uint8Array(value);
      this.copies.push(new WeakRef(copy));
      return copy;
    });
  }

  readonly nextTurn = async (): Promise<void> => {
    // A full collection is slow, and is needed only if the copies might exceed the limit.
    if (this.copies.length > heldCopiesMax) await this.dropUnreferencedCopies();
    this.heldMax = Math.max(this.heldMax, this.copies.length);
  };

  private async dropUnreferencedCopies(): Promise<void> {
    // A WeakRef that was created or dereferenced in this tick keeps its target alive until the
    // next.
    await new Promise((resolve) => setImmediate(resolve));
    collectGarbage();
    this.copies = this.copies.filter((copy) => copy.deref() !== undefined);
  }
}

describe('the overwritten values that one command reads', () => {
  const many = Array.from({ length: 60 }, (_, n) => `{one}${n}`);
  const value = 'v'.repeat(valueBytes);
  const commands = {
    'a batch of deletes': many.map((key, n) =>
      write(remove(key, { returnPrevious: true }), session(1, n + 1)),
    ),
    'a transaction of gets': [write(transaction([], many.map(get)), session(1, 1))],
    'a transaction of deletes': [
      write(
        transaction(
          [],
          many.map((key) => remove(key, { returnPrevious: true })),
        ),
        session(1, 1),
      ),
    ],
  };
  const namedCommands = Object.entries(commands);
  for (const [name, writes] of namedCommands.slice(0, cases(namedCommands.length)))
    it(`stay in memory only if the caller wants them: ${name}`, async () => {
      const hashes: unknown[] = [];
      for (const taken of [0, 10]) {
        const engine = new CopyingEngine();
        const replica = Replica.fresh(engine);
        for (const key of many) await replica.one(write(put(key, value)));
        const batch = engine.batch();
        const entry = entryOf(encodeWrites(writes, 1000), replica.index + 1);
        let left = taken;
        const room = (): boolean => left-- > 0;
        const { results } = await replica.machine.apply(
          [entry],
          batch,
          engine.nextTurn,
          () => room,
        );
        await engine.write(batch, { sync: false });
        replica.machine.onWritten();
        expect(engine.heldMax).to.be.within(1, heldCopiesMax);
        const told = results[0]?.results.flatMap((each): readonly WriteResult[] =>
          each.kind === 'transaction' ? each.results : [each],
        );
        const whole = told?.filter(({ kind }) => kind !== 'leftOut');
        expect(whole).to.have.length(taken);
        hashes.push(await replica.hash());
      }
      expect(hashes[1]).to.deep.equal(hashes[0]);
    });
});
