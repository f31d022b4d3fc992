import { expect } from 'chai';
import { fillDefaults } from '../../src/wire/own-fields.js';
import { rpc } from '../../src/wire/rpc.js';

describe('filling a decoded protobuf reply with its default values', () => {
  const key = Buffer.from('k');
  const kv = { key, value: Buffer.alloc(0), revision: 0, expiresAtMs: 0, type: '' };
  const results = [{ get: { found: true, kv } }, { increment: { value: 0, revision: 1 } }];
  const bytes = Buffer.from(rpc.batch.reply.encode({ results }));

  it('makes empty and zero fields survive an object spread, at every depth', () => {
    const [read, counted] = fillDefaults(rpc.batch.reply.decode(bytes)).results ?? [];
    expect({ ...read?.get?.kv }).to.deep.equal(kv);
    expect({ ...counted?.increment }).to.deep.equal({ value: 0, revision: 1 });
  });

  it('works in place on the empty reply of every RPC', () => {
    for (const [name, { reply }] of Object.entries(rpc)) {
      const empty: object = reply.decode(Buffer.alloc(0));
      expect(fillDefaults(empty), name).to.equal(empty);
    }
  });

  it('changes neither which oneof members are set nor the bytes that the reply encodes to', () => {
    const reply = fillDefaults(rpc.batch.reply.decode(bytes));
    expect(reply.results?.map(({ result }) => result)).to.deep.equal(['get', 'increment']);
    expect(Buffer.from(rpc.batch.reply.encode(reply))).to.deep.equal(bytes);
  });
});
