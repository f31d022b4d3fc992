import { expect } from 'chai';
import { LogTimeFetcher } from '../../src/client/log-time.js';
import { SessionTracker } from '../../src/client/session-tracker.js';
import { KvError, type ErrorCode } from '../../src/runtime/errors.js';
import { ClientClock } from './support/client-clock.js';
import { bytes, errorOf, until, withNodes } from './support/fake-cluster.js';
import { refusal, text } from './support/fake-node.js';

const refused = (code: ErrorCode): KvError =>
  new KvError(`refused: ${code}`, { code, outcome: 'notApplied' });

const clock = new ClientClock();
const within = (ms: number, signal?: AbortSignal) => ({ deadline: clock.wallMs() + ms, signal });

describe("a client that needs the log time (a shard's replicated clock) before it can send a write", () => {
  it("fetches the log time from the write's shard, once for all waiting writes", async () => {
    const book = new SessionTracker(undefined, clock);
    const asked: string[] = [];
    const time = new LogTimeFetcher(clock, book, async (key) => {
      asked.push(text(key));
      await new Promise(setImmediate);
      book.recordLogTime(1000);
    });
    await Promise.all(['a', 'b', 'c'].map((key) => time.waitUntilKnown(bytes(key), within(5000))));
    await time.waitUntilKnown(bytes('d'), within(5000));
    expect(asked).to.deep.equal(['a']);
  });

  it('fetches the log time from another shard if one shard has no leader', async () => {
    const book = new SessionTracker(undefined, clock);
    const asked: string[] = [];
    const time = new LogTimeFetcher(clock, book, async (key) => {
      asked.push(text(key));
      await new Promise(setImmediate);
      if (text(key) === 'led') book.recordLogTime(1000);
      else throw refused('KV_UNAVAILABLE');
    });
    await Promise.all(['lost', 'led'].map((key) => time.waitUntilKnown(bytes(key), within(5000))));
    expect(asked).to.deep.equal(['lost', 'led']);
  });

  it("fails only one of the waiting writes if the node rejects that write's key during the fetch", async () => {
    const book = new SessionTracker(undefined, clock);
    const time = new LogTimeFetcher(clock, book, (key) => {
      if (key.byteLength === 0) return Promise.reject(refused('KV_INVALID'));
      book.recordLogTime(1000);
      return Promise.resolve();
    });
    const [wrong, right] = [bytes(''), bytes('k')].map((key) =>
      time.waitUntilKnown(key, within(5000)),
    );
    expect((await errorOf(wrong ?? Promise.resolve())).code).to.equal('KV_INVALID');
    await right;
  });

  it('retries the log time fetch until the deadline or an abort, however quickly nodes reject it', async () => {
    const time = new LogTimeFetcher(clock, new SessionTracker(undefined, clock), () =>
      Promise.reject(refused('KV_UNAVAILABLE')),
    );
    const stop = new AbortController();
    const aborted = errorOf(time.waitUntilKnown(bytes('a'), within(60_000, stop.signal)));
    const late = errorOf(time.waitUntilKnown(bytes('b'), within(120)));
    expect((await late).message).to.equal('refused: KV_UNAVAILABLE');
    stop.abort();
    expect((await aborted).code).to.equal('KV_CANCELLED');
    expect((await errorOf(time.waitUntilKnown(bytes('c'), within(0)))).code).to.equal(
      'KV_UNAVAILABLE',
    );
  });

  it('fails the write unsent if the leader reports no log time, and succeeds once it does', () =>
    withNodes({}, async ({ client, node, store }) => {
      node.logTimeMs = () => 0;
      await client.get({ key: bytes('k') });
      const error = await errorOf(client.put({ key: bytes('k'), value: bytes('v') }));
      expect([error.code, error.message]).to.deep.equal([
        'KV_INTERNAL',
        'the leader did not report its log time',
      ]);
      expect(store.applied).to.deep.equal([]);
      node.logTimeMs = () => Date.now();
      await client.put({ key: bytes('k'), value: bytes('v') });
      expect(store.applied).to.deep.equal(['put k']);
    }));

  it('R50: does not delay writes to other shards while waiting for the log time', () =>
    withNodes({ timeoutMs: 20_000 }, async ({ client, node, store }) => {
      node.onUnary = ({ method, request }) =>
        method === 'Get' && text((request as { key: Uint8Array }).key) === 'lost'
          ? refusal('KV_UNAVAILABLE', { retryAfterMs: 100 })
          : undefined;
      const lost = client.put({ key: bytes('lost'), value: bytes('v') });
      await until('the question', () => node.unary.length > 0);
      await client.put({ key: bytes('led'), value: bytes('v') });
      await lost;
      expect(store.applied).to.have.members(['put lost', 'put led']);
    }));

  it("fetches the log time without reading the key's value, which may be large", () =>
    withNodes({}, async ({ client, node }) => {
      await client.put({ key: bytes('k'), value: bytes('v') });
      const [question] = node.unary.filter(({ method }) => method === 'Get');
      expect(question?.request).to.include({ withoutValue: true });
    }));
});
