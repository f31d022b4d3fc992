import { once } from 'node:events';
import { connect, createServer, type AddressInfo, type Socket } from 'node:net';
import type { Duplex } from 'node:stream';
import { buffer } from 'node:stream/consumers';
import { setImmediate as nextTick } from 'node:timers/promises';
import { expect } from 'chai';
import { Slab } from '../../../src/api/http2/frame-sender.js';
import { frameHeaderBytes, FrameType } from '../../../src/api/http2/frames.js';
import { defaultHttp2Limits } from '../../../src/api/http2/limits.js';
import { ServerConnection } from '../../../src/api/http2/server-connection.js';
import { systemClock } from '../../../src/runtime/clock.js';
import { enableSharedReads } from '../../../src/wire/shared-reads.js';
import { EchoService, hello, MemorySocket } from './raw-peer.js';

const { SETTINGS, WINDOW_UPDATE, GOAWAY, PING } = FrameType;

function listFrameTypes(bytes: Buffer): (number | undefined)[] {
  const types = [];
  for (let at = 0; at < bytes.length; at += frameHeaderBytes + bytes.readUIntBE(at, 3))
    types.push(bytes[at + 3]);
  return types;
}

function serve(socket: Duplex): ServerConnection {
  return new ServerConnection({
    socket,
    clock: systemClock,
    limits: defaultHttp2Limits,
    slab: new Slab(),
    onRequest: new EchoService().onRequest,
    onClosed: () => undefined,
  });
}

describe("the server's preface on an HTTP/2 connection that starts paused", () => {
  let socket: MemorySocket;
  let connection: ServerConnection;

  beforeEach(async () => {
    socket = new MemorySocket().pause();
    connection = serve(socket);
    await nextTick();
  });

  afterEach(() => {
    socket.destroy();
  });

  /** Resumes the socket, and returns the frame types of each write. */
  async function resume(): Promise<unknown> {
    socket.resume();
    await nextTick();
    return socket.sent.map(listFrameTypes);
  }

  it("shares a write with the acknowledgement of the client's SETTINGS", async () => {
    socket.push(hello);
    expect(await resume()).to.deep.equal([[SETTINGS, WINDOW_UPDATE, SETTINGS]]);
  });

  it('is sent to a client that waits for it', async () => {
    expect(await resume()).to.deep.equal([[SETTINGS, WINDOW_UPDATE]]);
  });

  it('precedes the GOAWAY of a connection error', async () => {
    socket.push('GET / HTTP/1.1\r\n\r\n');
    expect(await resume()).to.deep.equal([[SETTINGS, WINDOW_UPDATE, GOAWAY]]);
  });

  it('precedes the GOAWAY of a graceful shutdown', async () => {
    connection.beginGracefulShutdown();
    expect(await resume()).to.deep.equal([[SETTINGS, WINDOW_UPDATE, GOAWAY, PING]]);
  });
});

describe('an HTTP/2 client that half-closes while its socket is paused', () => {
  it("gets the server's preface and the acknowledgement of its SETTINGS", async () => {
    const server = createServer().listen(0, '127.0.0.1');
    await once(server, 'listening');
    const client = connect((server.address() as AddressInfo).port, '127.0.0.1').end(hello);
    const [socket] = (await once(server, 'connection')) as [Socket];
    server.close();
    enableSharedReads(socket);
    serve(socket.pause());
    // Wait for the data, and one more tick for the FIN behind them.
    while (socket.bytesRead < hello.length) await nextTick();
    await nextTick();
    socket.resume();
    expect(listFrameTypes(await buffer(client))).to.deep.equal([SETTINGS, WINDOW_UPDATE, SETTINGS]);
  });
});
