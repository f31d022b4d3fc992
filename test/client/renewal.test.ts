import { expect } from 'chai';
import type { RenewReply } from '../../proto/messages.js';
import { formatLeaseId, parseLeaseId } from '../../src/client/index.js';
import { rpc } from '../../src/wire/rpc.js';
import { bytes, errorOf, withNodes } from './support/fake-cluster.js';
import { refusal } from './support/fake-node.js';

const summarize = ({ results = [] }: RenewReply): unknown[] =>
  results.map(({ error, ttlMs }) => error?.code ?? ttlMs);

describe('D200: a renewal', () => {
  for (const code of ['KV_NOT_LEADER', 'KV_UNAVAILABLE', 'KV_UNKNOWN_OUTCOME', 'KV_DEADLINE'])
    it(`moves to another node after ${code} within a successful reply`, () =>
      withNodes({ nodes: 2 }, async ({ node, client }) => {
        node.onRenew = () => ({ error: refusal(code) });
        for (let n = 0; n < 2; n++)
          expect(summarize(await client.renew({ leases: ['a@1', 'b@1'] }))).to.deep.equal([
            1000, 1000,
          ]);
        expect(node.unary).to.have.length(1);
      }));

  it('repeats only the unsettled leases of a mixed reply, and keeps their order', () =>
    withNodes({ nodes: 2 }, async ({ node, nodes, client }) => {
      const codes: Record<string, string> = {
        a: 'KV_UNAVAILABLE',
        c: 'KV_LEASE_GONE',
        d: 'KV_WRONG_SHARD',
      };
      node.onRenew = (key) => (codes[key] ? { error: refusal(codes[key]) } : { ttlMs: 7 });
      const reply = await client.renew({ leases: ['a@1', 'b@1', 'c@1', 'd@1'] });
      expect(summarize(reply)).to.deep.equal([1000, 7, 'KV_LEASE_GONE', 1000]);
      expect(nodes[1]?.unary[0]?.request).to.have.property('leases').with.length(2);
    }));

  it('keeps the results that it has when the other leases run out of time', () =>
    withNodes({}, async ({ node, client }) => {
      const error = refusal('KV_UNAVAILABLE', { retryAfterMs: 60_000 });
      node.onRenew = (key) => (key === 'a' ? { error } : { ttlMs: 7 });
      expect(summarize(await client.renew({ leases: ['a@1', 'b@1'] }))).to.deep.equal([
        'KV_UNAVAILABLE',
        7,
      ]);
      expect(await errorOf(client.renew({ leases: ['a@1'] }))).to.include({
        code: 'KV_UNAVAILABLE',
      });
    }));

  it('asks the node to forward it, because the leader may be out of reach', () =>
    withNodes({}, async ({ node, client }) => {
      await client.renew({ leases: ['a@1'] });
      expect(node.unary[0]?.request).to.not.have.nested.property('header.redirect', true);
    }));
});

describe('a lease id', () => {
  it('survives its text form and JSON, whatever its key', () => {
    for (const key of [
      bytes('a@1'),
      bytes('abcd'),
      bytes('ü@1:base64'),
      bytes('a\nb'),
      Buffer.of(255, 0),
    ]) {
      const id = { key, revision: 2 ** 40 };
      const { lease: message } = rpc.grant.reply.decode(
        rpc.grant.reply.encode({ applied: true, lease: id }),
      );
      const printed = { id: formatLeaseId(id), key: 'abcd', revision: id.revision };
      for (const form of [id, { ...id, key: new Uint8Array(key) }, message, printed, printed.id])
        expect(parseLeaseId(JSON.parse(JSON.stringify(form)))).to.deep.equal(id);
    }
  });

  it('is rejected in any other form', () => {
    const objects = [undefined, 'a/lease', [256], 7].map((key) => ({ key, revision: 1 }));
    for (const form of [undefined, null, 7, 'a', '@1', 'a@0', `a@${2 ** 53}`, {}, ...objects])
      expect(() => parseLeaseId(form)).to.throw('KEY@REVISION');
  });
});
