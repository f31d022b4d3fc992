import { expect } from 'chai';
import { OutcomeCode, type IncrementRequest } from '../../proto/messages.js';
import { bytes, withNodes } from './support/fake-cluster.js';
import { refusal } from './support/fake-node.js';

describe('an unbatched write', () => {
  it('R50: keeps its sequence number across retries, so that it is applied once', () =>
    withNodes({ batching: false, timeoutMs: 20_000 }, async ({ client, node, store }) => {
      let lost = 2;
      node.onUnary = ({ method, request }) => {
        if (method !== 'Increment' || lost-- <= 0) return undefined;
        // The write is applied, but the client gets no reply.
        store.run({ increment: request as IncrementRequest });
        return refusal('KV_UNKNOWN_OUTCOME', { outcome: OutcomeCode.UNKNOWN });
      };
      expect((await client.increment({ key: bytes('n'), delta: 1 })).value).to.equal(1);
      expect(store.values.get('n')).to.equal('1');
    }));
});

describe('an admin request to change the cluster, whose reply was lost', () => {
  const asked = async (command: object): Promise<number> => {
    let count = 0;
    await withNodes({ timeoutMs: 20_000 }, async ({ client, clock, node }) => {
      node.onUnary = ({ method }) =>
        method === 'ChangeCluster' && ++count === 1 ? 'silence' : undefined;
      await clock.advanceDuring(client.changeCluster(command)).catch((error: unknown) => {
        expect(error).to.include({ outcome: 'unknown' });
      });
    });
    return count;
  };

  it('is retried by the client, unless it creates a shard, which is not idempotent', async () => {
    expect(await asked({ kind: 'setWeight', node: 1, weight: 5 })).to.equal(2);
    expect(await asked({ kind: 'createShard', replication: 3 })).to.equal(1);
  });
});

describe('a Redis command whose reply was lost', () => {
  it('is not sent again by the client, because the server does not deduplicate Redis commands', () =>
    withNodes({ timeoutMs: 20_000 }, async ({ client, node }) => {
      let count = 0;
      node.onUnary = ({ method }) =>
        method === 'Command' && ++count === 1
          ? refusal('KV_UNKNOWN_OUTCOME', { outcome: OutcomeCode.UNKNOWN })
          : undefined;
      const error = await client
        .command(bytes('list'), ['LPUSH', 'list', 'job'])
        .catch((failure: unknown) => failure);
      expect(error).to.include({ outcome: 'unknown' });
      expect(count).to.equal(1);
    }));
});
