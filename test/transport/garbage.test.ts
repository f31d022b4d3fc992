import { once } from 'node:events';
import { connect } from 'node:net';
import { expect } from 'chai';
import { MiB } from '../../src/runtime/bytes.js';
import { FrameKind, encodeFrame } from '../../src/transport/frame.js';
import { SimRandom } from '../sim/random.js';
import { cases } from '../support/cases.js';
import { host, numbered, openSockets, Stage, until, type TestNode } from './fixture.js';

describe('invalid input on the node-to-node port', () => {
  let stage = new Stage();
  beforeEach(() => {
    stage = new Stage();
  });
  afterEach(() => stage.close());

  async function expectStillServing(one: TestNode, two: TestNode): Promise<void> {
    const before = two.receiver.frames.length;
    await until('it is connected', () => one.isConnected(2));
    one.send(2, 1, numbered(1));
    await until('a message arrives', () => two.receiver.frames.length > before);
  }

  it('neither stops the node nor leaks a socket over many connections', async function () {
    this.timeout(600_000);
    const random = new SimRandom(20_261_121);
    // The silent connections end by this timeout. The nodes' own handshakes are repeated if they miss it.
    const [one, two] = await stage.pair({ handshakeMsMax: 300 });
    const before = openSockets();
    const visit = async (): Promise<void> => {
      const socket = connect({ host, port: two.port });
      socket.on('error', () => undefined);
      const bytes = Buffer.from(
        Array.from({ length: random.integer(0, 59) }, () => random.integer(0, 255)),
      );
      // Some connections stay silent, some close at once, and the rest send data.
      if (random.integer(0, 9) === 0) socket.once('connect', () => socket.destroy());
      else if (random.integer(0, 99) > 0) socket.end(bytes);
      socket.resume();
      await once(socket, 'close');
    };
    let left = cases(10_000);
    const visitor = async (): Promise<void> => {
      while (left-- > 0) await visit();
    };
    await Promise.all(Array.from({ length: 100 }, visitor));
    await until('all sockets are gone', () => openSockets() <= before, openSockets);
    await expectStillServing(one, two);
    expect(one.receiver.breaks + two.receiver.breaks).to.equal(0);
  });

  it('is rejected before it is buffered if it announces a huge frame', async () => {
    const node = await stage.node(1, { peers: { 2: 1 } });
    const peer = await stage.rawPeer(node.port);
    const head = Buffer.alloc(8);
    head.writeUInt32BE(300 * MiB);
    peer.socket.write(head);
    await until('it is closed', () => peer.closed);
    expect(node.figure('malformed')).to.equal(1);
    expect(node.figure('bytesIn')).to.equal(8);
  });

  it('ties up at most 256 sockets with connections that never send a handshake, and real peers can still connect', async () => {
    const two = await stage.node(2, { peers: { 1: 1 } });
    const strangers = await Promise.all(Array.from({ length: 400 }, () => stage.rawPeer(two.port)));
    const open = (): number => strangers.filter(({ closed }) => !closed).length;
    await until('the oldest are closed', () => open() === 256, open);
    expect(strangers.slice(0, 144).every(({ closed }) => closed)).to.equal(true);
    const one = await stage.node(1, { peers: { 2: two.port } });
    await expectStillServing(one, two);
    // A peer that has completed the handshake is not evicted by further silent connections.
    const others = await Promise.all(Array.from({ length: 300 }, () => stage.rawPeer(two.port)));
    await until('the oldest are closed', () => others.filter((each) => each.closed).length === 44);
    await expectStillServing(one, two);
    expect(one.receiver.breaks).to.equal(0);
  });

  it('from an identified peer, inside well-formed frames, is dropped or closes the connection', async () => {
    const seed = 4711;
    const random = new SimRandom(seed);
    const node = await stage.node(1, { peers: { 2: 1 } });
    for (let visit = 0; visit < 200; visit++) {
      const peer = await stage.rawPeer(node.port);
      const purpose = visit % 2 === 0 ? 'raft' : 'snapshot';
      peer.hello({ purpose });
      for (let n = 0; n < 5; n++) {
        const kind = random.integer(0, 8) as FrameKind;
        const body = Array.from({ length: random.integer(0, 79) }, () => random.integer(0, 255));
        // Give every second message a fixed version byte and a random type.
        if (n % 2 === 0) body.splice(0, 2, 1, random.integer(0, 13));
        peer.socket.write(encodeFrame(kind, Buffer.from(body)));
      }
      peer.send(FrameKind.hello);
      await until(`it is closed (seed ${seed}, visit ${visit})`, () => peer.closed);
    }
    expect(node.figure('malformed')).to.equal(200);
  });
});
