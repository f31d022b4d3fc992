import { spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { connect as connectHttp2, type ClientHttp2Session } from 'node:http2';
import { connect as connectPlain, type Socket } from 'node:net';
import { join } from 'node:path';
import { connect as connectTls, createSecureContext, type SecureContext } from 'node:tls';
import { expect } from 'chai';
import { KiB, MiB } from '../../../src/runtime/bytes.js';
import { LocalCluster, type LocalNode } from '../../../src/testing/local-cluster.js';
import { QuorateClient } from '../../../src/client/index.js';
import { Certificates, pemOf } from '../../auth/certificates.js';
import { bytes } from '../support/fixture.js';

const filesMax = 1024;
const memoryBytesMax = 1024 * MiB;
/**
 * This script runs in the node's process before the server starts, and lowers its resource limits. The
 * limit on data also counts address space that is only reserved, such as 512 MiB for compiled code on
 * Node.js 24. A container does not count that, so it is added.
 */
const setLimits = `import { execFileSync } from 'node:child_process';
  import { readFileSync } from 'node:fs';
  const [, dataKib] = /VmData:\\s+(\\d+)/.exec(readFileSync('/proc/self/status', 'utf8'));
  const reservedBytes = Math.max(0, dataKib * ${KiB} - process.memoryUsage.rss());
  const limits = ['--nofile=${filesMax}', '--data=' + (${memoryBytesMax} + reservedBytes)];
  execFileSync('prlimit', ['--pid', String(process.pid), ...limits]);`;

const portOf = (address = ''): number => Number(address.split(':').at(-1));

describe('a node with 1,024 file descriptors and 1 GiB of memory, flooded by anonymous clients (D76, D77)', function () {
  this.timeout(120_000);
  let certificates: Certificates | undefined;
  let cluster: LocalCluster;
  let node: LocalNode;
  let ann: string;
  let anonymous: SecureContext;
  /**
   * These connections present a certificate before the first flood, and stay idle until it is over.
   */
  let early: Socket;
  let earlyChannel: ClientHttp2Session;
  const flood: { destroy(): void }[] = [];

  before(async function () {
    if (spawnSync('prlimit', ['--version']).status !== 0) this.skip();
    certificates = await Certificates.make();
    ann = await certificates.user('ann');
    anonymous = createSecureContext({ ca: pemOf(ann).ca });
    cluster = await LocalCluster.start({
      nodes: 1,
      basePort: 0,
      redis: true,
      directory: join(certificates.directory, 'cluster'),
      // A node would choose this engine memory in a container of 1 GiB, but does not see `prlimit`.
      flags: { tls: certificates.anyNode, 'segment-mib': '1', 'engine-memory-mib': '128' },
      execArguments: ['--import', `data:text/javascript,${encodeURIComponent(setLimits)}`],
    });
    node = cluster.node(1);
    const admin = new QuorateClient({ endpoints: cluster.endpoints, tls: certificates.anyNode });
    const role = { name: 'all', read: [''], write: [''], backup: false, operate: true };
    await admin.changeCluster({ kind: 'setRole', ...role });
    await admin.changeCluster({ kind: 'setUser', name: 'ann', roles: ['all'] });
    await admin.changeCluster({ kind: 'enableRights', enabled: true });
    admin.close();
    early = dial(node.redisAddress, createSecureContext(pemOf(ann)));
    earlyChannel = connectHttp2('https://node.quorate', {
      createConnection: () => dial(node.clientAddress, createSecureContext(pemOf(ann))),
    });
    // The node triggers both events after the handshake.
    await Promise.all([once(earlyChannel, 'remoteSettings'), once(early, 'session')]);
  });
  afterEach(() => {
    for (const each of flood.splice(0)) each.destroy();
  });
  after(async () => {
    if (certificates === undefined) return;
    early.destroy();
    earlyChannel.destroy();
    await cluster.stop();
    certificates.remove();
  });

  function dial(address: string | undefined, secureContext = anonymous): Socket {
    const to = { host: '127.0.0.1', port: portOf(address), servername: 'node.quorate' };
    return connectTls({ ...to, secureContext, ALPNProtocols: ['h2', 'http/1.1'] }).on(
      'error',
      // The node may close any connection of a flood.
      () => undefined,
    );
  }

  function ask(socket: Socket, text: string): Promise<string> {
    return new Promise((resolve) => {
      const onClose = (): void => {
        resolve('closed');
      };
      socket.once('close', onClose).once('data', (reply) => {
        socket.off('close', onClose);
        resolve(String(reply));
      });
      socket.write(text);
    });
  }

  /**
   * Opens connections, 50 at a time, and keeps them open. `open` calls `done` when its connection
   * is set up.
   */
  async function openMany(count: number, open: (done: () => void) => Socket): Promise<void> {
    const openOne = (): Promise<void> =>
      new Promise((resolve) => flood.push(open(resolve).once('close', resolve).resume()));
    for (let opened = 0; opened < count; opened += 50)
      await Promise.all(Array.from({ length: 50 }, openOne));
  }

  function residentBytesMax(): number {
    const status = readFileSync(`/proc/${cluster.pid(1)}/status`, 'utf8');
    return Number(/VmHWM:\s+(\d+)/.exec(status)?.[1]) * KiB;
  }

  /**
   * Checks that users are still served. The writes fill several Raft log segments, each of which
   * needs a file descriptor.
   */
  async function expectService(): Promise<void> {
    const value = 'x'.repeat(512 * KiB);
    const set = `*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$${value.length}\r\n${value}\r\n`;
    const user = createSecureContext(pemOf(ann));
    const late = [dial(node.redisAddress, user), dial(node.redisPlainAddress, user)];
    const probe = dial(node.httpAddress);
    flood.push(...late, probe);
    for (const socket of [early, ...late])
      for (let n = 0; n < 2; n++) expect(await ask(socket, set)).to.equal('+OK\r\n');
    expect(await ask(probe, 'GET /readyz HTTP/1.1\r\nhost: n\r\n\r\n')).to.match(/^HTTP\/1.1 200/);
    const client = new QuorateClient({ endpoints: cluster.endpoints, tls: ann, timeoutMs: 20_000 });
    flood.push({
      destroy: () => {
        client.close();
      },
    });
    await client.put({ key: bytes('k'), value: bytes(value) });
    cluster.assertRunning();
    expect(earlyChannel.destroyed).to.equal(false);
    expect(residentBytesMax()).to.be.below(memoryBytesMax / 2);
  }

  it('serves users despite 1,100 idle connections to each port', async () => {
    const { clientAddress, peerAddress, httpAddress, redisAddress, redisPlainAddress } = node;
    for (const address of [
      clientAddress,
      peerAddress,
      httpAddress,
      redisAddress,
      redisPlainAddress,
    ])
      await openMany(1100, (done) =>
        connectPlain(portOf(address), '127.0.0.1', done).on('error', done),
      );
    await expectService();
  });

  it('serves users despite 1,050 connections that stall after their handshake', async () => {
    for (const [address, text] of [
      [node.clientAddress, 'PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0'],
      [node.httpAddress, 'GET /metrics HTTP/1.1\r\n'],
      [node.redisAddress, `*2\r\n$4\r\nAUTH\r\n$16000\r\n${'x'.repeat(15_000)}`],
    ] as const)
      await openMany(350, (done) => {
        const socket = dial(address);
        socket.write(text, done);
        return socket;
      });
    await expectService();
  });

  it('serves users despite 100 incomplete Redis commands of 4 MB', async () => {
    const argument = `$1000000\r\n${'x'.repeat(1_000_000)}\r\n`;
    const unfinished = Buffer.from(`*6\r\n$4\r\nMSET\r\n${argument.repeat(4)}`);
    await openMany(100, (done) => {
      const socket = dial(node.redisAddress);
      socket.write(unfinished, done);
      return socket;
    });
    await expectService();
  });

  it('closes an HTTP connection with thousands of pipelined requests', async () => {
    const requests = 'GET /healthz HTTP/1.1\r\nhost: n\r\n\r\n'.repeat(2000);
    expect(await ask(dial(node.httpAddress), requests)).to.equal('closed');
  });

  it('limits how many rejected connections to its node-to-node port it logs', async () => {
    const startMs = performance.now();
    await openMany(500, () =>
      connectPlain(portOf(node.peerAddress), '127.0.0.1')
        .on('error', () => undefined)
        .end('x'),
    );
    const lines = cluster.logTail(1, 1000).match(/refused a peer/g) ?? [];
    expect(lines.length).to.be.within(1, 10 * (2 + (performance.now() - startMs) / 1000));
  });

  /**
   * Starts RPCs whose message is one byte shorter than announced. Resolves when the node has read
   * or rejected them all.
   */
  async function beginCalls(path: string, count: number, size: number): Promise<void> {
    const unfinished = Buffer.alloc(5 + size);
    unfinished.writeUInt32BE(size + 1, 1);
    const session = connectHttp2('https://node.quorate', {
      createConnection: () => dial(node.clientAddress),
      maxSessionMemory: 1024,
    });
    flood.push(session.on('error', () => undefined));
    const begin = (): Promise<unknown> =>
      new Promise((resolve) => {
        session
          .request({ ':method': 'POST', ':path': path, 'content-type': 'application/grpc' })
          .on('error', resolve)
          .on('close', resolve)
          .on('response', resolve)
          .write(unfinished, resolve);
      });
    await Promise.all(Array.from({ length: count }, begin));
  }

  it('serves users despite large or numerous health checks that never complete', async () => {
    const path = '/grpc.health.v1.Health/Check';
    await beginCalls(path, 100, 4_000_000);
    for (let n = 0; n < 10; n++) await beginCalls(path, 500, 1000);
    await expectService();
  });
});
