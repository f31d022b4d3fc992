import { once } from 'node:events';
import { connect, type Socket } from 'node:net';
import { text } from 'node:stream/consumers';
import { expect } from 'chai';
import { openRequestsMax, requestMsMax } from '../../src/dashboard/dashboard.js';
import { identifyViewer, requireMode } from '../../src/dashboard/guards.js';
import { requestBytesMax } from '../../src/dashboard/http-body.js';
import { unsharedRequestsMax } from '../../src/dashboard/request-limit.js';
import { emptyTopology } from '../../src/meta/topology/topology.js';
import { rightsOf, TestControl, tokenOf } from '../auth/sample-permissions.js';
import { itWithAllCases } from '../support/cases.js';
import { base64, type Headers } from '../support/dashboard-client.js';
import { withFakeNode, type FakeNode } from './fake-node.js';

const rights = rightsOf({ boss: { operate: true }, ann: { read: ['shop/'] } });
const action = { kind: 'createShard', replicas: 3 } as const;
const viewRoutes = ['overview', 'migrations', 'slots', 'charts'].map((name) => `GET api/${name}`);
const fullRoutes = ['keys', 'key', 'key-changes', 'preview', 'confirm', 'add-node'].map(
  (name) => `POST api/${name}`,
);

/** Sends the head of a POST, and resolves when the server has seen it. The body is up to the caller. */
async function beginPost(node: FakeNode, body: string, token = ''): Promise<Socket> {
  const socket = connect(node.port, '127.0.0.1').on('error', () => undefined);
  socket.write(
    'POST /ui/api/preview HTTP/1.1\r\nhost: q1\r\norigin: http://q1\r\nx-quorate-dashboard: 1\r\n' +
      `content-type: application/json\r\nauthorization: Bearer ${token}\r\ncontent-length: ${body.length}\r\n\r\n`,
  );
  await once(node.server, 'request');
  return socket;
}

/** Sends as many requests as the limit allows, and holds them until the returned function is called. */
async function fillLimit(
  install: (hold: () => Promise<void>) => unknown,
  send: (index: number) => Promise<string>,
): Promise<() => Promise<unknown>> {
  const releases: (() => void)[] = [];
  const full = new Promise<void>((onFull) => {
    install(
      () =>
        new Promise((resolve) => {
          const held = releases.push(resolve);
          if (held === unsharedRequestsMax) onFull();
          else if (held > unsharedRequestsMax) resolve();
        }),
    );
  });
  const pending = Array.from({ length: unsharedRequestsMax }, (_, index) => send(index));
  await full;
  return () => {
    for (const release of releases) release();
    return Promise.all(pending);
  };
}

describe('the guards of the dashboard', () => {
  it('D103: accept only IP addresses, localhost, own and listed names as Host', () =>
    withFakeNode({}, async (_node, page) => {
      for (const host of ['10.0.0.1:7402', '[::1]:7402', 'localhost', 'Q1:80', 'proxy.example'])
        expect(await page.outcome('GET api/overview', undefined, { host }), host).to.equal('ok');
      for (const host of [
        'other.example',
        'localhost.other.example',
        '127.0.0.1.example',
        'q1:80@x',
        'x@q1',
      ])
        for (const route of ['GET api/overview', 'GET api/session', 'GET /ui/', 'GET /ui']) {
          const { status, text } = await page.send(route, undefined, { host });
          expect([status, text.includes('--http-allowed-hosts')], host).to.deep.equal([403, true]);
        }
    }));

  it('D104: require the custom header, a matching Origin and JSON, and never grant CORS', () =>
    withFakeNode({ mode: 'full' }, async (node, page) => {
      const confirmation = await page.prepare(action);
      const changes: readonly Headers[] = [
        { 'x-quorate-dashboard': undefined },
        { origin: undefined },
        { origin: 'null' },
        { origin: 'http://other.example' },
        { origin: 'http://127.0.0.1:1' },
        { 'content-type': 'text/plain' },
      ];
      for (const headers of changes)
        expect(await page.outcome('POST api/confirm', confirmation, headers)).to.match(
          /^forbidden/,
        );
      expect(node.count('ChangeCluster')).to.equal(0);
      const preflight = await page.send('OPTIONS api/confirm', undefined, {
        origin: 'http://other.example',
        'x-quorate-dashboard': undefined,
      });
      expect(preflight.status).to.equal(403);
      expect(Object.keys(preflight.headers).join()).to.not.contain('access-control');
      const proxied = { origin: 'https://proxy.example:8443' };
      expect(await page.outcome('POST api/confirm', confirmation, proxied)).to.equal('ok');
    }));

  it('D105: offer no keys, pin names or actions by default if the cluster has no permissions', () =>
    withFakeNode({}, async (node, page) => {
      node.apply({ kind: 'pinKeys', key: base64('secret'), isPrefix: false, shard: 1 });
      expect(await page.call('GET api/session')).to.deep.equal({
        mode: 'view',
        login: 'none',
        user: '',
        mayOperate: false,
        readablePrefixes: [],
      });
      for (const route of viewRoutes) expect(await page.outcome(route)).to.equal('ok');
      for (const route of fullRoutes)
        expect(await page.outcome(route, {})).to.match(/^forbidden.*--dashboard full/);
      expect((await page.call('GET api/slots')).pins.map(({ key }) => key)).to.deep.equal([null]);
    }));

  it('D105: require a Bearer token with permissions, and ignore Basic credentials and cookies', () =>
    withFakeNode({ rights }, async (_node, page) => {
      const headers = {
        authorization: `Basic ${base64(`x:${tokenOf('boss')}`)}`,
        cookie: `token=${tokenOf('boss')}`,
      };
      for (const route of [...viewRoutes, ...fullRoutes])
        expect(await page.outcome(route, undefined, headers), route).to.match(/^unauthenticated/);
      expect(await page.call('GET api/session')).to.include({
        login: 'required',
        mayOperate: false,
      });
      expect((await page.send('GET api/slots')).headers).to.not.have.property('www-authenticate');
    }));

  it('D105: let a user do only what the roles allow, and log denials and changes', () =>
    withFakeNode({ rights }, async (node) => {
      for (const key of ['shop/1', 'secret'])
        node.apply({ kind: 'pinKeys', key: base64(key), isPrefix: false, shard: 1 });
      const [ann, boss] = [node.connect(tokenOf('ann')), node.connect(tokenOf('boss'))];
      expect(await ann.call('GET api/session')).to.deep.include({
        user: 'ann',
        mayOperate: false,
        readablePrefixes: [base64('shop/')],
      });
      expect((await ann.call('GET api/slots')).pins.map(({ key }) => key)).to.deep.equal([
        base64('shop/1'),
        null,
      ]);
      expect((await boss.call('GET api/slots')).pins.map(({ key }) => key)).to.deep.equal([
        null,
        null,
      ]);
      const confirmation = await boss.prepare(action);
      expect(await ann.outcome('POST api/preview', { action })).to.match(/^forbidden.*--operate/);
      expect(await ann.outcome('POST api/confirm', confirmation)).to.match(/^forbidden.*--operate/);
      expect(node.accessControl.refusals).to.include('ann: change the cluster');
      expect(await boss.outcome('POST api/confirm', confirmation)).to.equal('ok');
      expect(node.logLines).to.have.length(1);
      expect(node.logLines[0]).to.include({
        user: 'boss',
        call: 'ChangeCluster',
        via: 'dashboard',
      });
    }));

  it('keep an administrator from acting with --dashboard view', () =>
    withFakeNode({ rights, mode: 'view' }, async (node) => {
      expect(await node.connect(tokenOf('boss')).outcome('POST api/preview', { action })).to.match(
        /^forbidden/,
      );
    }));

  it('D105: reject a revoked token at once, even for a cached reply or a request under way', () =>
    withFakeNode({ rights }, async (node) => {
      const boss = node.connect(tokenOf('boss'));
      await boss.overview();
      const body = JSON.stringify({ action });
      const socket = await beginPost(node, body, tokenOf('boss'));
      node.auth.rights = { ...rights, tokens: [] };
      node.accessControl.reload();
      for (const route of ['GET api/overview', 'GET api/session'])
        expect(await boss.outcome(route)).to.match(/^unauthenticated.*revoked/);
      socket.write(body);
      expect(String(await once(socket, 'data'))).to.match(/^HTTP\/1.1 401/);
    }));

  it('D105: accept no token without TLS from another machine', () => {
    const identify = (remoteAddress: string): ReturnType<typeof identifyViewer> =>
      identifyViewer(
        {
          headers: { authorization: `Bearer ${tokenOf('boss')}` },
          socket: { remoteAddress } as Socket,
        },
        new TestControl({ rights }),
        undefined,
      );
    for (const address of ['127.0.5.1', '::1', '::ffff:127.0.0.1'])
      expect(identify(address).login).to.equal('done');
    for (const address of ['10.0.0.127', '::1:2', '::ffff:10.0.0.1'])
      expect(() => requireMode(identify(address), 'view')).to.throw('tokens need TLS');
  });

  it('D105: only say why the node waits until it has a topology', () =>
    withFakeNode({ mode: 'full' }, async (node, page) => {
      node.state = emptyTopology;
      expect(await page.call('GET api/overview')).to.include({
        kind: 'waiting',
        reason: 'waiting for seed q2',
      });
      expect(await page.outcome('POST api/keys', { prefix: '' })).to.match(/^unavailable/);
    }));

  it('reject malformed and oversized requests', () =>
    withFakeNode({ mode: 'full' }, async (_node, page) => {
      const forced = { action: { kind: 'removeNode', node: 4, force: true } };
      for (const body of ['', '{', 'null', {}, forced, { action: { kind: 'enableRights' } }])
        expect(await page.outcome('POST api/preview', body)).to.match(/^invalid/);
      expect(await page.outcome('POST api/keys', { prefix: '*' })).to.match(/^invalid.*prefix/);
      expect(await page.outcome('GET api/charts?node=x')).to.match(/^invalid/);
      expect(await page.outcome('GET api/confirm')).to.match(/^notFound/);
      expect(await page.outcome('POST api/key', 'x'.repeat(4 * requestBytesMax))).to.match(
        /^tooLarge/,
      );
    }));

  itWithAllCases('limit the open requests, and disconnect those that stall', () =>
    withFakeNode({ mode: 'full' }, async (node, page) => {
      const sockets: Socket[] = [];
      while (sockets.length < openRequestsMax) sockets.push(await beginPost(node, '{}'));
      expect(await page.outcome('GET api/overview')).to.match(/^busy/);
      node.clock.jump(requestMsMax);
      await Promise.all(sockets.map((socket) => once(socket.resume(), 'close')));
      expect(await page.outcome('GET api/overview')).to.equal('ok');
    }),
  );

  it('limit the actions in progress, but not a resent one, previews, key reads or pages', () =>
    withFakeNode({ mode: 'full' }, async (node, page) => {
      const confirmation = await page.prepare({ kind: 'undrainNode', node: 1 });
      const confirm = (id: number): Promise<string> =>
        page.outcome('POST api/confirm', { ...confirmation, requestId: `${id}` });
      expect(await confirm(-1)).to.equal('ok');
      const finish = await fillLimit((hold) => (node.beforeChange = hold), confirm);
      expect(await confirm(-2)).to.match(/^busy/);
      expect(await confirm(-1)).to.equal('ok');
      expect(await page.outcome('POST api/preview', { action })).to.equal('ok');
      expect(await page.outcome('POST api/keys', { prefix: '' })).to.equal('ok');
      expect(await page.outcome('GET api/overview')).to.equal('ok');
      await finish();
      expect(await confirm(-2)).to.equal('ok');
    }));

  it('limit the key reads in progress, which cannot lock out an operator', () =>
    withFakeNode({ mode: 'full' }, async (node, page) => {
      const search = (): Promise<string> => page.outcome('POST api/keys', { prefix: '' });
      const finish = await fillLimit((hold) => (node.beforeRead = hold), search);
      expect(await search()).to.match(/^busy/);
      expect((await page.execute(action)).message).to.equal('Created shard 5.');
      await finish();
    }));

  it('serve pipelined requests without a warning about listeners', () =>
    withFakeNode({}, async (node) => {
      const warnings: Error[] = [];
      const onWarning = (warning: Error): void => void warnings.push(warning);
      process.on('warning', onWarning);
      const head = 'GET /ui/api/overview HTTP/1.1\r\nhost: q1\r\nx-quorate-dashboard: 1\r\n';
      const socket = connect(node.port, '127.0.0.1');
      socket.write(`${`${head}\r\n`.repeat(15)}${head}connection: close\r\n\r\n`);
      const replies = await text(socket).finally(() => process.off('warning', onWarning));
      expect([replies.match(/HTTP\/1.1 200/g)?.length, warnings]).to.deep.equal([16, []]);
    }));
});

describe('the files of the dashboard', () => {
  it('are compressed on request, and every response has the security headers', () =>
    withFakeNode({}, async (_node, page) => {
      const plain = await page.send('GET app.js', undefined, { 'accept-encoding': 'br, gzip;q=0' });
      const compressed = await page.send('GET app.js');
      expect(compressed.text).to.equal(plain.text);
      expect(compressed.bytes).to.be.below(plain.bytes / 2);
      expect((await page.send('GET /ui/')).headers['content-type']).to.match(/^text\/html/);
      for (const route of ['GET /ui/', 'GET missing', 'GET api/slots', 'GET api/missing']) {
        const { headers } = await page.send(route);
        expect(headers).to.include({
          'x-content-type-options': 'nosniff',
          'cache-control': 'no-store',
        });
        expect(headers['content-security-policy']).to.match(
          /^default-src 'none'.*frame-ancestors 'none'.*trusted-types/,
        );
      }
    }));

  it('are reached by a relative redirect, and include nothing outside their directory', () =>
    withFakeNode({}, async (_node, page) => {
      for (const path of ['/', '/ui', '/ui?a'])
        expect((await page.send(`GET ${path}`)).headers.location).to.equal('ui/');
      for (const path of ['../dashboard.js', '%2e%2e/dashboard.js'])
        expect((await page.send(`GET ${path}`)).status).to.equal(404);
    }));
});
