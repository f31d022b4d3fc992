import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer as createPlain, type AddressInfo, type Server, type Socket } from 'node:net';
import { createSecureContext, createServer, TLSSocket } from 'node:tls';
import { onceConnected, createTlsDialer, type TlsDialOptions } from '../../src/auth/dial.js';
import { Certificates, pemOf } from './certificates.js';

describe('dialling a node with TLS', () => {
  let certificates: Certificates;
  let options: TlsDialOptions;
  let servers: Server[];

  before(async () => {
    certificates = await Certificates.make();
    options = { credentials: { context: createSecureContext(pemOf(await certificates.node())) } };
  });
  after(() => {
    certificates.remove();
  });
  beforeEach(() => {
    servers = [];
  });
  afterEach(() => {
    for (const server of servers) server.close();
  });

  async function listen(server: Server, port = 0): Promise<{ host: string; port: number }> {
    servers.push(server);
    server.listen(port, '127.0.0.1');
    await once(server, 'listening');
    return { host: '127.0.0.1', port: (server.address() as AddressInfo).port };
  }

  const withTls = (directory: string): Server =>
    createServer(pemOf(directory), (socket) => socket.on('error', () => undefined));

  /** Creates a server that drops TLS handshakes, as a node without TLS does. */
  const refusing = (): Server =>
    createPlain((socket) => socket.once('data', () => socket.destroy()));

  function outcome(socket: Socket): Promise<string> {
    return new Promise((resolve) => {
      socket.on('error', (error) => {
        resolve(error.message);
      });
      onceConnected(socket, () => {
        resolve(socket instanceof TLSSocket ? 'TLS' : 'plain');
      });
    });
  }

  it('verifies a node by the name in its certificate, whatever its address', async () => {
    const address = await listen(withTls(await certificates.node()));
    const socket = createTlsDialer(options)(address);
    assert.equal(await outcome(socket), 'TLS');
    socket.destroy();
  });

  it('rejects a server with a user, wildcard or untrusted certificate, even if TLS is only preferred', async () => {
    const foreign = await Certificates.make();
    try {
      const cases = [
        [await certificates.user('alice'), /unsuitable certificate purpose/],
        [
          await certificates.node('*.quorate'),
          /certificate is for DNS:\*.quorate, and not for node/,
        ],
        [await foreign.node(), /unable to verify|self-signed/],
      ] as const;
      for (const [directory, text] of cases) {
        const address = await listen(withTls(directory));
        const dial = createTlsDialer({ ...options, mode: 'prefer' });
        assert.match(await outcome(dial(address)), text);
        assert.match(await outcome(dial(address)), text);
      }
    } finally {
      foreign.remove();
    }
  });

  it('falls back to plaintext if TLS is only preferred and the peer rejects it, and later tries TLS again', async () => {
    const plain = refusing();
    const address = await listen(plain);
    const dial = createTlsDialer({ ...options, mode: 'prefer' });
    assert.match(await outcome(dial(address)), /disconnected|ECONNRESET/);
    const socket = dial(address);
    assert.equal(await outcome(socket), 'plain');
    socket.destroy();
    await once(socket, 'close');
    plain.close();
    await once(plain, 'close');
    await listen(withTls(await certificates.node()), address.port);
    const next = dial(address);
    assert.equal(await outcome(next), 'TLS');
    next.destroy();
  });

  it('never falls back to plaintext if TLS is required', async () => {
    const address = await listen(refusing());
    const dial = createTlsDialer(options);
    for (let turn = 0; turn < 3; turn++)
      assert.match(await outcome(dial(address)), /disconnected|ECONNRESET/);
  });
});
