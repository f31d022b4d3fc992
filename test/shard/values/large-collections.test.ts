/**
 * Tests collections that outgrow a single record, from execution to storage and garbage collection.
 */
import { expect } from 'chai';
import fc from 'fast-check';
import { Call } from '../../../src/shard/base/call.js';
import { KeyKind, kindRange } from '../../../storage/index.js';
import type { TransactionKeyspace } from '../../../src/shard/values/keyspace.js';
import { slotOf } from '../../../src/slots/slot.js';
import { cases } from '../../support/cases.js';
import { bytes, put, remove, write } from '../support/command-texts.js';
import { ServedShard } from '../support/served-shard.js';
import { readAllPairs } from '../../support/engine-pairs.js';

/** These keys share one slot. */
const names = ['{s}a', '{s}b', '{s}c'] as const;
type Name = (typeof names)[number];
const name = fc.constantFrom(...names);
const fields = fc.tuple(fc.nat(400), fc.constantFrom(1, 20, 150));

type Step =
  | {
      readonly kind: 'add' | 'take';
      readonly key: Name;
      readonly from: number;
      readonly count: number;
    }
  | { readonly kind: 'rename'; readonly key: Name; readonly to: Name }
  | { readonly kind: 'delete' | 'expire' | 'put' | 'remove'; readonly key: Name }
  | { readonly kind: 'pass' };

const step: fc.Arbitrary<Step> = fc.oneof(
  {
    weight: 6,
    arbitrary: fc
      .tuple(fc.constantFrom('add' as const, 'take' as const), name, fields)
      .map(([kind, key, [from, count]]): Step => ({ kind, key, from, count })),
  },
  {
    weight: 2,
    arbitrary: fc.record({ kind: fc.constant('rename' as const), key: name, to: name }),
  },
  {
    weight: 3,
    arbitrary: fc.record({
      kind: fc.constantFrom(
        'delete' as const,
        'expire' as const,
        'put' as const,
        'remove' as const,
      ),
      key: name,
    }),
  },
  { weight: 1, arbitrary: fc.constant({ kind: 'pass' } as const) },
);

const numbers = (from: number, count: number): readonly Buffer[] =>
  Array.from({ length: count }, (_, n) => Buffer.from(`m${from + n}`));

/** Executes several steps as one job, as MULTI does. */
async function act(keyspace: TransactionKeyspace, steps: readonly Step[]): Promise<void> {
  for (const each of steps) {
    if (each.kind === 'pass') continue;
    const key = bytes(each.key);
    if (keyspace.get(key) instanceof Buffer) keyspace.delete(key);
    if (each.kind === 'add')
      for (const member of numbers(each.from, each.count))
        await keyspace.getOrCreate(key, 'set').add(member);
    else if (each.kind === 'take')
      for (const member of numbers(each.from, each.count))
        await keyspace.find(key, 'set')?.delete(member);
    else if (each.kind === 'rename') {
      const value = keyspace.get(key);
      if (value === undefined) continue;
      keyspace.delete(key);
      keyspace.set(bytes(each.to), value);
    } else if (each.kind === 'delete') keyspace.delete(key);
    else if (each.kind === 'expire') keyspace.setExpiry(key, keyspace.nowMs + 50);
  }
}

class Model {
  readonly sets = new Map<Name, { readonly members: Set<string>; dueIn: number }>();

  act(steps: readonly Step[]): void {
    for (const each of steps) {
      if (each.kind === 'pass') continue;
      const set = this.sets.get(each.key);
      if (each.kind === 'add') {
        const members = set?.members ?? new Set();
        for (const member of numbers(each.from, each.count)) members.add(String(member));
        this.sets.set(each.key, { members, dueIn: set?.dueIn ?? 0 });
      } else if (each.kind === 'take') {
        for (const member of numbers(each.from, each.count)) set?.members.delete(String(member));
        if (set?.members.size === 0) this.sets.delete(each.key);
      } else if (each.kind === 'rename') {
        if (set === undefined) continue;
        this.sets.delete(each.key);
        this.sets.set(each.to, { members: set.members, dueIn: 0 });
      } else if (each.kind === 'expire') {
        if (set !== undefined) set.dueIn = 50;
      } else this.sets.delete(each.key);
    }
  }

  pass(): void {
    for (const [key, { dueIn }] of this.sets) if (dueIn > 0) this.sets.delete(key);
  }
}

function perform<T>(
  served: ServedShard,
  work: (keyspace: TransactionKeyspace) => Promise<T>,
): Promise<T> {
  return served.shard.execute({ keys: names.map(bytes), execute: work }, new Call());
}

const membersIn = (served: ServedShard): Promise<unknown> =>
  served.shard.executeReadOnly({
    keys: names.map(bytes),
    execute: async (keyspace) => {
      const found = new Map<string, unknown>();
      for (const key of names) {
        const value = keyspace.get(bytes(key));
        if (value === undefined || value instanceof Buffer) continue;
        found.set(key, (await keyspace.find(bytes(key), 'set')?.members())?.map(String).sort());
      }
      return found;
    },
  });

async function count(served: ServedShard, kind: KeyKind): Promise<number> {
  const { machine } = served.replica;
  const slot = slotOf(bytes(names[0]));
  const range = kindRange(machine.prefix, { slot, instance: 0 }, kind);
  return (await readAllPairs(machine.engine, range)).length;
}

describe('large collections', () => {
  it('match a model of plain sets after random operations, and leave no orphaned records', () =>
    fc.assert(
      fc.asyncProperty(
        fc.array(fc.array(step, { minLength: 1, maxLength: 4 }), { maxLength: 12 }),
        async (works) => {
          const [served, model] = [ServedShard.leading(), new Model()];
          for (const work of works) {
            const steps = work.filter(({ kind }) => kind !== 'put' && kind !== 'remove');
            const done = perform(served, (keyspace) => act(keyspace, steps));
            await served.settle();
            await done;
            model.act(steps);
            // Also apply the gRPC writes and the clock advances.
            for (const each of work) {
              if (each.kind === 'put')
                await served.written(write(put(each.key, 'x')), write(remove(each.key)));
              else if (each.kind === 'remove') await served.written(write(remove(each.key)));
              else if (each.kind === 'pass') {
                await served.pass(200);
                model.pass();
                continue;
              } else continue;
              model.act([each]);
            }
            const found = membersIn(served);
            await served.settle();
            const wanted = [...model.sets].map(
              ([key, { members }]) => [key, [...members].sort()] as const,
            );
            expect(await found).to.deep.equal(new Map(wanted));
          }
          for (let round = 0; round < 20; round++) await served.pass(200);
          model.pass();
          expect(await count(served, KeyKind.garbage)).to.equal(0);
          const elements = await served.shard.executeReadOnly({
            keys: names.map(bytes),
            execute: (keyspace) => {
              const sets = names.map((key) => keyspace.find(bytes(key), 'set'));
              return Promise.resolve(
                sets.reduce((sum, set) => sum + (set?.stored === undefined ? 0 : set.size), 0),
              );
            },
          });
          expect(await count(served, KeyKind.element)).to.equal(elements);
        },
      ),
      { numRuns: cases(60) },
    )).timeout(120_000);
});
