import { expect } from 'chai';
import type { QuorateClient } from '../../src/client/index.js';
import { bytes, errorOf, withNodes } from './support/fake-cluster.js';

const key = bytes('k');
const value = bytes('v');

type Call = (client: QuorateClient, number: number) => Promise<unknown>;

/** Client calls that take an invalid number, by field name. */
const calls: readonly (readonly [string, Call])[] = [
  ['ttlMs', (client, ttlMs) => client.put({ key, value, ttlMs })],
  ['ttlMs', (client, ttlMs) => client.increment({ key, delta: 1, ttlMs })],
  ['ifRevision', (client, ifRevision) => client.put({ key, value, ifRevision })],
  ['ifRevision', (client, ifRevision) => client.delete({ key, ifRevision })],
  ['maxStalenessMs', (client, maxStalenessMs) => client.get({ key, maxStalenessMs })],
  ['ttlMs', (client, ttlMs) => client.txn({ then: [{ put: { key, value, ttlMs } }] })],
  ['revision', (client, revision) => client.txn({ compare: [{ key, revision }] })],
  ['limit', (client, limit) => client.scan({ limit }).next()],
  ['pageBytes', (client, pageBytes) => client.scan({ pageBytes }).next()],
];

describe('a client call with a number that is invalid for its request field', () => {
  for (const batching of [true, false])
    it(`rejects the number with an error that shows it, and sends nothing: ${batching ? 'batches' : 'single calls'}`, () =>
      withNodes({ batching }, async ({ client, node }) => {
        for (const number of [NaN, 0.5, Infinity, -1, 2 ** 53])
          for (const [field, call] of calls) {
            const { code, message } = await errorOf(call(client, number));
            expect([code, message.split(' ')[0]]).to.deep.equal(['KV_INVALID', field]);
            expect(message).to.match(new RegExp(`got ${number}$`));
          }
        for (const delta of [NaN, 0.5, -Infinity])
          expect((await errorOf(client.increment({ key, delta }))).message).to.contain(`${delta}`);
        const [result] = await client.batch([{ put: { key, value, ttlMs: 0.5 } }]);
        expect(result?.error?.message).to.match(/^ttlMs .* got 0.5$/);
        expect(node.store.applied).to.deep.equal([]);
      }));

  it('also rejects an invalid number given as the timeout option', () =>
    withNodes({}, async ({ client, node }) => {
      const options = { timeoutMs: NaN };
      for (const call of [
        client.get({ key }, options),
        client.put({ key, value }, options),
        client.topology(options),
        client.status(node.endpoint, options),
      ]) {
        const { code, message } = await errorOf(call);
        expect([code, message]).to.deep.equal([
          'KV_INVALID',
          'timeoutMs must be a number of milliseconds, got NaN',
        ]);
      }
    }));
});
