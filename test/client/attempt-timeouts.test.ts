import { expect } from 'chai';
import { Attempts } from '../../src/client/attempts.js';
import { noReplyError } from '../../src/client/unary-call.js';
import { ManualClock } from '../support/manual-clock.js';
import { bytes, errorOf, withNodes } from './support/fake-cluster.js';
import { refusal } from './support/fake-node.js';

describe('the timeout of an attempt', () => {
  const value = bytes('v');

  it('doubles for an RPC once two attempts have timed out, up to the deadline', () =>
    withNodes({ batching: false, timeoutMs: 12_000 }, async ({ client, node }) => {
      await client.put({ key: bytes('a'), value });
      node.unaryTimeoutsMs.length = 0;
      node.onUnary = () => (node.unaryTimeoutsMs.length < 5 ? refusal('KV_DEADLINE') : undefined);
      await client.put({ key: bytes('a'), value });
      const seconds = node.unaryTimeoutsMs.map((ms) => Math.round(ms / 1000));
      expect(seconds.slice(0, 4)).to.deep.equal([2, 2, 4, 8]);
      expect(seconds[4]).to.be.within(9, 12);
    }));

  it('doubles for a batched write, but not for the new writes beside it', () =>
    withNodes({ timeoutMs: 30_000 }, async ({ client, node }) => {
      await client.put({ key: bytes('a'), value });
      const timeoutsMs = { slow: [] as unknown[], other: new Set<unknown>() };
      node.onBatch = (call) => {
        const { operations = [], timeoutMs } = call.request;
        const results = operations.map((operation) => {
          const isSlow = Boolean(operation.increment);
          if (isSlow) timeoutsMs.slow.push(timeoutMs);
          else timeoutsMs.other.add(timeoutMs);
          const timesOut = isSlow && timeoutsMs.slow.length < 4;
          return timesOut ? { error: refusal('KV_DEADLINE') } : node.store.run(operation);
        });
        call.reply(results);
      };
      const others: Promise<unknown>[] = [];
      // A new write in every tick is always routed together with the retry.
      const writeInEveryTick = (): void => {
        others.push(client.put({ key: bytes(`other ${others.length}`), value }));
        if (timeoutsMs.slow.length < 4) setImmediate(writeInEveryTick);
      };
      writeInEveryTick();
      await client.increment({ key: bytes('n'), delta: 1 });
      await Promise.all(others);
      expect(timeoutsMs.slow).to.deep.equal([2000, 2000, 4000, 8000]);
      expect([...timeoutsMs.other]).to.deep.equal([2000]);
    }));

  it('is half of the total time of a Redis command, which is not retried after a timeout', () =>
    withNodes({ timeoutMs: 12_000 }, async ({ client, node }) => {
      await client.put({ key: bytes('a'), value });
      node.onUnary = () => refusal('KV_INVALID');
      await errorOf(client.command(bytes('a'), ['INCR', 'a']));
      expect(node.unaryTimeoutsMs.at(-1)).to.be.within(4000, 6100);
      await errorOf(client.command(bytes('a'), ['INCR', 'a'], { timeoutMs: 3000 }));
      expect(node.unaryTimeoutsMs.at(-1)).to.be.within(1600, 2100);
    }));

  it('grows with the operations of a transaction, whose result may be too large for a retry', () =>
    withNodes({ timeoutMs: 30_000 }, async ({ client, node }) => {
      await client.put({ key: bytes('a'), value });
      node.onUnary = () => refusal('KV_INVALID');
      const measureSeconds = async (length: number): Promise<number> => {
        const then = Array.from({ length }, () => ({ get: { key: bytes('a') } }));
        await errorOf(client.txn({ then }));
        return Math.ceil((node.unaryTimeoutsMs.at(-1) ?? 0) / 1000);
      };
      expect(await measureSeconds(100)).to.equal(2);
      expect(await measureSeconds(4000)).to.be.within(7, 8);
    }));

  it('stays short after unreachable nodes, so that the client soon tries the next one', () => {
    const attempts = new Attempts(true, new ManualClock());
    for (const endpoint of ['a:1', 'b:1', 'c:1'])
      attempts.recordFailure(endpoint, noReplyError(endpoint, { unreachable: true }), Infinity);
    expect(attempts.timeoutMs).to.equal(2000);
  });
});
