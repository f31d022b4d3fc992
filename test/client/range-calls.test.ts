/** Tests how the library and the CLI handle the replies to a deletion, and to a transaction with reads. */
import { status } from '@grpc/grpc-js';
import { expect } from 'chai';
import { OutcomeCode } from '../../proto/messages.js';
import { countRange, deleteRange, readRangePage } from '../../src/client/range-calls.js';
import type { RequestContext } from '../../src/client/log-time.js';
import type { RetryingRpcCaller } from '../../src/client/retried-calls.js';
import { textCodec } from '../../src/client/store/codecs.js';
import { KvStore } from '../../src/client/store/kv-store.js';
import type { KvTransaction } from '../../src/client/store/transaction.js';
import { invalid, KvError } from '../../src/runtime/errors.js';
import { bytes, errorOf, withNodes } from './support/fake-cluster.js';
import { refusal } from './support/fake-node.js';

const createContext = (): RequestContext => ({ deadline: 1, signal: undefined });

/** Returns a caller that answers each request with the reply for its `start`. */
function answerByStart(replies: Readonly<Record<string, object>>): RetryingRpcCaller {
  const call = (_: unknown, { start }: { start: Uint8Array }): Promise<unknown> => {
    const reply = replies[Buffer.from(start).toString()];
    return reply instanceof KvError ? Promise.reject(reply) : Promise.resolve(reply);
  };
  return { call } as unknown as RetryingRpcCaller;
}

describe('a count or deletion of a range in the client', () => {
  const part = { count: 2, deleted: 2, skipped: 1, more: true, nextStart: bytes('a5') };

  it('adds up its parts', async () => {
    const calls = answerByStart({ '': part, a5: { ...part, more: false } });
    const progress: number[] = [];
    const request = { prefix: 'a', onProgress: (count: number) => progress.push(count) };
    expect(await deleteRange(calls, request, createContext)).to.eql({ deleted: 4, skipped: 2 });
    expect(progress).to.eql([2, 4]);
    expect(await countRange(calls, { prefix: 'a' }, createContext)).to.equal(4);
  });

  it('D556: has an unknown outcome if a later part is refused', async () => {
    const calls = answerByStart({ '': part, a5: invalid('refused') });
    const error = await errorOf(deleteRange(calls, { prefix: 'a' }, createContext));
    expect(error.outcome).to.equal('unknown');
    expect(error.message).to.contain('deleted 2 keys');
  });

  it('D556: is sent again after a refusal, but not after a lost reply', () =>
    withNodes({}, async ({ client, node }) => {
      const lost = refusal('KV_UNKNOWN_OUTCOME', { outcome: OutcomeCode.UNKNOWN });
      const answers = [refusal('KV_UNAVAILABLE'), lost, refusal('KV_INVALID')];
      node.onUnary = ({ method }) => (method === 'DeleteRange' ? answers.shift() : undefined);
      const error = await errorOf(client.deleteRange({ prefix: 'a' }));
      expect(error).to.include({ code: 'KV_UNKNOWN_OUTCOME', outcome: 'unknown' });
    }));
});

describe('a range with continuations in the client', () => {
  const kv = { key: bytes('a9'), value: bytes(''), revision: 1, expiresAtMs: 0 };

  it('D815: follows them until a page has a key', async () => {
    const page = { kvs: [kv], more: false };
    const empty = { kvs: [], more: true, passedKey: bytes('a5') };
    const calls = answerByStart({ '': empty, 'a5\0': page });
    expect(await readRangePage(calls, { prefix: 'a' }, createContext)).to.equal(page);
  });

  it('D815: resumes a broken stream after the passed key, and yields no empty page', () =>
    withNodes({}, async ({ client, node }) => {
      const starts: string[] = [];
      node.onRange = (stream) => {
        const { start = bytes(''), acceptsContinuation } = stream.request;
        if (starts.push(Buffer.from(start).toString()) > 1) {
          stream.write({ kvs: [kv] });
          stream.end();
          return;
        }
        if (acceptsContinuation === true) stream.write({ passedKey: bytes('a5') });
        stream.emit('error', { code: status.UNAVAILABLE });
      };
      const lengths: unknown[] = [];
      for await (const { kvs } of client.range({ prefix: 'a' })) lengths.push(kvs?.length);
      expect([starts, lengths]).to.eql([['a', 'a5\0'], [1]]);
    }));
});

describe('a transaction whose results were too large to store for its retry', () => {
  it('D558: does not report the keys that it has read as missing', () =>
    withNodes({}, async ({ client, node }) => {
      const forgotten = refusal('KV_SESSION_FORGOTTEN', { succeeded: true, revision: 7 });
      node.onUnary = ({ method }) => (method === 'Txn' ? forgotten : undefined);
      const kv = new KvStore({ client, prefix: '', codec: textCodec, sessionToken: undefined });
      const { fields } = await errorOf(kv.txn().get('a').delete('a').commit());
      expect(fields).to.include({
        code: 'KV_SESSION_FORGOTTEN',
        outcome: 'unknown',
        succeeded: true,
      });
    }));
});

describe('the type of a transaction without reads', () => {
  it('accepts a fake that was written for release 0.4.0', async () => {
    // The build fails here if the result gains a required field.
    const fake: Pick<KvTransaction<string>, 'commit'> = {
      commit: () => Promise.resolve({ succeeded: true, revision: 1, revisions: new Map() }),
    };
    expect((await fake.commit()).succeeded).to.equal(true);
  });
});
