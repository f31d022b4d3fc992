import { expect } from 'chai';
import { getEventListeners } from 'node:events';
import { KeyEventKind, type KeyEvent } from '../../proto/messages.js';
import { Connections } from '../../src/client/connections.js';
import { WatchCursor } from '../../src/client/coordination/watch.js';
import type { KeyWatchEvent, Watch } from '../../src/client/index.js';
import { Routes } from '../../src/client/routing/routes.js';
import { KvConnection } from '../../src/client/store/connect.js';
import { bytes, errorOf, until, withNodes } from './support/fake-cluster.js';
import { metadataOf, refusal, text, type FakeNode, type KeyWatcher } from './support/fake-node.js';

const change = (kind: number, key: string, value = '', type = ''): KeyEvent => ({
  kind,
  kv: { key: bytes(key), value: bytes(value), revision: 7, expiresAtMs: 0, type },
});
const put = (key: string, value = ''): KeyEvent => change(KeyEventKind.PUT, key, value);
const [synced, reset] = [{ kind: KeyEventKind.SYNCED }, { kind: KeyEventKind.RESET }];
const tokenText = (token: string | undefined): string =>
  Buffer.from(token ?? '', 'base64url').toString();

/**
 * A reply as its token and events, or the code of the error that ends the call. A listing token starts with #, and
 * the token of a watch that is catching up ends with a question mark.
 */
type Step = readonly [token: string, ...events: KeyEvent[]] | `KV_${string}`;

interface Call {
  readonly node: FakeNode;
  readonly watcher: KeyWatcher;
  /** The request's token, 'current' or 'now'. */
  readonly from: string;
}

/** Answers the nth call, at whichever node, with the nth list of steps. */
function answer(
  nodes: readonly FakeNode[],
  ...scripts: readonly (readonly Step[])[]
): readonly Call[] {
  const calls: Call[] = [];
  for (const node of nodes)
    node.onKeyWatch = (watcher) => {
      const { resumeToken, current } = watcher.request;
      const from = `${text(resumeToken)}${current === true ? 'current' : ''}` || 'now';
      for (const step of scripts[calls.push({ node, watcher, from }) - 1] ?? []) {
        if (typeof step === 'string')
          watcher.emit('error', { code: 9, metadata: metadataOf(refusal(step)) });
        else
          watcher.write({
            [step[0].startsWith('#') ? 'listingToken' : 'resumeToken']: bytes(step[0]),
            catchingUp: step[0].endsWith('?'),
            events: step.slice(1) as KeyEvent[],
          });
      }
    };
  return calls;
}

/** Reads events up to the key 'end', and describes each with the watch's token at that moment. */
async function read(watch: Watch<KeyWatchEvent>): Promise<readonly string[]> {
  const seen: string[] = [];
  for await (const event of watch) {
    const name =
      event.kind === 'synced' || event.kind === 'reset' ? event.kind : text(event.kv.key);
    if (name === 'end') break;
    seen.push(`${name}@${tokenText(watch.resumeToken)}`);
  }
  return seen;
}

const end: Step = ['last', put('end')];

describe("the client's watch", () => {
  it('D163: resumes on another node from the last token, and drops the fragments that followed it', () =>
    withNodes({ nodes: 2 }, async ({ client, nodes }) => {
      const calls = answer(
        nodes,
        [['1'], ['2', put('a')], ['', put('b')], 'KV_UNAVAILABLE'],
        [['2'], ['', put('b')], ['3', put('c')], 'KV_SLOW_CLIENT'],
        [end],
      );
      expect(await read(client.watch({ prefix: '' }))).to.deep.equal(['a@2', 'b@2', 'c@3']);
      expect(calls.map(({ from }) => from)).to.deep.equal(['now', '2', '3']);
      expect(calls[1]?.node).to.not.equal(calls[0]?.node);
    }));

  it('D163: offers a token only when all events before it have been handed out', () =>
    withNodes({}, async ({ client, nodes }) => {
      answer(nodes, [['1'], ['2', put('a'), put('b')], ['3'], ['4', put('c'), put('d')], end]);
      const watch = client.watch({ prefix: '' });
      await watch.ready;
      expect(tokenText(watch.resumeToken)).to.equal('1');
      expect(await read(watch)).to.deep.equal(['a@1', 'b@2', 'c@3', 'd@4']);
    }));

  it('D163: yields reset after a break in a listing without tokens, but not if nothing was listed', () =>
    withNodes({}, async ({ client, nodes }) => {
      const calls = answer(
        nodes,
        [[''], 'KV_UNAVAILABLE'],
        [['', put('a')], 'KV_UNAVAILABLE'],
        [['', put('b')], ['1', synced], 'KV_UNAVAILABLE'],
        [end],
      );
      const seen = await read(client.watch({ prefix: '', current: true }));
      expect(seen).to.deep.equal(['a@', 'reset@', 'b@', 'synced@1']);
      expect(calls.map(({ from }) => from)).to.deep.equal(['current', 'current', 'current', '1']);
    }));

  it("forgets its token and fragments at a node's reset", () =>
    withNodes({}, async ({ client, nodes }) => {
      const calls = answer(
        nodes,
        [['1'], ['', put('a')], ['', reset], 'KV_UNAVAILABLE'],
        [['2', put('b'), synced], end],
      );
      const resumeToken = Buffer.from('1').toString('base64url');
      const seen = await read(client.watch({ prefix: '', current: true, resumeToken }));
      expect(seen).to.deep.equal(['reset@', 'b@', 'synced@2']);
      expect(calls.map(({ from }) => from)).to.deep.equal(['1', 'current']);
    }));

  it('throws KV_COMPACTED for a break in a strict listing', () =>
    withNodes({}, async ({ client, nodes }) => {
      answer(nodes, [['', put('a')], 'KV_UNAVAILABLE']);
      const error = await errorOf(read(client.watch({ prefix: '', current: true, strict: true })));
      expect(error.code).to.equal('KV_COMPACTED');
    }));

  it('throws permanent errors without a retry', () =>
    withNodes({}, async ({ client, nodes }) => {
      for (const code of [
        'KV_FORBIDDEN',
        'KV_TOKEN_MISMATCH',
        'KV_COMPACTED',
        'KV_INVALID',
      ] as const) {
        const calls = answer(nodes, [['1'], code]);
        expect((await errorOf(read(client.watch({ key: 'k' })))).code).to.equal(code);
        expect(calls).to.have.length(1);
      }
    }));

  it('fails if it is not established within the timeout', () =>
    withNodes({}, async ({ client, clock }) => {
      const watch = client.watch({ key: 'k' }, { timeoutMs: 300 });
      expect((await errorOf(clock.advanceDuring(watch.ready))).code).to.equal('KV_DEADLINE');
      expect((await errorOf(read(watch))).code).to.equal('KV_DEADLINE');
    }));

  it('moves to another node when heartbeats stop', () =>
    withNodes({ nodes: 2 }, async ({ clock, nodes }) => {
      const calls = answer(nodes, [['1']], [['1']]);
      const [connections, routes] = [
        new Connections(undefined, {}, clock),
        new Routes(nodes.map(({ endpoint }) => endpoint)),
      ];
      const cursor = new WatchCursor(
        { key: 'k' },
        { connections, routes, deadline: Infinity, silenceMsMax: 1000 },
      );
      const next = cursor.read((event) => event).next();
      await clock.advanceUntil('a resumed call', () => calls.some(({ from }) => from === '1'));
      connections.close();
      expect((await next).done).to.equal(true);
      expect(new Set(calls.map(({ node }) => node)).size).to.equal(2);
    }));

  for (const how of ['signal', 'close', 'return', 'client', 'dispose', 'asyncDispose'] as const)
    it(`ends a waiting loop and its call after ${how}`, () =>
      withNodes({}, async ({ client, nodes }) => {
        const calls = answer(nodes, [['1']]);
        const controller = new AbortController();
        const watch = client.watch({ key: 'k' }, { signal: controller.signal });
        await watch.ready;
        const iterator = watch[Symbol.asyncIterator]();
        const next = iterator.next();
        if (how === 'signal') controller.abort();
        else if (how === 'return') await iterator.return?.();
        else if (how === 'dispose') watch[Symbol.dispose]();
        else if (how === 'asyncDispose') await watch[Symbol.asyncDispose]();
        else (how === 'close' ? watch : client).close();
        expect((await next).done).to.equal(true);
        await until('the cancellation', () => calls[0]?.watcher.cancelled === true);
        expect(getEventListeners(controller.signal, 'abort')).to.have.length(0);
      }));

  it('holds the node back while the loop does not read, and lets other calls pass', () =>
    withNodes({}, async ({ client, node }) => {
      const [count, events] = [40, [put('k', 'x'.repeat(1024 * 1024))]];
      let written = 0;
      node.onKeyWatch = (watcher) => {
        for (let n = 0; n < count; n++)
          watcher.write({ events, resumeToken: bytes('1') }, () => written++);
        watcher.write({ events: [put('end')], resumeToken: bytes('1') });
      };
      const watch = client.watch({ key: 'k' });
      await until('a full window', () => written >= 7);
      for (let n = 0; n < 50; n++) await client.get({ key: bytes('k') });
      expect(written).to.be.below(count / 2);
      expect(await read(watch)).to.have.length(count);
    }));

  it("decodes the events of a namespace's view", () =>
    withNodes({}, async ({ client, nodes }) => {
      const changes = [
        put('app/a', '[1]'),
        change(KeyEventKind.EXPIRED, 'app/a'),
        change(KeyEventKind.PUT, 'app/h', '', 'hash'),
      ];
      const calls = answer(nodes, [
        ['1', ...changes],
        ['2', put('app/bad', '{')],
      ]);
      const watch = new KvConnection(client, undefined).namespace('app/').json().watch();
      const seen: unknown[] = [];
      const readAll = async (): Promise<void> => {
        for await (const { resumeToken: _, ...event } of watch) seen.push(event);
      };
      expect((await errorOf(readAll())).code).to.equal('KV_WRONG_TYPE');
      expect(seen).to.deep.equal([
        { kind: 'put', key: 'a', value: [1], revision: 7, expiresAtMs: undefined },
        { kind: 'expired', key: 'a', revision: 7 },
        { kind: 'collection', key: 'h', type: 'hash', revision: 7 },
      ]);
      expect(tokenText(watch.resumeToken)).to.equal('1');
      expect([text(calls[0]?.watcher.request.key), calls[0]?.watcher.request.prefix]).to.deep.equal(
        ['app/', true],
      );
    }));

  it('D163: continues a broken listing from its token, without repeating a fragment', () =>
    withNodes({}, async ({ client, nodes }) => {
      const calls = answer(
        nodes,
        [['#1', put('c')], ['', put('a')], 'KV_UNAVAILABLE'],
        [['', put('a')], ['#2', put('b')], 'KV_SLOW_CLIENT'],
        [['#3', put('d')], ['1', synced], end],
      );
      const seen = await read(client.watch({ prefix: '', current: true, strict: true }));
      expect(seen).to.deep.equal(['c@', 'a@', 'b@', 'd@', 'synced@1']);
      expect(calls.map(({ from }) => from)).to.deep.equal(['current', '#1', '#2']);
    }));

  it('reports an outage once, and its end only when a node has caught up', () =>
    withNodes({}, async ({ client, nodes }) => {
      answer(
        nodes,
        ['KV_UNAVAILABLE'],
        [['1?'], 'KV_UNAVAILABLE'],
        [['1?'], 'KV_UNAVAILABLE'],
        [['1?'], end],
      );
      const seen: string[] = [];
      const watch: Watch<unknown> = new KvConnection(client, undefined).watch({
        onDisconnect: ({ code }) => seen.push(`${code} ${watch.isConnected}`),
        onReconnect: () => seen.push(`recovered ${watch.isConnected}`),
      });
      expect(watch.isConnected).to.equal(false);
      await watch[Symbol.asyncIterator]().next();
      expect(seen).to.deep.equal(['KV_UNAVAILABLE false', 'recovered true']);
      watch.close();
      expect(watch.isConnected).to.equal(false);
    }));

  it("reports an outage to a leader's observer, and lets it return while it waits", () =>
    withNodes({}, async ({ client, nodes }) => {
      const calls = answer(nodes, [['1', synced], 'KV_UNAVAILABLE'], [['1']]);
      const seen: string[] = [];
      const observer = client.observeLeader('web', {
        onDisconnect: ({ code }) => seen.push(code),
        onReconnect: () => seen.push('recovered'),
      });
      await observer.next();
      const next = observer.next();
      await until('the recovery', () => seen.join() === 'KV_UNAVAILABLE,recovered');
      await observer.return();
      expect((await next).done).to.equal(true);
      await until('the cancellation', () => calls[1]?.watcher.cancelled === true);
    }));

  it('omits the keys of locks without losing a token, and can continue after an undecodable value', () =>
    withNodes({}, async ({ client, nodes }) => {
      const id = 'ab'.repeat(12);
      answer(nodes, [
        ['1', put('app/a', '1'), put(`app/lock/{a}/${id}`)],
        ['2', change(KeyEventKind.DELETE, `app/inner:lock/{a}/${id}`)],
        ['3', put('app/bad', '{')],
        ['4', put(`app/block/{a}/${id}`, '1'), put('app/lock/{a}/owner', '1'), synced],
      ]);
      const app = new KvConnection(client, undefined).namespace('app/').json();
      const seen: string[] = [];
      for await (const event of app.watch({ yieldUndecodable: true })) {
        if (event.kind === 'synced' || event.kind === 'reset') break;
        seen.push(`${event.kind} ${event.key}@${tokenText(event.resumeToken)}`);
      }
      expect(seen).to.deep.equal([
        'put a@1',
        'undecodable bad@3',
        `put block/{a}/${id}@`,
        'put lock/{a}/owner@',
      ]);
    }));

  it('rejects malformed requests', () =>
    withNodes({}, async ({ client }) => {
      const requests = [
        'k',
        {},
        { key: 'k', prefix: 'k' },
        { key: 1 },
        { key: 'k', resumeToken: '' },
        { key: 'k', from: 'x' },
      ];
      for (const request of requests)
        expect(() => client.watch(request as object))
          .to.throw()
          .with.property('code', 'KV_INVALID');
      const watch = client.watch({ key: 'k' }, { signal: AbortSignal.abort() });
      expect(await read(watch)).to.deep.equal([]);
      expect((await errorOf(watch.ready)).code).to.equal('KV_CANCELLED');
      expect((await errorOf(read(watch))).message).to.contain('only once');
    }));
});
