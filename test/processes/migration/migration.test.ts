import { expect } from 'chai';
import { slotOf } from '../../../src/slots/slot.js';
import { startLoadForEach } from '../support/background-load.js';
import { bytes, text, withCluster } from '../support/fixture.js';
import { ended, migrate } from '../support/migrating.js';

const keys = Array.from({ length: 500 }, (_, n) => `key-${n}`);

describe('slots that migrate in a running cluster', function () {
  this.timeout(180_000);

  it('end up at the target with all their data, and leave nothing at the source', () =>
    withCluster({ shards: 2 }, async (fixture) => {
      const { client } = fixture;
      for (const key of keys) await client.put({ key: bytes(key), value: bytes(`v ${key}`) });
      const id = await migrate(client, { source: 1, target: 2, first: 0, last: 4095 });
      expect(await ended(fixture, id)).to.include({ state: 'done', moved: 4096, reason: '' });
      const { slots } = await client.topology();
      expect(slots.map(({ first, shardId, epoch }) => ({ first, shardId, epoch }))).to.deep.equal([
        { first: 0, shardId: 2, epoch: 2 },
        { first: 4096, shardId: 1, epoch: 1 },
        { first: 8192, shardId: 2, epoch: 1 },
      ]);
      for (const key of keys) {
        const { kv } = await client.get({ key: bytes(key) });
        expect(text(kv?.value), `${key} in slot ${slotOf(bytes(key))}`).to.equal(`v ${key}`);
      }
    }));

  it('accept writes throughout: no request fails, and no acknowledged write is lost or applied twice', () =>
    withCluster({ shards: 2 }, async (fixture) => {
      const { client } = fixture;
      const counters = Array.from({ length: 400 }, (_, n) => `counter-${n}`)
        .filter((key) => slotOf(bytes(key)) >= 6144 && slotOf(bytes(key)) <= 9215)
        .slice(0, 40);
      const acknowledged = new Map<string, number>();
      // Every counter is in a slot that moves, so at this rate requests meet frozen slots.
      const load = startLoadForEach(counters, 200, async (key) => {
        await client.increment({ key: bytes(key), delta: 1 });
        acknowledged.set(key, (acknowledged.get(key) ?? 0) + 1);
        await client.get({ key: bytes(key) });
      });
      await load.stopAfter(async () => {
        await load.waitForSteps();
        const id = await migrate(client, { source: 1, target: 2, first: 6144, last: 8191 });
        expect(await ended(fixture, id)).to.include({ state: 'done', moved: 2048 });
        await load.waitForSteps();
        const back = await migrate(client, { source: 2, target: 1, first: 7168, last: 9215 });
        expect(await ended(fixture, back)).to.include({ state: 'done', moved: 2048 });
        await load.waitForSteps();
      });
      for (const key of counters) {
        const { kv } = await client.get({ key: bytes(key) });
        expect(text(kv?.value), key).to.equal(String(acknowledged.get(key)));
      }
    }));
});
