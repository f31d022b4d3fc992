/** Tests which clients each port of a node accepts, with and without TLS. */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { connect as connectPlain, type Socket } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { connect } from 'node:tls';
import { preface, settingsFrame } from '../../src/api/http2/frames.js';
import { freePorts } from '../../src/testing/ports.js';
import { loadConfig } from '../../src/config/config.js';
import { supportedClusterLevel } from '../../src/config/level.js';
import { nodeId } from '../../raft/index.js';
import { QuorateNode } from '../../src/node/node.js';
import { systemClock } from '../../src/runtime/clock.js';
import { silentLog } from '../../src/observe/log.js';
import { encodeHelloFrame } from '../../src/transport/outgoing-connection.js';
import { Certificates, pemOf } from './certificates.js';

const portNames = ['client', 'redis', 'http', 'peer'] as const;
type PortName = (typeof portNames)[number];

const own = {
  clusterId: 'c',
  nodeId: nodeId(2),
  directoryId: Buffer.alloc(16, 2),
  level: supportedClusterLevel,
};

/** The first bytes that a client sends on each port. */
const greetings: Readonly<Record<PortName, string | Uint8Array>> = {
  client: Buffer.concat([preface, settingsFrame([])]),
  redis: 'PING\r\n',
  http: 'GET /healthz HTTP/1.1\r\nhost: x\r\n\r\n',
  peer: encodeHelloFrame({ own, processId: 'p', node: nodeId(1), clock: systemClock }, 'raft'),
};

/**
 * The expected start of each port's reply, such as an HTTP/2 SETTINGS frame or a peer protocol
 * frame.
 */
const answers: Readonly<Record<PortName, RegExp>> = {
  client: /^\0\0[^]\x04\0\0\0\0\0/,
  redis: /^\+PONG/,
  http: /^HTTP\/1.1 200 OK/,
  peer: /^\0\0\0[^]{5}\0/,
};

describe('the ports of a node', () => {
  let certificates: Certificates;
  let foreign: Certificates;
  let directory: string;
  let ports: Readonly<Record<PortName, number>>;
  let node: QuorateNode | undefined;

  before(async () => {
    certificates = await Certificates.make();
    foreign = await Certificates.make();
  });
  after(() => {
    certificates.remove();
    foreign.remove();
  });
  beforeEach(() => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-ports-'));
  });
  afterEach(async () => {
    await node?.close();
    node = undefined;
    rmSync(directory, { recursive: true });
  });

  async function open(flags: Readonly<Record<string, string>>): Promise<void> {
    const [client = 0, peer = 0, http = 0, redis = 0] = await freePorts(4);
    ports = { client, peer, http, redis };
    const at = (port: number): string => `127.0.0.1:${port}`;
    const addresses = {
      clientAddress: at(client),
      peerAddress: at(peer),
      httpAddress: at(http),
      redisPlainAddress: at(redis),
      initialCluster: `1=${at(peer)}/${at(client)}`,
    };
    const first = { clusterId: 'c', nodeId: 1, dataDirectory: directory, engine: 'memory' };
    node = await QuorateNode.open({
      config: loadConfig({
        flags: { ...first, ...addresses, ...flags },
        environment: {},
        file: undefined,
      }),
      log: silentLog,
      clock: systemClock,
      onIdentity: () => undefined,
      restart: () => undefined,
      onFatal: (error) => {
        throw error;
      },
    });
  }

  /**
   * Returns the first data that the port sends, or an empty string if it closes the connection
   * silently.
   */
  function answerTo(socket: Socket, name: PortName): Promise<string> {
    return new Promise((resolve) => {
      socket.on('error', () => undefined);
      socket.once('data', (piece) => {
        resolve(piece.toString('latin1'));
        socket.destroy();
      });
      socket.once('close', () => {
        resolve('');
      });
      socket.write(greetings[name]);
    });
  }

  function overTls(name: PortName, credentials = {}): Promise<string> {
    const { ca } = pemOf(certificates.anyNode);
    const ALPNProtocols = name === 'client' ? ['h2'] : [];
    const options = { port: ports[name], ca, servername: 'node.quorate', ALPNProtocols };
    return answerTo(connect({ ...options, ...credentials }), name);
  }

  const plain = (name: PortName): Promise<string> =>
    answerTo(connectPlain(ports[name], '127.0.0.1'), name);

  for (const http2 of ['node', 'lean'])
    it(`serve clients over TLS, except the node-to-node port, which requires a node certificate (--http2 ${http2})`, async () => {
      await open({ tls: certificates.anyNode, http2 });
      const oldDays = { fromMs: Date.now() - 2 * 86_400_000, days: 1 };
      const foreignPair = pemOf(await foreign.node());
      const callers = {
        node: pemOf(certificates.anyNode),
        none: {},
        user: pemOf(await certificates.user('alice')),
        expired: pemOf(await certificates.node('node.quorate', [], oldDays)),
        wildcard: pemOf(await certificates.node('*.quorate')),
        foreign: { cert: foreignPair.cert, key: foreignPair.key },
      };
      for (const [caller, credentials] of Object.entries(callers))
        for (const name of portNames) {
          const answer = await overTls(name, credentials);
          if (name !== 'peer' || caller === 'node') assert.match(answer, answers[name], caller);
          else assert.equal(answer, '', `${caller} at the peer port`);
        }
    });

  it('reject plaintext connections, with an error about TLS if the protocol allows one', async () => {
    await open({ tls: certificates.anyNode });
    assert.match(await plain('client'), /takes only connections with TLS/);
    assert.match(await plain('redis'), /^-ERR .*TLS\r\n$/);
    assert.match(await plain('http'), /^HTTP\/1.1 400 [^]*use https/);
    assert.equal(await plain('peer'), '');
  });

  for (const http2 of ['node', 'lean'])
    it(`serve both TLS and plaintext while a cluster migrates to TLS (--http2 ${http2})`, async () => {
      await open({ tls: certificates.anyNode, tlsMode: 'prefer', http2 });
      for (const name of portNames) {
        assert.match(await plain(name), answers[name]);
        assert.match(await overTls(name, pemOf(certificates.anyNode)), answers[name]);
      }
    });

  it('close immediately at shutdown, even with open connections', async () => {
    await open({ tls: certificates.anyNode });
    const silent = portNames.map((name) => connectPlain(ports[name], '127.0.0.1'));
    const ended = silent.map(
      (socket) => new Promise((resolve) => socket.on('error', resolve).on('close', resolve)),
    );
    await overTls('http');
    const begun = Date.now();
    await node?.close();
    node = undefined;
    await Promise.all(ended);
    assert.ok(Date.now() - begun < 8000, 'waits for no handshake');
  });
});
