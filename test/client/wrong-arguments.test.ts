import { expect } from 'chai';
import { QuorateClient } from '../../src/client/index.js';
import { bytes, errorOf, withNodes } from './support/fake-cluster.js';

/** Plain JavaScript can pass anything. */
const untyped = (value: unknown): never => value as never;

describe('a client call with malformed arguments', () => {
  it('rejects the call with an example of the correct form, and sends nothing', () =>
    withNodes({}, async ({ client, node }) => {
      for (const wrong of ['name', '', bytes('name'), ['name'], 7, null].map(untyped))
        for (const [example, call] of Object.entries({
          'get({ key': () => client.get(wrong),
          'put({ key': () => client.put(wrong, untyped('value')),
          'delete({ key': () => client.delete(wrong),
          'increment({ key': () => client.increment(wrong),
          'txn({ compare': () => client.txn(wrong),
          'scan({ prefix': () => client.scan(wrong).next(),
          'batch([{ get': () => client.batch(wrong),
          'command(Buffer': () => client.command(wrong, untyped('GET name')),
        })) {
          const { code, message } = await errorOf(call());
          expect(code, message).to.equal('KV_INVALID');
          expect(message).to.include(example);
        }
      const [result] = await client.batch([{ get: untyped('name') }]);
      expect(result?.error?.message).to.include('get({ key');
      const { message } = await errorOf(client.scan({ prefix: untyped(7) }).next());
      expect(message).to.match(/^prefix must be a Uint8Array/);
      expect([
        ...node.batches,
        ...node.unary.filter(({ method }) => method !== 'GetTopology'),
      ]).to.eql([]);
    }));

  it('rejects malformed constructor arguments as well', () => {
    for (const wrong of ['127.0.0.1:7400', { endpoints: '127.0.0.1:7400' }])
      expect(() => new QuorateClient(untyped(wrong))).to.throw(RangeError, '{ endpoints: [');
  });
});
