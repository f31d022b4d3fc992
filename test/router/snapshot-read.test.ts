import { expect } from 'chai';
import type { Route } from '../../src/router/router.js';
import { readSnapshot, type SnapshotValues } from '../../src/router/snapshot-read.js';
import { Call } from '../../src/shard/base/call.js';
import { slotCount } from '../../src/slots/slot.js';
import { encodeMigrationStep } from '../../src/shard/apply/codecs/command-codec.js';
import { toEmptyStepArgs, type SlotStepKind } from '../../src/shard/migration/migration-step.js';
import { toSlotOrPin } from '../../src/slots/slot.js';
import { pinAt } from '../shard/support/pinning.js';
import { bytes, put, remove, text, write } from '../shard/support/command-texts.js';
import { lock, store } from '../shard/support/planted-locks.js';
import { ServedShard } from '../shard/support/served-shard.js';

type Texts = readonly (string | undefined)[] | undefined;

describe('a snapshot read', () => {
  /** Keys that contain an `a` are on the first shard. The second one confirms reads when told to. */
  let first: ServedShard;
  let second: ServedShard;

  beforeEach(async () => {
    [first, second] = [ServedShard.leading(), ServedShard.leading()];
    await first.written(write(put('a', '1')));
    await second.written(write(put('{b}', '2')), write(put('{b}other', '3')));
    second.group.readsAtOnce = false;
  });

  const findRoute = (key: Uint8Array): Route => ({
    kind: 'local',
    shard: (text(key).includes('a') ? first : second).shard,
  });

  /** Reads the keys, and runs `meanwhile` between the answers of the two shards. */
  async function read(
    keys: readonly string[],
    meanwhile: () => unknown = () => undefined,
    route = findRoute,
  ): Promise<Texts> {
    const answers: (SnapshotValues | undefined)[] = [];
    const call = new Call();
    readSnapshot(keys.map(bytes), route, call, (values) => answers.push(values));
    await first.settle();
    await meanwhile();
    second.group.releaseReads();
    await second.settle();
    expect(answers).to.have.length(1);
    return answers[0]?.map((kv) => kv && text(kv.value));
  }

  it('returns the values in the order of the keys, after one ReadIndex round per shard', async () => {
    const values = await read(['{b}', 'a', 'missing', '{b}other', 'a']);
    expect(values).to.deep.equal(['2', '1', undefined, '3', '1']);
    expect([first.group.reads.length, second.group.reads.length]).to.deep.equal([1, 1]);
  });

  it('is not disturbed by a write to another key of the slot', async () => {
    const values = await read(['a', '{b}'], () => second.written(write(put('{b}other', '4'))));
    expect(values).to.deep.equal(['1', '2']);
  });

  for (const [what, operation] of [
    ['overwritten', put('{b}', 'new')],
    ['deleted', remove('{b}')],
    ['created', put('{b}new', 'new')],
  ] as const)
    it(`D191: returns nothing if a key is ${what} during the read`, async () => {
      const writeBoth = async (): Promise<void> => {
        await first.written(write(put('a', 'new')));
        await second.written(write(operation));
      };
      expect(await read(['a', text(operation.key)], writeBoth)).to.equal(undefined);
    });

  it('D191: returns a key with a TTL only until it is due, whether or not log time has passed that', async () => {
    await second.written(write(put('brief', '5', { ttlMs: 1000 })));
    expect(await read(['a', 'brief'])).to.deep.equal(['1', '5']);
    const passUnlogged = (): void => {
      second.group.atOnce = false;
      second.clock.jump(1000);
    };
    expect(await read(['a', 'brief'], passUnlogged)).to.equal(undefined);
    const logTime = async (): Promise<void> => {
      second.group.waiting = [];
      second.group.atOnce = true;
      await second.written(write(put('{b}', '6')));
    };
    expect(await read(['a', 'brief'], logTime)).to.equal(undefined);
  });

  it('D191: returns nothing if a transaction holds or changes a key', async () => {
    const finish = await lock(second.replica, store('{b}', 'new'));
    expect(await read(['a', '{b}'])).to.equal(undefined);
    await finish();
    const commit = async (): Promise<unknown> =>
      (await lock(second.replica, store('{b}', 'newer')))();
    expect(await read(['a', '{b}'], commit)).to.equal(undefined);
    expect(await read(['a', '{b}'])).to.deep.equal(['1', 'newer']);
  });

  it('D191: returns nothing if a flush deletes a key during the read', async () => {
    const flush = (): Promise<unknown> => second.shard.flush([{ first: 0, last: slotCount - 1 }]);
    expect(await read(['a', '{b}'], flush)).to.equal(undefined);
    expect(await read(['a', '{b}'])).to.deep.equal(['1', undefined]);
  });

  it('D191: returns nothing if a key is pinned, or its slot is frozen, during the read', async () => {
    const rule = { slot: toSlotOrPin(16384), key: bytes('{b}'), isPrefix: false };
    expect(await read(['a', '{b}'], () => pinAt(second.replica, rule, 1))).to.equal(undefined);
    expect(await read(['a', '{b}'])).to.deep.equal(['1', '2']);
    const slots = toEmptyStepArgs([rule.slot]);
    const step = (kind: SlotStepKind): Promise<unknown> =>
      second.replica.apply([encodeMigrationStep({ kind, id: 2, peer: 9, slots }, 1000)]);
    await step('exportBegin');
    expect(await read(['a', '{b}'])).to.deep.equal(['1', '2']);
    expect(await read(['a', '{b}'], () => step('freeze'))).to.equal(undefined);
    expect(await read(['a', '{b}'])).to.equal(undefined);
  });

  describe('of one shard at its leader', () => {
    it('sees a write that precedes its engine lookup, after one ReadIndex round', async () => {
      const writeBoth = (): Promise<unknown> =>
        second.written(write(put('{b}', 'new')), write(put('c', 'new')));
      expect(await read(['{b}', 'c', 'none'], writeBoth)).to.deep.equal(['new', 'new', undefined]);
      expect(second.group.reads).to.have.length(1);
    });

    it('D191: returns nothing for a key that is due to expire', async () => {
      await second.written(write(put('brief', '5', { ttlMs: 1000 })));
      second.group.readsAtOnce = true;
      expect(await read(['{b}', 'brief'])).to.deep.equal(['2', '5']);
      second.group.atOnce = false;
      second.clock.jump(1000);
      expect(await read(['{b}', 'brief'])).to.equal(undefined);
    });

    it('D191: does not mix values from before and after the wait for a lock', async () => {
      await second.written(write(put('c', 'old')));
      const finish = await lock(second.replica, store('{b}', 'new'));
      second.group.readsAtOnce = true;
      const writeInOrder = async (): Promise<void> => {
        await second.settle();
        await second.written(write(put('c', 'new')));
        await finish();
      };
      expect(await read(['c', '{b}'], writeInOrder)).to.deep.equal(['new', 'new']);
    });

    it('D191: does not trust an engine lookup in the middle of a flush', async () => {
      second.group.readsAtOnce = true;
      second.replica.machine.isFlushing = true;
      expect(await read(['{b}', 'c'])).to.equal(undefined);
    });

    it('returns values that are too large for one engine lookup', async () => {
      const values = ['x', 'y', 'z'].map((letter) => letter.repeat(700_000));
      for (const [n, value] of values.entries()) await second.written(write(put(`k${n}`, value)));
      second.group.readsAtOnce = true;
      expect(await read(['k0', 'k1', 'k2'])).to.deep.equal(values);
    });
  });

  it('returns nothing if a shard cannot confirm the read, or has no replica here', async () => {
    expect(await read(['a', '{b}'], () => second.group.releaseReads('restoring'))).to.equal(
      undefined,
    );
    const shard = { bestNode: 2, learnLeader: () => undefined, avoid: () => undefined };
    const partlyRemote = (key: Uint8Array): Route =>
      text(key) === 'a' ? findRoute(key) : { kind: 'remote', shard };
    expect(await read(['a', '{b}'], undefined, partlyRemote)).to.equal(undefined);
  });
});
