import assert from 'node:assert/strict';
import { X509Certificate } from 'node:crypto';
import { once } from 'node:events';
import {
  connect as connectHttp2,
  createSecureServer as createSecureHttp2,
  type ServerHttp2Session,
} from 'node:http2';
import { Socket, type AddressInfo } from 'node:net';
import { connect, createServer, type Server, type TLSSocket } from 'node:tls';
import { parseIdentity, identifyPeer, type Identity } from '../../src/auth/identity.js';
import { Certificates, pemOf } from './certificates.js';

const node: Identity = { kind: 'node' };
const alice: Identity = { kind: 'user', name: 'alice' };

describe('the identity (node or user) that a TLS certificate proves', () => {
  let certificates: Certificates;
  let foreign: Certificates;
  let server: Server;

  before(async () => {
    certificates = await Certificates.make();
    foreign = await Certificates.make();
    const options = { requestCert: true, rejectUnauthorized: false };
    server = createServer({ ...pemOf(await certificates.node()), ...options });
    server.listen(0, '127.0.0.1');
    await once(server, 'listening');
  });
  after(() => {
    server.close();
    certificates.remove();
    foreign.remove();
  });

  const table: readonly (readonly [names: readonly string[], identity: Identity | undefined])[] = [
    [['node.quorate'], node],
    [['db1.example.org', '10.0.0.1', 'node.quorate'], node],
    [['alice.user.quorate'], alice],
    [['Alice.User.Quorate'], alice],
    [['*.quorate'], undefined],
    [['*.user.quorate'], undefined],
    [['x.node.quorate'], undefined],
    [['alice.user.quorate.example.org'], undefined],
    [['eve.alice.user.quorate'], undefined],
    [['alice.user.quorate', 'bob.user.quorate'], undefined],
    [['x, DNS:alice.user.quorate'], undefined],
  ];
  for (const [names, identity] of table) {
    const who = identity?.kind ?? 'nobody';
    it(`a certificate for ${names.join(' and ')} identifies ${who}`, async () => {
      const { cert } = pemOf(await certificates.node(names[0], names.slice(1)));
      assert.deepEqual(parseIdentity(new X509Certificate(cert)), identity);
    });
  }

  it('a cluster configured with its own certificate name for nodes treats only that name as a node', async () => {
    const certificate = new X509Certificate(pemOf(await certificates.node('node.orders')).cert);
    assert.deepEqual(parseIdentity(certificate, 'node.orders'), node);
    assert.equal(parseIdentity(certificate), undefined);
    const wildcard = new X509Certificate(pemOf(await certificates.node('*.orders.example')).cert);
    assert.equal(parseIdentity(wildcard, 'node.orders.example'), undefined);
  });

  /** Connects to the server, and returns the identity that the server sees. */
  async function meet(own: { cert?: string; key?: string }, session?: Buffer) {
    const { port } = server.address() as AddressInfo;
    const { ca } = pemOf(await certificates.node());
    const accepted = once(server, 'secureConnection') as Promise<[TLSSocket]>;
    const client = connect({ port, ca, servername: 'node.quorate', session, ...own });
    const ticket = once(client.resume(), 'session') as Promise<[Buffer]>;
    const [socket] = await accepted;
    socket.on('error', () => undefined);
    const met = {
      identity: identifyPeer(socket),
      authorized: socket.authorized,
      isResumed: socket.isSessionReused(),
      session: session ?? (await ticket)[0],
    };
    client.destroy();
    return met;
  }

  it('a connection has the identity of its certificate, even when it resumes a TLS session', async () => {
    const own = pemOf(await certificates.user('alice'));
    const { identity, session } = await meet(own);
    const expiresAtMs = Date.parse(new X509Certificate(own.cert).validTo);
    assert.deepEqual(identity, { ...alice, expiresAtMs });
    const resumed = await meet(own, session);
    assert.equal(resumed.isResumed, true);
    assert.deepEqual(resumed.identity, identity);
  });

  it('a resumed TLS session without a client certificate has no identity, although Node.js 20 marks its socket as authorized', async () => {
    const { identity, session } = await meet({});
    assert.equal(identity, undefined);
    const resumed = await meet({}, session);
    assert.equal(resumed.isResumed, true);
    assert.equal(resumed.identity, undefined);
  });

  it('an expired certificate, or one from another CA, gives no identity', async () => {
    const { cert, key } = pemOf(await foreign.node());
    assert.match(JSON.stringify((await meet({ cert, key })).identity), /rejected.*root CA/);
    const old = await certificates.user('alice', { fromMs: Date.now() - 2 * 86_400_000, days: 1 });
    assert.match(JSON.stringify((await meet(pemOf(old))).identity), /rejected.*has expired/);
  });

  it('the identity can be read from the socket of an HTTP/2 session', async () => {
    const http2 = createSecureHttp2({
      ...pemOf(certificates.anyNode),
      requestCert: true,
      rejectUnauthorized: false,
    });
    http2.listen(0, '127.0.0.1');
    await once(http2, 'listening');
    const { port } = http2.address() as AddressInfo;
    const own = pemOf(await certificates.user('alice'));
    const client = connectHttp2(`https://127.0.0.1:${port}`, {
      ...own,
      servername: 'node.quorate',
    });
    const [session] = (await once(http2, 'session')) as [ServerHttp2Session];
    const expiresAtMs = Date.parse(new X509Certificate(own.cert).validTo);
    assert.deepEqual(identifyPeer(session.socket), { ...alice, expiresAtMs });
    client.destroy();
    http2.close();
  });

  it('a connection without TLS has no identity', () => {
    assert.equal(identifyPeer(new Socket()), undefined);
  });
});
