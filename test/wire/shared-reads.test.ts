import { once } from 'node:events';
import { connect, createServer, type AddressInfo, type Server, type Socket } from 'node:net';
import { setFlagsFromString } from 'node:v8';
import { runInThisContext } from 'node:vm';
import { expect } from 'chai';
import { MiB } from '../../src/runtime/bytes.js';
import { enableSharedReads } from '../../src/wire/shared-reads.js';
import { seededBytes } from '../support/seeded-random.js';

const isSwitched = (socket: Socket): boolean => Object.hasOwn(socket, 'pause');

describe('sockets that share one read buffer', () => {
  let server: Server;
  let open: Socket[];

  beforeEach(async () => {
    open = [];
    server = createServer({ allowHalfOpen: true }).listen(0, '127.0.0.1');
    await once(server, 'listening');
  });

  // The server closes only if it has seen each of its connections end.
  afterEach(async () => {
    for (const socket of open) socket.destroy();
    await once(server.close(), 'close');
  });

  async function accept(): Promise<readonly [client: Socket, accepted: Socket]> {
    const client = connect((server.address() as AddressInfo).port, '127.0.0.1');
    const [[accepted]] = await Promise.all([
      once(server, 'connection') as Promise<[Socket]>,
      once(client, 'connect'),
    ]);
    open.push(client);
    return [client, accepted];
  }

  async function pair(): Promise<readonly [client: Socket, shared: Socket]> {
    const [client, shared] = await accept();
    enableSharedReads(shared);
    open.push(shared);
    expect(isSwitched(shared), 'this Node.js has the expected internals').to.equal(true);
    return [client, shared];
  }

  it('delivers each socket its own bytes in order, however the sockets are paused', async () => {
    const pairs = [await pair(), await pair()];
    await Promise.all(
      pairs.map(async ([client, shared]) => {
        const sent = seededBytes(4 * MiB);
        const pieces: Buffer[] = [];
        shared.on('data', (piece) => {
          if (pieces.push(piece) % 3 > 0) return;
          shared.pause();
          setTimeout(() => shared.resume(), 1);
        });
        client.end(sent);
        await once(shared, 'end');
        expect(Buffer.concat(pieces).equals(sent)).to.equal(true);
      }),
    );
  });

  it('reads only a bounded amount from a paused socket', async () => {
    const [[client, paused], [other, flowing]] = [await pair(), await pair()];
    paused.pause();
    for (const each of [client, other]) each.end(Buffer.alloc(16 * MiB));
    await once(flowing.resume(), 'end');
    expect(paused.bytesRead).to.be.within(1, MiB);
  });

  it('stops reading while much data is buffered, however often the socket is resumed', async () => {
    const [client, shared] = await pair();
    shared.on('data', () => shared.pause()).pause();
    client.setNoDelay();
    for (let n = 1; n <= 50; n++) {
      client.write('x');
      while (shared.bytesRead < n) await new Promise(setImmediate);
    }
    client.write(Buffer.alloc(16 * MiB));
    for (let n = 0; n < 40; n++) {
      await once(shared.resume(), 'data');
      await new Promise(setImmediate);
    }
    expect(shared.readableLength).to.be.below(MiB);
  });

  it('gives all sockets the same hidden class, without which every access to them is slow', async () => {
    const [[, first], [, second]] = [await pair(), await pair()];
    setFlagsFromString('--allow-natives-syntax');
    const check = runInThisContext('(a, b) => %HasFastProperties(a) && %HaveSameMap(a, b)') as (
      ...sockets: Socket[]
    ) => boolean;
    expect(check(first, second)).to.equal(true);
  });

  it('detects a connection reset on a paused socket', async () => {
    const [client, shared] = await pair();
    shared.pause();
    client.resetAndDestroy();
    expect(await once(shared, 'error')).to.have.nested.property('0.code', 'ECONNRESET');
  });

  it('allows writing after the client has half-closed the connection', async () => {
    const [client, shared] = await pair();
    client.end();
    await once(shared.resume(), 'end');
    await new Promise(setImmediate);
    shared.end('late');
    expect(String(await once(client, 'data'))).to.equal('late');
  });

  it('leaves a socket that has already read data as it is, instead of switching it to the shared buffer', async () => {
    const [client, accepted] = await accept();
    open.push(accepted);
    client.write('first');
    await once(accepted, 'readable');
    enableSharedReads(accepted);
    expect(isSwitched(accepted)).to.equal(false);
  });
});
