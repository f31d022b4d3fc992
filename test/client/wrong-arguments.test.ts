import { expect } from 'chai';
import { QuorateClient } from '../../src/client/index.js';
import { fillDefaults } from '../../src/wire/own-fields.js';
import { rpc } from '../../src/wire/rpc.js';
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

  it('D938: rejects a field that the request does not have, and writes nothing', () =>
    withNodes({}, async ({ client, node }) => {
      const [key, value] = [bytes('k'), bytes('v')];
      const put = { key, value };
      for (const [field, call] of Object.entries({
        if_revision: () => client.put(untyped({ ...put, if_revision: 7 })),
        revision: () => client.delete(untyped({ key, revision: 7 })),
        expiresAtMs: () => client.put(untyped({ ...put, expiresAtMs: 7 })),
        by: () => client.increment(untyped({ key, by: 7 })),
        without_value: () => client.get(untyped({ key, without_value: true })),
        ttl: () => client.lease(untyped({ ttl: 7 })),
        ttl_ms: () => client.grant(untyped({ key, ttl_ms: 7 })),
        if: () => client.txn(untyped({ if: [{ key, exists: true }], then: [{ put }] })),
        version: () => client.txn({ compare: [untyped({ key, version: 7 })], then: [{ put }] }),
        if_absent: () => client.txn({ else: [{ put: untyped({ ...put, if_absent: true }) }] }),
        ifAbsent: () => client.txn({ then: [untyped({ put, ifAbsent: true })] }),
        prefx: () => client.scan(untyped({ prefx: 'a' })).next(),
        key: () => client.scan(untyped({ key, revision: 7, expiresAtMs: 0 })).next(),
        from: () => client.range(untyped({ from: 'a' })).next(),
        keys_only: () => client.rangePage(untyped({ keys_only: true })),
        limit: () => client.countRange(untyped({ prefix: 'a', limit: 7 })),
      })) {
        const { code, message } = await errorOf(call());
        expect(code, message).to.equal('KV_INVALID');
        expect(message).to.include(`has no field '${field}'`);
      }
      expect(() => client.watch(untyped({ key, keys_only: true }))).to.throw(/keys_only/);
      const [result] = await client.batch([{ put: untyped({ ...put, ttl_ms: 7 }) }]);
      expect(result?.error?.message).to.include("put has no field 'ttl_ms'");
      expect(node.batches).to.eql([]);
    }));

  it('accepts decoded messages, and a whole key that was read', () =>
    withNodes({}, async ({ client }) => {
      const stored = { key: bytes('k'), value: bytes('v'), revision: 3 };
      const { kv } = fillDefaults(
        rpc.get.reply.decode(rpc.get.reply.encode({ found: true, kv: untyped({ ...stored }) })),
      );
      const decoded = rpc.put.request.decode(rpc.put.request.encode({ ...stored, ifRevision: 3 }));
      for (const request of [kv, { ...kv }, decoded])
        expect((await client.put(untyped(request))).applied).to.equal(true);
    }));

  it('rejects malformed constructor arguments as well', () => {
    for (const wrong of ['127.0.0.1:7400', { endpoints: '127.0.0.1:7400' }])
      expect(() => new QuorateClient(untyped(wrong))).to.throw(RangeError, '{ endpoints: [');
  });
});
