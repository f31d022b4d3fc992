import { once } from 'node:events';
import { expect } from 'chai';
import { KeyEventKind, type KeyEvent } from '../../proto/messages.js';
import {
  changedKeysMax,
  collectMs,
  eventsMax,
  waitingRequestsMax,
  waitMsMax,
} from '../../src/dashboard/key-changes.js';
import type { KeyChanges } from '../../src/dashboard/protocol.js';
import { KvError } from '../../src/runtime/errors.js';
import { encodeCursor } from '../../src/shard/reads/scan-cursor.js';
import { slotOf } from '../../src/slots/slot.js';
import { rightsOf, tokenOf } from '../auth/sample-permissions.js';
import { base64 } from '../support/dashboard-client.js';
import { withFakeNode, type FakeNode } from './fake-node.js';

const route = 'POST api/key-changes';
const request = { prefix: '', token: base64('old') };
const resumeToken = Buffer.from('new');
const token = base64('new');

function createEvent(kind: keyof typeof KeyEventKind, key: string, type = ''): KeyEvent {
  const kv = { key: Buffer.from(key), value: Buffer.of(), revision: 1, expiresAtMs: 0, type };
  return { kind: KeyEventKind[kind], kv };
}

function encodeCursorAt(key: string): string {
  const from = Buffer.from(key);
  return Buffer.from(encodeCursor({ slot: slotOf(from), from })).toString('base64');
}

/** Sends a request, and lets the time pass once the watch has delivered its replies. */
async function poll(node: FakeNode, body: object, passedMs: number): Promise<KeyChanges> {
  node.server.once('watchIdle', () => node.clock.jump(passedMs));
  return node.connect().call(route, body);
}

describe("the dashboard's live keys", () => {
  it('answer a request without a token at once, and one without changes after the wait', () =>
    withFakeNode({ mode: 'full' }, async (node) => {
      const empty = { kind: 'changes', token, written: [], removed: [] };
      node.onWatch = () => [{ events: [], resumeToken }];
      expect(await node.connect().call(route, { prefix: '' })).to.deep.equal(empty);
      expect(await poll(node, request, waitMsMax)).to.deep.equal(empty);
      expect(node.openWatches).to.equal(0);
    }));

  it('resume at the token, and report the latest state of each key', () =>
    withFakeNode({ mode: 'full' }, async (node) => {
      node.onWatch = (watch) => {
        expect(String(watch.resumeToken)).to.equal('old');
        return [
          { events: [createEvent('PUT', 'a'), createEvent('DELETE', 'b')], resumeToken },
          { events: [createEvent('EXPIRED', 'a'), createEvent('PUT', 'b', 'hash')] },
        ];
      };
      expect(await poll(node, request, collectMs)).to.deep.equal({
        kind: 'changes',
        token,
        written: [{ key: base64('b'), type: 'hash', ttlMs: null }],
        removed: [base64('a')],
      });
    }));

  it('leave out keys that the search has not reached, except the open key', () =>
    withFakeNode({ mode: 'full' }, async (node) => {
      const events = ['{t}a', '{t}b', '{t}c'].map((key) => createEvent('DELETE', key));
      node.onWatch = () => [{ events, resumeToken }];
      const range = { end: encodeCursorAt('{t}b'), openKey: base64('{t}c') };
      expect(await poll(node, { ...request, ...range }, collectMs)).to.deep.include({
        removed: ['{t}a', '{t}c'].map(base64),
      });
    }));

  it('repeat a search only up to its old cursor', () =>
    withFakeNode({ mode: 'full' }, async (_node, page) => {
      const end = encodeCursorAt('1');
      const { keys, cursor } = await page.call('POST api/keys', { prefix: '', end });
      // The keys 2 and 3 are in lower slots than the key 1, and the key 4 is in a higher one.
      expect([keys.map(({ key }) => atob(key)), cursor]).to.deep.equal([['2', '3'], end]);
    }));

  it('end an endless flood of writes with a reset', () =>
    withFakeNode({ mode: 'full' }, async (node, page) => {
      for (const [distinctKeys, limit] of [
        [Infinity, changedKeysMax],
        [1, eventsMax],
      ] as const) {
        let sent = 0;
        node.onWatch = function* () {
          for (;;) yield { events: [createEvent('PUT', `${sent++ % distinctKeys}`)], resumeToken };
        };
        expect(await page.call(route, request)).to.deep.equal({ kind: 'reset' });
        expect([sent, node.openWatches]).to.deep.equal([limit + 1, 0]);
      }
    }));

  it('report lost history as a reset', () =>
    withFakeNode({ mode: 'full' }, async (node, page) => {
      for (const [code, kind] of [
        ['KV_COMPACTED', 'reset'],
        ['KV_TOKEN_MISMATCH', 'reset'],
      ] as const) {
        node.onWatch = () => {
          throw new KvError('refused', { code, outcome: 'notApplied' });
        };
        expect(await page.call(route, request)).to.deep.equal({ kind });
      }
      expect(await page.outcome(route, { ...request, end: base64('x') })).to.match(/^invalid/);
    }));

  it('limit the waiting requests, and close the watch of a page that has left', () =>
    withFakeNode({ mode: 'full' }, async (node, page) => {
      const waiting: Promise<unknown>[] = [];
      while (node.openWatches < waitingRequestsMax) {
        waiting.push(page.send(route, request));
        await once(node.server, 'watchIdle');
      }
      expect(await page.outcome(route, request)).to.match(/^busy/);
      expect(await page.outcome('POST api/keys', { prefix: '' })).to.equal('ok');
      const ended = Promise.allSettled(waiting);
      node.server.closeAllConnections();
      while (node.openWatches > 0) await once(node.server, 'watchClosed');
      await ended;
    }));

  it('D105: need a readable prefix, before and after the wait', () =>
    withFakeNode({ rights: rightsOf({ ann: { read: ['shop/'] } }) }, async (node) => {
      const ann = node.connect(tokenOf('ann'));
      const granted = node.auth.rights;
      expect(await ann.outcome(route, request)).to.match(/^forbidden/);
      node.onWatch = () => [{ events: [createEvent('PUT', 'shop/1')], resumeToken }];
      for (const [rights, outcome] of [
        [granted, /^ok/],
        [rightsOf({ ann: { read: ['other/'] } }), /^forbidden/],
        [{ ...granted, tokens: [] }, /^unauthenticated/],
      ] as const) {
        node.auth.rights = granted;
        node.accessControl.reload();
        node.server.once('watchIdle', () => {
          node.auth.rights = rights;
          node.accessControl.reload();
          node.clock.jump(collectMs);
        });
        expect(await ann.outcome(route, { ...request, prefix: base64('shop/') })).to.match(outcome);
      }
    }));
});
