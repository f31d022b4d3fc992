import { expect } from 'chai';
import { slotOf } from '../../../src/slots/slot.js';
import { KvError } from '../../../src/client/index.js';
import { itAtFullSize } from '../../support/cases.js';
import { bytes, text, withCluster } from '../support/fixture.js';
import {
  ended,
  expectWhole,
  fill,
  isAmongManySlots,
  manySlots,
  migrate,
  migrationTo,
  Writing,
} from '../support/migrating.js';

describe('a slot migration whose target shard loses its majority', function () {
  this.timeout(180_000);

  it('D32: fails automatically while the source keeps serving, and leaves no data on the target once the target recovers', () =>
    withCluster({ nodes: 5, shards: 2 }, async (fixture) => {
      const { client, cluster } = fixture;
      const set = (name: string, value: number): Promise<unknown> =>
        client.changeCluster({ kind: 'setSetting', name, value });
      await set('migrationGiveUpMs', 3000);
      await set('freezeMsMax', 1000);
      const { shards } = await client.topology();
      const [source, target] = shards.map(({ nodes }) => nodes);
      const killed = (target ?? []).filter((node) => source?.includes(node) !== true).slice(0, 2);
      expect(killed, 'the shards have two nodes of their own').to.have.length(2);
      const filled = await fill(client, { count: 400, size: 500 });
      const [first, last] = [0, 8191];
      const id = await migrate(client, {
        source: 1,
        target: 2,
        first,
        last,
        bytesPerSecond: 65_536,
      });
      await migrationTo(fixture, id, 'has begun', ({ moved }) => moved > 0);
      await Promise.all(killed.map((node) => cluster.kill(node)));
      // The slots that had not been handed over yet must stay available throughout.
      const served = [...filled.keys()].filter((key) => {
        const slot = slotOf(bytes(key));
        return slot > 7000 && slot <= last;
      });
      let slowest = 0;
      await migrationTo(
        fixture,
        id,
        'is failing',
        ({ state }) => state === 'failing',
        async () => {
          const sinceMs = performance.now();
          await Promise.all(
            served.map((key) =>
              client.put({ key: bytes(key), value: bytes(filled.get(key) ?? '') }),
            ),
          );
          slowest = Math.max(slowest, performance.now() - sinceMs);
        },
      );
      expect(slowest, 'ms for writes to the source').to.be.below(8000);
      for (const node of killed) cluster.startNode(node);
      const end = await ended(fixture, id);
      expect(end).to.include({ state: 'failed' });
      expect(end.reason).to.match(/^no progress for \d+ s: /);
      await expectWhole(fixture, filled);
      const again = await migrate(client, { source: 1, target: 2, first: 8000, last });
      expect(await ended(fixture, again)).to.include({ state: 'done', moved: 192 });
      await expectWhole(fixture, filled);
    }));
});

describe('a migration while the metadata group has no majority', function () {
  this.timeout(180_000);

  itAtFullSize(
    'R79: keeps all slots available, even when source and target nodes are killed, and completes when the majority returns',
    () =>
      withCluster({ nodes: 5, shards: 2, replicas: 1 }, async (fixture) => {
        const { client, cluster } = fixture;
        const { shards } = await client.topology();
        const withData = shards.flatMap(({ nodes }) => nodes);
        const others = cluster.nodes.map(({ node }) => node).filter((n) => !withData.includes(n));
        expect(others, 'nodes with a vote in the metadata group and nothing else').to.have.length(
          3,
        );
        const filled = await fill(client, { count: 400, size: 500, acceptsSlot: isAmongManySlots });
        const writing = new Writing(fixture);
        const written = (): Promise<void> => writing.load.waitForSteps(3, 60_000);
        await writing.stopAfter(async () => {
          const move = { source: 1, target: 2, ...manySlots, bytesPerSecond: 65_536 };
          const id = await migrate(client, move);
          await migrationTo(fixture, id, 'has begun', ({ moved }) => moved > 0);
          await Promise.all(others.map((node) => cluster.kill(node)));
          await written();
          for (const node of withData) {
            await cluster.kill(node);
            cluster.startNode(node);
            await written();
          }
          await Promise.all(
            [...filled].map(async ([key, value]) => {
              const { kv } = await client.get({ key: bytes(key) });
              expect(text(kv?.value), key).to.equal(value);
            }),
          );
          const refused = await client
            .changeCluster({ kind: 'setWeight', node: 1, weight: 50 }, { timeoutMs: 1000 })
            .catch((error: unknown) => error);
          expect(refused, 'of the metadata group').to.be.instanceOf(KvError);
          for (const node of others) cluster.startNode(node);
          expect(await ended(fixture, id)).to.include({
            state: 'done',
            moved: manySlots.last + 1,
            reason: '',
          });
        });
        await expectWhole(fixture, filled, writing.expected);
      }),
  );
});
