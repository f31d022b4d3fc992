import { expect } from 'chai';
import { Connections } from '../../../src/client/connections.js';
import { rpc } from '../../../src/wire/rpc.js';
import { callUnary } from '../../../src/client/unary-call.js';
import { withLoad, type StepPosition } from '../support/background-load.js';
import { bytes, text, withCluster } from '../support/fixture.js';
import { ended, expectWhole, fill, migrate, prefixOf } from '../support/migrating.js';

describe('a client without a slot map', function () {
  this.timeout(180_000);

  it('can send requests to any node without a failure while slots migrate', () =>
    withCluster({ shards: 2 }, async (fixture) => {
      const { client, cluster } = fixture;
      const filled = await fill(client, { count: 200, size: 300 });
      const connections = new Connections();
      const expected = new Map<string, string>();
      // Each worker stays in one of the slots that move, so that a low rate meets their handover.
      const prefixes = Array.from({ length: 9 }, (_, worker) => prefixOf(worker * 250));
      const step = async ({ worker, turn }: StepPosition): Promise<void> => {
        const endpoint = cluster.endpoints[worker % cluster.endpoints.length] ?? '';
        const [counter, value] = [
          `${prefixes[worker]}n-${turn % 30}`,
          `${prefixes[worker]}v-${turn % 30}`,
        ];
        const options = { endpoint, deadline: Date.now() + 20_000 };
        await callUnary(connections, rpc.increment, { key: bytes(counter), delta: 1 }, options);
        expected.set(counter, String(Number(expected.get(counter) ?? '0') + 1));
        const written = { key: bytes(value), value: bytes(String(turn)) };
        await callUnary(connections, rpc.put, written, options);
        expected.set(value, String(turn));
        const { kv } = await callUnary(connections, rpc.get, { key: bytes(value) }, options);
        expect(text(kv?.value), value).to.equal(String(turn));
      };
      await withLoad({ perSecond: 90, workers: prefixes.length }, step, async (load) => {
        await load.waitForSteps();
        for (const [source, target] of [
          [1, 2],
          [2, 1],
        ] as const) {
          const id = await migrate(client, { source, target, first: 0, last: 2047 });
          expect(await ended(fixture, id)).to.include({ state: 'done' });
          await load.waitForSteps();
        }
      }).finally(() => connections.close());
      await expectWhole(fixture, filled, expected);
    }));
});
