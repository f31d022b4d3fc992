import { expect } from 'chai';
import type { RpcMethod } from '../../proto/definitions.js';
import { KeyBrowser } from '../../src/dashboard/key-browser.js';
import { KvError } from '../../src/runtime/errors.js';
import { rpc } from '../../src/wire/rpc.js';
import { FakeNode } from './fake-node.js';

const key = Buffer.from('list');

/** Has one list of 50 elements, of which only the first two fit in a reply. */
class NodeWithHugeList extends FakeNode {
  commandCalls = 0;

  override read<Q extends object, R extends object>({ path }: RpcMethod<Q, R>): Promise<R> {
    if (path === rpc.scanPage.path)
      return Promise.resolve({ kvs: [{ key, type: 'list', expiresAtMs: 0 }] } as R);
    if (++this.commandCalls > 1)
      return Promise.reject(
        new KvError('the reply is too large', { code: 'KV_TOO_LARGE', outcome: 'notApplied' }),
      );
    const replies = [':50\r\n', '*2\r\n$1\r\na\r\n$1\r\nb\r\n'].map((text) => Buffer.from(text));
    return Promise.resolve({ replies } as R);
  }
}

describe("the dashboard's key browser", () => {
  it('shows the first elements of a collection whose later ones exceed the limit on replies', async () => {
    const node = new NodeWithHugeList({});
    const { content } = await new KeyBrowser(node, node.clock, undefined).show(key);
    expect(node.commandCalls).to.equal(2);
    expect(content).to.include({ kind: 'elements', length: 50 });
    expect(content).to.have.property('elements').with.length(2);
  });
});
