import { setImmediate as nextTick } from 'node:timers/promises';
import { expect } from 'chai';
import type { BatchRequest, OperationMessage, PutReply } from '../../proto/messages.js';
import { firstAttemptMs } from '../../src/client/attempts.js';
import { itWithAllCases } from '../support/cases.js';
import type { BatchCall } from './support/fake-node.js';
import { refusal, text } from './support/fake-node.js';
import { bytes, errorOf, until, withNodes } from './support/fake-cluster.js';

const put = (key: string): OperationMessage => ({ put: { key: bytes(key), value: bytes('v') } });

/** Formats the operations of a batch, for example "put a" and "get b". */
function shown({ operations = [] }: BatchRequest): string[] {
  return operations.map(({ get, put: p, delete: d, increment }) => {
    const kind = get ? 'get' : p ? 'put' : d ? 'delete' : 'increment';
    return `${kind} ${text((get ?? p ?? d ?? increment)?.key)}`;
  });
}

/** Starts puts in one event-loop tick, using their indexes as keys. */
function puts(
  client: { put(request: { key: Uint8Array; value: Uint8Array }): Promise<PutReply> },
  count: number,
): Promise<PutReply[]> {
  return Promise.all(
    Array.from({ length: count }, (_, n) => client.put({ key: bytes(`k${n}`), value: bytes('v') })),
  );
}

describe('client batching of operations started in one event-loop tick', () => {
  it('sends the operations in order as one batch on one stream', () =>
    withNodes({}, async ({ client, node }) => {
      await client.put({ key: bytes('first'), value: bytes('1') });
      node.batches.length = 0;
      node.unary.length = 0;
      const get = client.get({ key: bytes('first') });
      const increment = client.increment({ key: bytes('n'), delta: 2 });
      const written = client.put({ key: bytes('a'), value: bytes('x') });
      const deleted = client.delete({ key: bytes('first') });
      expect(text((await get).kv?.value)).to.equal('1');
      expect((await increment).value).to.equal(2);
      expect((await written).applied).to.equal(true);
      expect((await deleted).existed).to.equal(true);
      expect(node.batches.map(shown)).to.deep.equal([
        ['get first', 'increment n', 'put a', 'delete first'],
      ]);
      expect(node.streams).to.equal(1);
      expect(node.unary).to.deep.equal([]);
    }));

  it('also batches operations that are started by replies in the same tick', () =>
    withNodes({}, async ({ client, node }) => {
      await puts(client, 2);
      node.batches.length = 0;
      await Promise.all(
        ['a', 'b'].map(async (key) => {
          await client.get({ key: bytes(key) });
          await client.get({ key: bytes(`${key}2`) });
        }),
      );
      expect(node.batches.map(shown)).to.deep.equal([
        ['get a', 'get b'],
        ['get a2', 'get b2'],
      ]);
    }));

  it('sends separate RPCs when batching is disabled', () =>
    withNodes({ batching: false }, async ({ client, node }) => {
      await puts(client, 3);
      await client.get({ key: bytes('k1') });
      expect(node.streams).to.equal(0);
      expect(node.unary.filter(({ method }) => method === 'Put')).to.have.length(3);
      expect(await client.batch([put('x'), put('y')])).to.have.length(2);
      expect(node.unary.filter(({ method }) => method === 'Batch')).to.have.length(1);
      expect(node.streams).to.equal(0);
    }));

  it('matches results to their batch even if replies arrive out of order', () =>
    withNodes({}, async ({ client, node }) => {
      await puts(client, 1);
      const held: BatchCall[] = [];
      node.onBatch = (call) => held.push(call);
      const first = client.increment({ key: bytes('n'), delta: 1 });
      await until('the first batch', () => held.length === 1);
      const second = client.increment({ key: bytes('n'), delta: 10 });
      await until('the second batch', () => held.length === 2);
      held[1]?.answer();
      expect((await second).value).to.equal(10);
      held[0]?.answer();
      expect((await first).value).to.equal(11);
    }));

  it('holds new writes behind many in flight until those are answered, but never a read', () =>
    withNodes({ lingerMs: 1000 }, async ({ client, node }) => {
      await puts(client, 1);
      const held: BatchCall[] = [];
      node.onBatch = (call) => held.push(call);
      const writeLater = async (key: string): Promise<{ reply: Promise<PutReply> }> => {
        const reply = client.put({ key: bytes(key), value: bytes('v') });
        for (let tick = 0; tick < 3; tick++) await nextTick();
        return { reply };
      };
      const many = puts(client, 17);
      await until('the first batch', () => held.length === 1);
      const lingering = [await writeLater('a'), await writeLater('b')];
      const got = client.get({ key: bytes('a') });
      await until('the read', () => held.length === 2);
      lingering.push(await writeLater('c'), await writeLater('d'));
      for (const call of held) call.answer();
      await until('the last writes', () => held.length === 3);
      held[2]?.answer();
      await Promise.all([many, got, ...lingering.map(({ reply }) => reply)]);
      expect(held.slice(1).map(({ request }) => shown(request))).to.deep.equal([
        ['put a', 'put b', 'get a'],
        ['put c', 'put d'],
      ]);
    }));

  it('fails only the rejected operation of a batch', () =>
    withNodes({}, async ({ client, node }) => {
      await puts(client, 1);
      node.onBatch = ({ request, reply }) => {
        reply(
          (request.operations ?? []).map((_, n) =>
            n === 1
              ? { error: refusal('KV_NOT_INTEGER') }
              : { put: { applied: true, revision: n } },
          ),
        );
      };
      const [a, b, c] = ['a', 'b', 'c'].map((key) =>
        client.put({ key: bytes(key), value: bytes('v') }),
      );
      expect((await a)?.revision).to.equal(0);
      expect((await c)?.revision).to.equal(2);
      const error = await errorOf(b ?? Promise.resolve());
      expect([error.code, error.outcome]).to.deep.equal(['KV_NOT_INTEGER', 'notApplied']);
      expect(error.fields.attempts).to.have.length(1);
    }));

  itWithAllCases(
    'splits 10,000 operations into batches of up to 1,000, and applies each once',
    () =>
      withNodes({}, async ({ client, node, store }) => {
        const replies = await puts(client, 10_000);
        expect(replies.every(({ applied }) => applied)).to.equal(true);
        expect(store.applied).to.have.length(10_000);
        expect(new Set(store.applied).size).to.equal(10_000);
        const sizes = node.batches.map(({ operations = [] }) => operations.length);
        expect(Math.max(...sizes)).to.be.at.most(1000);
        expect(sizes).to.have.length.below(20);
        expect(node.unary.map(({ method }) => method)).to.deep.equal(['Get']);
      }),
  );

  it('D21: holds back further writes to a slot while 500 are unanswered, so that the server can still deduplicate the oldest', () =>
    withNodes({}, async ({ client, node, store }) => {
      await puts(client, 1);
      node.batches.length = 0;
      const held: BatchCall[] = [];
      node.onBatch = (call) => held.push(call);
      const replies = Promise.all(
        Array.from({ length: 1200 }, () => client.increment({ key: bytes('hot'), delta: 1 })),
      );
      const sent = (): number =>
        node.batches.flatMap(shown).filter((each) => each === 'increment hot').length;
      await until('the first of them', () => sent() >= 500);
      // The read follows all writes that the client is willing to send.
      const read = client.get({ key: bytes('x') });
      await until('the read', () => node.batches.flatMap(shown).includes('get x'));
      expect(sent()).to.equal(500);
      node.onBatch = (call) => {
        call.answer();
      };
      for (const call of held) call.answer();
      await read;
      const values = (await replies).map(({ value }) => value);
      expect(values).to.deep.equal(values.map((_, n) => n + 1));
      expect(store.values.get('hot')).to.equal('1200');
    }));

  it('D21: holds back a transaction too, until its slot has room or it is cancelled', () =>
    withNodes({}, async ({ client, node }) => {
      await puts(client, 1);
      const held: BatchCall[] = [];
      node.onBatch = (call) => held.push(call);
      node.onUnary = () => refusal('KV_NOT_INTEGER');
      const increments = Promise.all(
        Array.from({ length: 500 }, () => client.increment({ key: bytes('hot'), delta: 1 })),
      );
      const controller = new AbortController();
      const cancelled = errorOf(client.txn({ then: [put('hot')] }, { signal: controller.signal }));
      const waiting = errorOf(client.txn({ then: [put('hot')] }));
      await errorOf(client.txn({ then: [put('cold')] }));
      const countSent = (): number => node.unary.filter(({ method }) => method === 'Txn').length;
      expect(countSent()).to.equal(1);
      controller.abort();
      expect(await cancelled).to.include({ code: 'KV_CANCELLED', outcome: 'notApplied' });
      await until('the increments', () => held.length > 0);
      for (const call of held) call.answer();
      await increments;
      expect([(await waiting).code, countSent()]).to.deep.equal(['KV_NOT_INTEGER', 2]);
    }));

  it('lets the writes of a burst acknowledge those that finished while they waited', () =>
    withNodes({}, async ({ client, node }) => {
      await Promise.all(
        Array.from({ length: 3000 }, () => client.increment({ key: bytes('hot'), delta: 1 })),
      );
      const unacknowledged = node.batches
        .flatMap(({ operations = [] }) =>
          operations.flatMap((each) => each.increment?.session ?? []),
        )
        .map(({ sequence, firstUnacknowledged = 0 }) => sequence - firstUnacknowledged);
      expect([Math.min(...unacknowledged), Math.max(...unacknowledged)]).to.deep.equal([0, 499]);
    }));

  it('keeps about 8 MiB in flight, and fails operations with KV_OVERLOADED once 256 MiB are waiting', () =>
    withNodes({}, async ({ client, node }) => {
      await puts(client, 1);
      node.batches.length = 0;
      node.onBatch = () => undefined;
      const value = Buffer.alloc(512 * 1024);
      const errors: string[] = [];
      const waiting = Array.from({ length: 600 }, (_, n) =>
        client.put({ key: bytes(`k${n}`), value }).then(
          () => undefined,
          (error: unknown) => errors.push(String(error)),
        ),
      );
      await until('refusals', () => errors.length > 0);
      expect(errors.every((each) => /KV_OVERLOADED \(nothing was applied\)/.test(each))).to.equal(
        true,
      );
      // 600 values of 512 KiB exceed the limit of 256 MiB.
      expect(errors.length).to.be.within(85, 95);
      await until('the stream is full', () => node.batches.length >= 16);
      client.close();
      await Promise.all(waiting);
      // At most 8 MiB are in flight, plus the batch that crosses the limit.
      expect(node.batches.length).to.be.at.most(17);
    }));

  it('sends a 2 MiB put in a separate RPC instead of batching it with small operations', () =>
    withNodes({}, async ({ client, node }) => {
      await puts(client, 1);
      node.batches.length = 0;
      node.unary.length = 0;
      const large = client.put({ key: bytes('large'), value: Buffer.alloc(2 * 1024 * 1024) });
      await Promise.all([large, client.put({ key: bytes('small'), value: bytes('v') })]);
      expect(node.batches.map(shown)).to.deep.equal([['put small']]);
      expect(node.unary.map(({ method }) => method)).to.deep.equal(['Batch']);
    }));

  it('resends operations individually after a whole batch is rejected', () =>
    withNodes({}, async ({ client, node, store }) => {
      node.onBatch = (call) => {
        const { operations = [] } = call.request;
        if (operations.length <= 1) call.answer();
        else call.reply(operations.map(() => ({ error: refusal('KV_TOO_LARGE') })));
      };
      await puts(client, 5);
      expect(store.applied).to.have.length(5);
    }));
});

describe('deadlines and abort signals within a batch', () => {
  it('D04: a deadline fails only its own operation, with an unknown outcome if a write was sent', () =>
    withNodes({}, async ({ client, clock, node }) => {
      await puts(client, 1);
      const held: BatchCall[] = [];
      node.onBatch = (call) => held.push(call);
      const short = errorOf(client.increment({ key: bytes('n'), delta: 1 }, { timeoutMs: 600 }));
      const read = errorOf(client.get({ key: bytes('n') }, { timeoutMs: 600 }));
      const long = client.increment({ key: bytes('m'), delta: 1 });
      await until('the batch', () => held.length === 1);
      clock.jump(600);
      const [shortError, readError] = await Promise.all([short, read]);
      expect([shortError.code, shortError.outcome]).to.deep.equal(['KV_DEADLINE', 'unknown']);
      expect([readError.code, readError.outcome]).to.deep.equal(['KV_DEADLINE', 'notApplied']);
      held[0]?.answer();
      expect((await long).value).to.equal(1);
      expect(held).to.have.length(1);
    }));

  it('D243: marks its batches as merged, and keeps operations that may wait apart from the others', () =>
    withNodes({}, async ({ client, node }) => {
      await puts(client, 1);
      node.batches.length = 0;
      let refusals = 0;
      node.onBatch = (call) => {
        if (!shown(call.request).includes('put locked') || ++refusals > 3) call.answer();
        else call.reply([{ error: refusal('KV_MOVING') }]);
      };
      const all: Promise<unknown>[] = [client.put({ key: bytes('locked'), value: bytes('v') })];
      await until('the first refusal', () => refusals > 0);
      // A get starts in every tick, so each retry would meet one.
      const isRetrying = (): boolean => refusals <= 3;
      while (isRetrying() && all.length < 10_000) {
        all.push(client.get({ key: bytes('free') }));
        await new Promise(setImmediate);
      }
      await Promise.all(all);
      const retries = node.batches.map(shown).filter((each) => each.includes('put locked'));
      expect(retries.map(({ length }) => length)).to.deep.equal([1, 1, 1, 1]);
      expect(node.batches.every(({ merged }) => merged)).to.equal(true);
    }));

  it('D190: retries a write to a locked slot alone, once its deadline is closer than that of a batch', () =>
    withNodes({}, async ({ client, node }) => {
      await puts(client, 1);
      node.batches.length = 0;
      node.onBatch = (call) => {
        if (node.batches.length > 1) call.answer();
        else call.reply([{ error: refusal('KV_MOVING') }, { error: refusal('KV_MOVING') }]);
      };
      const value = bytes('v');
      await Promise.all([
        client.put({ key: bytes('short'), value }, { timeoutMs: firstAttemptMs - 10 }),
        client.put({ key: bytes('long'), value }, { timeoutMs: 40_000 }),
      ]);
      expect(node.batches.slice(0, 2).map(shown)).to.deep.equal([
        ['put short', 'put long'],
        ['put long'],
      ]);
    }));

  it('D04: reports an aborted write as unknown if it was sent, and otherwise as not applied', () =>
    withNodes({}, async ({ client, node, store }) => {
      await puts(client, 1);
      const held: BatchCall[] = [];
      node.onBatch = (call) => held.push(call);
      const controller = new AbortController();
      const { signal } = controller;
      const sent = errorOf(client.increment({ key: bytes('sent'), delta: 1 }, { signal }));
      const other = client.increment({ key: bytes('other'), delta: 1 });
      await until('the batch', () => held.length === 1);
      const unsent = errorOf(client.increment({ key: bytes('unsent'), delta: 1 }, { signal }));
      controller.abort();
      const late = errorOf(client.increment({ key: bytes('late'), delta: 1 }, { signal }));
      expect((await sent).outcome).to.equal('unknown');
      for (const error of [await unsent, await late])
        expect([error.code, error.outcome]).to.deep.equal(['KV_CANCELLED', 'notApplied']);
      held[0]?.answer();
      expect((await other).value).to.equal(1);
      node.onBatch = (call) => {
        call.answer();
      };
      await client.get({ key: bytes('x') });
      expect(store.applied.filter((each) => /late|unsent/.test(each))).to.deep.equal([]);
    }));

  itWithAllCases('allows 10,000 operations to share one abort signal', () =>
    withNodes({}, async ({ client }) => {
      const warnings: string[] = [];
      const onWarning = (warning: Error): number => warnings.push(warning.message);
      process.on('warning', onWarning);
      const { signal } = new AbortController();
      await Promise.all(
        Array.from({ length: 10_000 }, (_, n) => client.get({ key: bytes(`k${n}`) }, { signal })),
      );
      // Node emits process warnings on a later tick.
      await new Promise((resolve) => setImmediate(resolve));
      process.off('warning', onWarning);
      expect(warnings).to.deep.equal([]);
    }),
  );

  it('switches to another node when requests to an unresponsive node time out', () =>
    withNodes({ nodes: 2, timeoutMs: 10_000 }, async ({ client, clock, nodes, store }) => {
      await puts(client, 1);
      const [silent, other] = nodes;
      if (silent === undefined || other === undefined) throw new Error('two nodes');
      silent.onBatch = () => undefined;
      const replies = await clock.advanceDuring(puts(client, 20));
      expect(replies).to.have.length(20);
      expect(new Set(store.applied).size).to.equal(20);
      await until('the stream is cut', () => silent.openStreams === 0);
      expect(other.batches).to.have.length(1);
    }));
});

describe('a batch that the application passes to the client explicitly', () => {
  itWithAllCases('splits a long batch, and returns the results in order', () =>
    withNodes({}, async ({ client, node }) => {
      const operations = Array.from({ length: 25_000 }, (_, n): OperationMessage =>
        n % 2 === 0
          ? { put: { key: bytes(`k${n}`), value: bytes(`v${n}`) } }
          : { get: { key: bytes(`absent${n}`) } },
      );
      const results = await client.batch(operations);
      expect(results).to.have.length(25_000);
      expect(results.every((each, n) => (n % 2 === 0 ? each.put?.applied : each.get))).to.equal(
        true,
      );
      const lengths = node.batches.map((each) => each.operations?.length ?? 0);
      expect(Math.max(...lengths)).to.be.at.most(1000);
    }),
  );

  it('returns failed operations with their outcomes among the results', () =>
    withNodes({}, async ({ client, node }) => {
      await puts(client, 1);
      node.onUnary = () => refusal('KV_INVALID');
      node.onBatch = (call) => {
        const { operations = [] } = call.request;
        call.reply(
          operations.map(({ get }) =>
            get ? { error: refusal('KV_INVALID') } : { put: { applied: true, revision: 9 } },
          ),
        );
      };
      const results = await client.batch([put('a'), { get: { key: bytes('b') } }]);
      expect(results[0]?.put?.revision).to.equal(9);
      expect([results[1]?.error?.code, results[1]?.error?.outcome]).to.deep.equal([
        'KV_INVALID',
        0,
      ]);
      expect(await client.batch([])).to.deep.equal([]);
    }));
});
