import { createServer } from 'node:net';
import { expect } from 'chai';
import { nodeId } from '../../raft/index.js';
import { KiB, MiB } from '../../src/runtime/bytes.js';
import { systemClock, type Clock } from '../../src/runtime/clock.js';
import { dialPlain, type Dial } from '../../src/runtime/network/dial.js';
import { FrameKind, encodeFrame } from '../../src/transport/frame.js';
import { ManualClock } from '../support/manual-clock.js';
import {
  advanceUntil,
  bulky,
  atEndOfTick,
  host,
  numbered,
  numberOf,
  openSockets,
  testLimits,
  Stage,
  until,
  type FakePeer,
  type TestNode,
} from './fixture.js';

/** The limit in the tests of silence, which is 16 pings. */
const silenceMsMax = 400;

describe('the node-to-node transport over TCP', () => {
  let stage = new Stage();
  beforeEach(() => {
    stage = new Stage();
  });
  afterEach(() => stage.close());

  /** Starts node 1 and connects it to a fake peer that the test controls. */
  async function withFakePeer(
    options: Parameters<Stage['node']>[1] = {},
  ): Promise<readonly [TestNode, FakePeer]> {
    const fake = await stage.fakePeer();
    const node = await stage.node(1, { ...options, peers: { 2: fake.port } });
    await until('it is connected', () => node.isConnected(2));
    return [node, fake];
  }

  it('warns once a minute of a peer whose name does not resolve', async () => {
    const clock = new ManualClock();
    let failures = 0;
    // A name with an empty label fails without a question to any name server.
    const dial: Dial = ({ port }) =>
      dialPlain({ host: 'no..name', port }).once('close', () => failures++);
    const node = await stage.node(1, { clock, dial, peers: { 2: 1 } });
    node.addresses.set(nodeId(2), { host: 'no..name', port: 1 });
    await advanceUntil(clock, 'it has failed repeatedly', () => failures >= 4);
    const warnings = node.lines.filter(({ text }) => text.includes('does not resolve'));
    expect(warnings.map(({ level }) => level)).to.deep.equal(['warn']);
    expect(warnings[0]?.text).to.contain('"peer":2,"host":"no..name"');
  });

  describe('messages', () => {
    it('are sent in order as one frame per event-loop tick, even for 64 groups', async () => {
      const [one, two] = await stage.pair();
      for (let group = 0; group < 64; group++) one.send(2, group, numbered(1000 + group));
      await until('they are there', () => two.receiver.messages.length >= 64);
      expect(two.receiver.frames).to.have.length(1);
      const expected = Array.from({ length: 64 }, (_, group) => [group, 1000 + group]);
      const received = two.receiver.messages.map((each) => [each.group, numberOf(each)]);
      expect(received).to.deep.equal(expected);
      expect([one.figure('framesOut'), one.figure('messagesOut')]).to.deep.equal([1, 64]);
      expect([two.figure('framesIn'), two.figure('messagesIn')]).to.deep.equal([1, 64]);
    });

    it('arrive in order across many event-loop ticks', async () => {
      const [one, two] = await stage.pair();
      let sent = 0;
      for (let turn = 0; turn < 300; turn++) {
        for (let n = 0; n <= turn % 5; n++) one.send(2, 1, numbered(++sent));
        await atEndOfTick();
      }
      await until('they are there', () => two.receiver.messages.length >= sent);
      const received = two.receiver.messages.map(numberOf);
      expect(received).to.deep.equal(Array.from({ length: sent }, (_, n) => n + 1));
      expect(two.receiver.frames).to.have.length(300);
    });

    it('are split into several frames if they exceed the frame size limit', async () => {
      const [one, two] = await stage.pair({ queueBytesMax: 512 * MiB });
      for (let index = 1; index <= 4; index++) one.send(2, 1, bulky(17 * MiB, index));
      await until('they are there', () => two.receiver.messages.length >= 4);
      expect(two.receiver.frames.map((frame) => frame.length)).to.deep.equal([1, 1, 1, 1]);
      const same = two.receiver.messages.map(({ message }, n) => {
        const [was, is] = [bulky(17 * MiB, n + 1), message].map((each) =>
          each.type === 'append' ? (each.entries[0]?.data ?? []) : [],
        );
        return Buffer.compare(Buffer.from(was ?? []), Buffer.from(is ?? [1])) === 0;
      });
      expect(same).to.deep.equal([true, true, true, true]);
    });

    it('R80: overtake appends, which keep their order and take turns by group', async () => {
      const [one, two] = await stage.pair();
      for (let index = 1; index <= 4; index++) one.send(2, 1, bulky(MiB, index));
      for (let repeat = 0; repeat < 3; repeat++) one.send(2, 2, bulky(10));
      one.send(2, 1, bulky(10, 5));
      one.send(2, 1, numbered(7));
      await until('they are there', () => two.receiver.messages.length >= 7);
      const order = two.receiver.messages.map(({ group, message }) =>
        message.type === 'append' ? `${group}.${message.prevIndex + 1}` : message.type,
      );
      expect(order).to.deep.equal(['1.1', 'heartbeat', '1.2', '2.1', '1.3', '1.4', '1.5']);
    });

    it('are dropped and counted if there is no connection', async () => {
      const node = await stage.node(1, { peers: { 2: 1 } });
      node.send(2, 1, numbered(1));
      node.send(3, 1, numbered(2));
      expect(node.figure('messagesDropped')).to.equal(2);
      expect(node.figure('framesOut')).to.equal(0);
    });

    it('wait in a bounded queue if the peer does not read, and are dropped once the queue is full', async () => {
      const queueBytesMax = 2 * MiB;
      const [node, fake] = await withFakePeer({
        limits: { queueBytesMax, pingEveryMs: 1000 },
      });
      fake.peers[0]?.socket.pause();
      const bytes = 128 * KiB;
      let queuedMost = 0;
      for (let turn = 0; turn < 250; turn++) {
        node.send(2, 1, bulky(bytes, turn + 1));
        await atEndOfTick();
        queuedMost = Math.max(queuedMost, node.figure('queuedBytes'));
      }
      // 31 MiB were sent. The kernel takes some of them; one frame may go over the limit.
      expect(queuedMost).to.be.within(queueBytesMax, queueBytesMax + bytes + KiB);
      expect(node.figure('messagesDropped')).to.be.above(50);
      fake.peers[0]?.socket.resume();
      await until('the queue is empty', () => node.figure('queuedBytes') === 0);
      expect(node.figure('messagesDropped') + node.figure('messagesOut')).to.equal(250);
    });

    it('measure the round-trip time and the clock offset of a peer', async () => {
      const [clock, ahead] = [new ManualClock(), new ManualClock()];
      ahead.wallOffsetMs += 5000;
      const two = await stage.node(2, { clock: ahead, peers: { 1: 1 } });
      const wire = await stage.wire(() => two.port);
      // Everything that node 1 sends takes 2 ms to arrive.
      wire.damage = (piece) => {
        for (const each of [clock, ahead]) each.stall(2);
        return piece;
      };
      const one = await stage.node(1, { clock, peers: { 2: wire.port } });
      const state = (): ReturnType<typeof one.transport.peers>[number] | undefined =>
        one.transport.peers()[0];
      await until('it was probed', () => (state()?.roundTripUs ?? 0) > 0);
      expect(state()?.wallMs).to.be.closeTo(clock.wallMs() + 5000, 2);
      expect(state()?.roundTripUs).to.equal(2000);
    });

    it("D70: report a peer's wall clock independently of the local one, and only while connected", async () => {
      let offsetMs = 0;
      const clock: Clock = { ...systemClock, wallMs: () => Date.now() + offsetMs };
      const two = await stage.node(2, { peers: { 1: 1 } });
      const one = await stage.node(1, { clock, peers: { 2: two.port } });
      await until('it is connected', () => one.isConnected(2));
      offsetMs = 3_600_000;
      expect(one.transport.peers()[0]?.wallMs).to.be.closeTo(Date.now(), 10_000);
      await two.transport.close();
      await until('it is gone', () => !one.isConnected(2));
      expect(one.transport.peers()[0]?.wallMs).to.equal(undefined);
    });
  });

  it('tell peers when the disk is nearly full', async () => {
    const [one, two] = await stage.pair();
    two.transport.isDiskFull = true;
    await until('node 1 knows', () => one.transport.isDiskFullAt(two.id));
    expect(two.transport.isDiskFullAt(one.id)).to.equal(false);
    two.transport.isDiskFull = false;
    await until('node 1 knows better', () => !one.transport.isDiskFullAt(two.id));
  });

  it("report the node's Redis address to its peers while it has one", async () => {
    const [one, two] = await stage.pair();
    const address = (): unknown => one.transport.peers()[0]?.redisAddress;
    two.transport.redisAddress = '[::1]:7379';
    two.transport.ledShards = () => [3, 70_000];
    await until('node 1 knows', () => address() !== undefined);
    expect(address()).to.deep.equal({ host: '::1', port: 7379 });
    expect(one.transport.peers()[0]?.ledShards).to.deep.equal([3, 70_000]);
    two.transport.redisAddress = '';
    await until('node 1 knows better', () => address() === undefined);
    two.transport.redisAddress = 'two:7379';
    await until('node 1 knows the next', () => address() !== undefined);
    await two.transport.close();
    await until('the connection has ended', () => !one.isConnected(2));
    expect(address()).to.equal(undefined);
    expect(one.transport.peers()[0]?.ledShards).to.deep.equal([]);
  });

  describe('a connection to a peer', () => {
    it('is restored after a restart of the peer, and carries messages again', async () => {
      const [one, two] = await stage.pair();
      const { port } = two;
      await two.transport.close();
      await until('node 1 knows', () => one.receiver.breaks === 1);
      expect(one.isConnected(2)).to.equal(false);
      const again = await stage.node(2, { port, peers: { 1: one.port } });
      await until('both are connected', () => one.isConnected(2) && again.isConnected(1));
      one.send(2, 1, numbered(7));
      again.send(1, 1, numbered(8));
      await until(
        'both hear',
        () => one.receiver.frames.length + again.receiver.frames.length === 2,
      );
      expect(again.receiver.messages.map(numberOf)).to.deep.equal([7]);
    });

    it('is retried with randomized exponential backoff up to a limit', async () => {
      const pauses: number[] = [];
      const clock: Clock = {
        ...systemClock,
        after: (delayMs, fire) => {
          if (delayMs !== testLimits.handshakeMsMax) pauses.push(delayMs);
          return systemClock.after(delayMs, fire);
        },
      };
      const { port } = await closedPort();
      await stage.node(1, { clock, peers: { 2: port } });
      await until('it was tried nine times', () => pauses.length >= 9);
      const whole = [5, 10, 20, 40, 80, 80, 80, 80, 80];
      for (const [n, longest] of whole.entries()) {
        expect(pauses[n], `pause ${n}`).to.be.within(longest / 2, longest);
      }
      expect(new Set(pauses).size).to.be.above(3);
    });

    it('is closed if a bit flips in transit, and delivers no corrupt message before or after', async () => {
      const two = await stage.node(2, { peers: { 1: 1 } });
      const wire = await stage.wire(() => two.port);
      // After a damaged length, only the silence may end the connection.
      const one = await stage.node(1, { peers: { 2: wire.port }, limits: { silenceMsMax } });
      const sent: number[] = [];
      for (let round = 1; round <= 8; round++) {
        await until('it is connected', () => one.isConnected(2));
        // Keep sending before, during and after the corruption, until the connection is down.
        let next = round * 100_000;
        let pieces = 0;
        wire.damage = (piece) => {
          if (++pieces !== 3) return piece;
          const damaged = Buffer.from(piece);
          // Vary the position, so that the length, checksum, kind and body are each corrupted.
          const at = (round * 5) % piece.byteLength;
          damaged[at] = (damaged[at] ?? 0) ^ (1 << (round % 8));
          return damaged;
        };
        const breaks = one.receiver.breaks;
        await until('the connection is dropped', () => {
          sent.push(++next);
          one.send(2, 1, numbered(next));
          return one.receiver.breaks > breaks;
        });
      }
      wire.damage = (piece) => piece;
      await until('it is connected', () => one.isConnected(2));
      one.send(2, 1, numbered(999_999));
      await until('the last one arrives', () =>
        two.receiver.messages.some((m) => numberOf(m) === 999_999),
      );
      const received = two.receiver.messages.map(numberOf);
      const known = new Set([...sent, 999_999]);
      expect(received.filter((number) => !known.has(number))).to.deep.equal([]);
      expect(received).to.deep.equal([...received].sort((a, b) => a - b));
      expect(two.figure('malformed')).to.be.above(0);
    });

    it('is closed and reopened if the peer falls silent without closing it (half open)', async () => {
      const options = { clock: new ManualClock(), limits: { silenceMsMax } };
      const { clock } = options;
      const two = await stage.node(2, { ...options, peers: { 1: 1 } });
      const wire = await stage.wire(() => two.port);
      const one = await stage.node(1, { ...options, peers: { 2: wire.port } });
      await until('it is connected', () => one.isConnected(2));
      wire.silent = true;
      await advanceUntil(clock, 'node 1 notices', () => one.receiver.breaks === 1);
      expect(clock.monotonicMs()).to.be.within(silenceMsMax / 2, 2 * silenceMsMax);
      wire.silent = false;
      await advanceUntil(clock, 'it is connected again', () => one.isConnected(2));
      // The old socket of node 2 is now half open.
      one.send(2, 1, numbered(1));
      await until('messages arrive', () => two.receiver.messages.length === 1);
    });

    it('is closed by the accepting node if the connecting peer falls silent after the handshake', async () => {
      const clock = new ManualClock();
      const node = await stage.node(1, { clock, limits: { silenceMsMax }, peers: { 2: 1 } });
      const peer = await stage.rawPeer(node.port);
      peer.hello();
      await peer.reply();
      await advanceUntil(clock, 'node 1 closes it', () => peer.closed);
      expect(clock.monotonicMs()).to.be.within(silenceMsMax, 4 * silenceMsMax);
    });

    it('is not closed merely because this process was paused', async () => {
      const clock = new ManualClock();
      const [node, fake] = await withFakePeer({ clock, limits: { silenceMsMax } });
      await until('the first probe is answered', () => fake.peers[0]?.frames.length === 2);
      for (let stall = 1; stall <= 5; stall++) {
        clock.jump(60_000);
        await until('the probe is answered', () => fake.peers[0]?.frames.length === 2 + stall);
      }
      expect(node.receiver.breaks).to.equal(0);
      expect(fake.peers).to.have.length(1);
      // The connection is closed once pings go unanswered, however much time has passed.
      fake.answers = false;
      for (let probe = 0; probe <= silenceMsMax / testLimits.pingEveryMs; probe++)
        clock.jump(testLimits.pingEveryMs);
      await until('it is cut', () => node.receiver.breaks === 1);
    });

    it('stays open despite unanswered pings as long as the peer keeps reading queued data', async () => {
      const clock = new ManualClock();
      const [node, fake] = await withFakePeer({ clock, limits: { silenceMsMax } });
      fake.answers = false;
      const socket = fake.peers[0]?.socket;
      socket?.pause();
      const probes = silenceMsMax / testLimits.pingEveryMs;
      const fill = async (): Promise<void> => {
        while (node.figure('queuedBytes') < MiB) {
          node.send(2, 1, bulky(256 * KiB));
          await atEndOfTick();
        }
      };
      for (let probe = 0; probe < 2 * probes; probe++) {
        await fill();
        clock.jump(testLimits.pingEveryMs);
        socket?.resume();
        await until('the peer takes some', () => node.figure('queuedBytes') === 0);
        socket?.pause();
      }
      expect(node.receiver.breaks).to.equal(0);
      await fill();
      for (let probe = 0; probe < 2 * probes; probe++) clock.jump(testLimits.pingEveryMs);
      await until('it is cut when it takes none', () => node.receiver.breaks === 1);
    });
  });

  describe('a transport instance', () => {
    it('names the address and the remedy if its port is in use', async () => {
      const taken = createServer();
      await new Promise<void>((resolve) => taken.listen(0, host, resolve));
      const address = taken.address();
      const port = typeof address === 'object' ? (address?.port ?? 0) : 0;
      const failure = await stage.node(1, { port }).then(
        () => 'started',
        (error: unknown) => String(error),
      );
      expect(failure).to.include(`${host}:${port} is in use by another process`);
      expect(failure).to.include('choose another port with --peer-address');
      await new Promise((resolve) => taken.close(resolve));
    });

    it('does not swallow an exception from its message handler, so that the process crashes', async () => {
      const [one, two] = await stage.pair();
      const bug = new Error('invariant broken');
      two.receiver.onFrame = () => {
        // Throw only once, because a second exception would reach the test runner.
        two.receiver.onFrame = () => undefined;
        throw bug;
      };
      const caught = new Promise((resolve) => {
        const others = process.listeners('uncaughtException');
        process.removeAllListeners('uncaughtException');
        process.once('uncaughtException', (error) => {
          for (const other of others) process.on('uncaughtException', other);
          resolve(error);
        });
      });
      one.send(2, 1, numbered(1));
      expect(await caught).to.equal(bug);
      expect(two.figure('malformed')).to.equal(0);
    });

    it('leaves no socket and no connection attempt when it is closed', async () => {
      const before = openSockets();
      const [one, two] = await stage.pair();
      let pending = 0;
      const clock: Clock = {
        ...systemClock,
        after: (delayMs, fire) => {
          const cancel = systemClock.after(delayMs, fire);
          pending++;
          return () => {
            pending--;
            cancel();
          };
        },
      };
      const lonely = await stage.node(3, {
        clock,
        peers: { 1: (await closedPort()).port },
        limits: { reconnectMsMin: 60_000, reconnectMsMax: 60_000 },
      });
      // By then the handshake timer is cancelled and the backoff timer is set.
      await until('it pauses', () => lonely.lines.length > 0 && pending === 1);
      for (const { transport } of [one, two, lonely]) await transport.close();
      expect(pending).to.equal(0);
      await until('its sockets are gone', () => openSockets() <= before, openSockets);
      expect(one.isConnected(2)).to.equal(false);
    });

    it('disconnects a peer that sends invalid pings or never reads the pongs', async () => {
      const node = await stage.node(1, { peers: { 2: 1 } });
      const odd = await stage.rawPeer(node.port);
      odd.hello();
      odd.send(FrameKind.ping, Buffer.alloc(64 * KiB));
      await until('it is closed', () => odd.closed);
      const deaf = await stage.rawPeer(node.port);
      deaf.hello();
      await deaf.reply();
      deaf.socket.pause();
      const ping = encodeFrame(FrameKind.ping, Buffer.alloc(8));
      const pings = Buffer.concat(Array.from({ length: 20_000 }, () => ping));
      for (let n = 0; n < 100 && node.figure('malformed') < 2; n++) {
        deaf.socket.write(pings);
        await atEndOfTick();
      }
      await until('it is closed', () => node.figure('malformed') === 2);
    });
  });
});

/** Returns a port on which nothing listens. */
async function closedPort(): Promise<{ readonly port: number }> {
  const server = createServer();
  await new Promise<void>((resolve) => server.listen(0, host, resolve));
  const address = server.address();
  await new Promise((resolve) => server.close(resolve));
  return { port: typeof address === 'object' ? (address?.port ?? 0) : 0 };
}
