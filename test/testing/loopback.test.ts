import { expect } from 'chai';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { connect, createServer, type AddressInfo, type Server, type Socket } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';
import { LoopbackNetwork } from '../../src/testing/network/loopback.js';
import { FaultUnavailableError } from '../../src/testing/network/network.js';
import { host, parsePort } from '../../src/testing/ports.js';
import { itWithAllCases } from '../support/cases.js';

async function waitUntil(what: string, isDone: () => boolean | Promise<boolean>): Promise<void> {
  const deadline = performance.now() + 10_000;
  while (!(await isDone())) {
    if (performance.now() > deadline) throw new Error(`not within 10 s: ${what}`);
    await sleep(5);
  }
}

describe('the fault-injecting loopback network of test clusters', function () {
  this.timeout(30_000);
  let network: LoopbackNetwork;
  /** The server plays node 2, and `received` collects what reaches it. */
  let server: Server;
  let received: string;
  let proxyPort: number;

  beforeEach(async function () {
    network = new LoopbackNetwork();
    received = '';
    server = createServer((socket) => {
      socket.on('data', (chunk) => (received += chunk.toString()));
      socket.on('error', () => socket.destroy());
    });
    await once(server.listen(0, host), 'listening');
    const address = `${host}:${(server.address() as AddressInfo).port}`;
    const { advertisedPeerAddress } = await network.attachNode(2, {
      clientAddress: address,
      peerAddress: address,
      httpAddress: address,
      redisAddress: undefined,
      redisPlainAddress: undefined,
    });
    proxyPort = parsePort(advertisedPeerAddress);
    if (network.cannotCut !== undefined) this.skip();
  });

  afterEach(async () => {
    await network.close();
    server.close();
  });

  /** Sends through the proxy. The connection ends when the network closes. */
  function send(text: string): Socket {
    const socket = connect(proxyPort, host);
    socket.on('error', () => socket.destroy()).write(text);
    return socket.resume();
  }

  async function becomeNode1(): Promise<void> {
    network.registerProcess(1, process.pid);
    // The worker handles requests in order, so this reply proves that it knows the process.
    await network.countAffected();
  }

  const waitUntilHeld = (): Promise<void> =>
    waitUntil('the bytes are held', async () => (await network.countAffected()) > 0);

  it('holds back traffic on a cut link between nodes until the link heals, and still lets client traffic through', async () => {
    await network.cut([{ from: 1, to: 2 }]);
    send('client');
    await waitUntil('the client is heard', () => received === 'client');
    await becomeNode1();
    send(' node');
    await waitUntilHeld();
    expect(received).to.equal('client');
    await network.cut([]);
    await waitUntil('the held bytes arrive', () => received === 'client node');
  });

  it('blocks traffic only in the given direction when a link is cut one way', async () => {
    await becomeNode1();
    await network.cut([{ from: 2, to: 1 }]);
    send('node');
    await waitUntil('the bytes arrive', () => received === 'node');
    expect(await network.countAffected()).to.equal(0);
  });

  it('delays the bytes of a throttled node, and releases them when the limit is removed', async () => {
    await becomeNode1();
    await network.throttle([1], 1);
    // At 1 kbit/s these bytes would take 80 s.
    send('x'.repeat(10_000));
    await waitUntilHeld();
    expect(received).to.equal('');
    await network.throttle([], 0);
    await waitUntil('the delayed bytes arrive', () => received.length === 10_000);
  });

  it('delivers the last bytes of a delayed connection after their sender has closed it', async () => {
    await becomeNode1();
    await network.shape([
      { from: 2, to: 1, delayMs: 100, jitterMs: 10, kilobitsPerSecond: Infinity },
    ]);
    server.on('connection', (socket) => socket.once('data', () => socket.end('reply')));
    let reply = '';
    await once(
      send('request').on('data', (chunk) => (reply += chunk.toString())),
      'close',
    );
    expect(reply).to.equal('reply');
  });

  itWithAllCases('keeps relaying while the main thread is blocked', async () => {
    // With the server closed, only a running proxy can end the child's connection.
    await once(server.close(), 'close');
    const script = `require('net').connect(${proxyPort}, '${host}')
      .on('error', () => {}).on('close', () => console.log('closed')).resume()`;
    const output = execFileSync(process.execPath, ['-e', script], { timeout: 20_000 });
    expect(output.toString()).to.equal('closed\n');
  });

  it('throws FaultUnavailableError for a fault that this machine cannot inject, but still accepts a request to heal all links', async () => {
    const withoutProc = new LoopbackNetwork(false);
    const results = await Promise.allSettled([
      withoutProc.cut([{ from: 1, to: 2 }]),
      withoutProc.throttle([1], 64),
      withoutProc.dropPackets(),
      withoutProc.cut([]),
    ]);
    await withoutProc.close();
    const unavailable = results.map(
      (result) => result.status === 'rejected' && result.reason instanceof FaultUnavailableError,
    );
    expect(unavailable).to.deep.equal([true, true, true, false]);
    expect(results[3].status).to.equal('fulfilled');
  });
});
