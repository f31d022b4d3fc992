import { expect } from 'chai';
import { crc32 } from 'node:zlib';
import { groupId, replicaId, type SnapshotMeta } from '../../raft/index.js';
import { KiB, MiB, ByteWriter } from '../../src/runtime/bytes.js';
import { FrameKind } from '../../src/transport/frame.js';
import { encodeSnapshotMeta } from '../../src/transport/message-codec.js';
import {
  SnapshotInterrupted,
  type IncomingSnapshot,
  type SnapshotHeader,
} from '../../src/transport/transport.js';
import { ManualClock } from '../support/manual-clock.js';
import {
  advanceUntil,
  directoryOf,
  atEndOfTick,
  host,
  openSockets,
  Stage,
  until,
  type NodeOptions,
  type TestNode,
  type Wire,
} from './fixture.js';

const chunkBytes = 256 * KiB;

const empty = {
  incoming: [],
  outgoing: [],
  learners: [],
  learnersNext: [],
  autoLeave: false,
  members: [],
};
const snapshot: SnapshotMeta = { index: 9, term: 2, membership: { index: 0, membership: empty } };
const header: SnapshotHeader = {
  group: groupId(5),
  generation: 4,
  from: replicaId(1),
  to: replicaId(2),
  term: 3,
  snapshot,
};

/** Returns a chunk that is filled with its sequence number, and ends with its checksum. */
function buildChunk(sequence: number): Buffer {
  const chunk = Buffer.alloc(chunkBytes, sequence);
  chunk.writeUInt32BE(crc32(chunk.subarray(0, -4)), chunkBytes - 4);
  return chunk;
}

/** Generates snapshot chunks on demand. */
class Source implements AsyncIterable<Uint8Array> {
  pulled = 0;
  private readonly count: number;

  constructor(count: number) {
    this.count = count;
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<Uint8Array> {
    for (let n = 0; n < this.count; n++) {
      this.pulled++;
      yield await Promise.resolve(buildChunk(n));
    }
  }
}

/** Consumes all chunks, and counts in `wrong` those that differ from what was sent. */
class Taker {
  taken = 0;
  wrong = 0;
  failure: unknown;

  async take(incoming: IncomingSnapshot): Promise<void> {
    try {
      for await (const chunk of incoming.chunks) {
        if (!buildChunk(this.taken).equals(chunk)) this.wrong++;
        this.taken++;
      }
    } catch (error) {
      this.failure = error;
    }
  }
}

describe('a snapshot over TCP', () => {
  let stage = new Stage();
  beforeEach(() => {
    stage = new Stage();
  });
  afterEach(() => stage.close());

  /** Starts nodes 1 and 2 with a proxy between them. */
  async function wired(options: NodeOptions = {}): Promise<readonly [TestNode, TestNode, Wire]> {
    const two = await stage.node(2, { ...options, peers: { 1: 1 } });
    const wire = await stage.wire(() => two.port);
    const one = await stage.node(1, { ...options, peers: { 2: wire.port } });
    return [one, two, wire];
  }

  async function arrival(node: TestNode, count = 1): Promise<IncomingSnapshot> {
    await until('the snapshot comes in', () => node.receiver.snapshots.length >= count);
    const incoming = node.receiver.snapshots[count - 1];
    if (incoming === undefined) throw new Error('no snapshot');
    return incoming;
  }

  it('arrives with its header and all its bytes, and its sender gets the result', async () => {
    const [one, two] = await stage.pair();
    const sending = one.transport.sendSnapshot(two.id, header, new Source(20));
    const incoming = await arrival(two);
    expect(incoming.header).to.deep.equal(header);
    expect(incoming.node).to.equal(1);
    const taker = new Taker();
    await taker.take(incoming);
    expect([taker.taken, taker.wrong]).to.deep.equal([20, 0]);
    incoming.finish({ ok: true });
    expect(await sending).to.deep.equal({ ok: true, reason: '' });
  });

  it('is not ended early by an empty chunk', async () => {
    const [one, two] = await stage.pair();
    const taken: number[] = [];
    async function* chunks(): AsyncGenerator<Uint8Array> {
      for (const chunk of [[], [1], []]) yield await Promise.resolve(Buffer.from(chunk));
      await until('what came before was taken', () => taken.length === 1);
      for (let turn = 0; turn < 50; turn++) await atEndOfTick();
      yield Buffer.from([2]);
    }
    const sending = one.transport.sendSnapshot(two.id, header, chunks());
    const incoming = await arrival(two);
    for await (const chunk of incoming.chunks) taken.push(...chunk);
    incoming.finish({ ok: true });
    expect(taken).to.deep.equal([1, 2]);
    expect(await sending).to.include({ ok: true });
  });

  it('is read from disk only as fast as its receiver accepts it', async () => {
    const [one, two] = await stage.pair();
    const source = new Source((50 * MiB) / chunkBytes);
    const sending = one.transport.sendSnapshot(two.id, header, source);
    const incoming = await arrival(two);
    // The receiver reads nothing until backpressure has stopped the sender.
    let [before, unchanged] = [-1, 0];
    await until('the sender stands still', () => {
      unchanged = source.pulled === before ? unchanged + 1 : 0;
      before = source.pulled;
      return unchanged > 50;
    });
    // The receiver queues 2 MiB, the sender holds one chunk, and the kernel buffers a few MiB.
    expect(source.pulled * chunkBytes).to.be.within(2 * MiB, 24 * MiB);
    const taker = new Taker();
    await taker.take(incoming);
    incoming.finish({ ok: true });
    expect(await sending).to.include({ ok: true });
    expect([taker.taken, taker.wrong]).to.deep.equal([200, 0]);
  });

  it('fails at both ends if the connection breaks', async () => {
    const [one, two, wire] = await wired();
    const sending = one.transport.sendSnapshot(two.id, header, new Source(400));
    const taker = new Taker();
    const taking = taker.take(await arrival(two));
    await until('some of it is there', () => taker.taken > 10);
    wire.cut();
    expect(await sending).to.include({ ok: false });
    await taking;
    expect(taker.failure).to.be.instanceOf(SnapshotInterrupted);
    expect(taker.taken).to.be.below(400);
    expect(taker.wrong).to.equal(0);
  });

  it("fails at both ends if a bit of a chunk's checksum flips in transit", async () => {
    const [one, two, wire] = await wired();
    const sending = one.transport.sendSnapshot(two.id, header, new Source(400));
    const taker = new Taker();
    const taking = taker.take(await arrival(two));
    await until('some of it is there', () => taker.taken > 10);
    // Damage to a chunk's other bytes is left to `importSnapshot`, which verifies the checksum.
    const checksums = [300, 301, 302].map((sequence) => buildChunk(sequence).subarray(-4));
    wire.damage = (piece) => {
      const damaged = Buffer.from(piece);
      for (const at of checksums.map((checksum) => damaged.indexOf(checksum)))
        if (at >= 0) damaged[at] = (damaged[at] ?? 0) ^ 1;
      return damaged;
    };
    expect(await sending).to.include({ ok: false });
    await taking;
    expect(taker.failure).to.be.instanceOf(SnapshotInterrupted);
    expect(taker.wrong).to.equal(0);
    expect(two.figure('malformed')).to.equal(1);
  });

  it('fails at both ends if the connection stalls', async () => {
    const clock = new ManualClock();
    const [one, two, wire] = await wired({ clock, limits: { snapshotStallMsMax: 600 } });
    const sending = one.transport.sendSnapshot(two.id, header, new Source(400));
    const taker = new Taker();
    const taking = taker.take(await arrival(two));
    await until('some of it is there', () => taker.taken > 10);
    wire.silent = true;
    let haveEnded = false;
    void Promise.all([sending, taking]).then(() => (haveEnded = true));
    await advanceUntil(clock, 'both ends give up', () => haveEnded);
    expect(taker.failure).to.be.instanceOf(SnapshotInterrupted);
    const { ok, reason } = await sending;
    expect(ok).to.equal(false);
    expect(reason).to.include('no progress for 600 ms');
  });

  it('does not time out as stalled while the receiver installs it, after all bytes have arrived', async () => {
    const clock = new ManualClock();
    const limits = { snapshotStallMsMax: 600 };
    const node = await stage.node(1, { clock, limits, peers: { 2: 1 } });
    const peer = await stage.rawPeer(node.port);
    peer.hello({ purpose: 'snapshot' });
    peer.send(FrameKind.snapshotHead, headBytes());
    peer.send(FrameKind.snapshotChunk, buildChunk(0));
    peer.send(FrameKind.snapshotChunk);
    const incoming = await arrival(node);
    const taker = new Taker();
    await taker.take(incoming);
    await advanceUntil(clock, 'twice the limit has passed', () => clock.monotonicMs() > 1200);
    incoming.finish({ ok: true });
    await until('the verdict is there', () => peer.frames.length === 2 || peer.closed);
    expect(peer.frames.map(({ kind }) => kind)).to.deep.equal([FrameKind.hello, FrameKind.verdict]);
  });

  it('can be rejected by its receiver at any point of the transfer, and leaves no socket open', async () => {
    const [one, two] = await stage.pair();
    const before = openSockets();
    const source = new Source(400);
    const sending = one.transport.sendSnapshot(two.id, header, source);
    const incoming = await arrival(two);
    // By now the chunk queue is full and the socket is paused.
    let [last, unchanged] = [-1, 0];
    await until('the sender stands still', () => {
      unchanged = source.pulled === last ? unchanged + 1 : 0;
      last = source.pulled;
      return unchanged > 20;
    });
    incoming.finish({ ok: false, reason: 'not wanted' });
    expect(await sending).to.deep.equal({ ok: false, reason: 'not wanted' });
    expect(source.pulled).to.be.below(400);
    await until('its sockets are gone', () => openSockets() <= before, openSockets);
  });

  it('is rejected while four others are being received, until one of them ends', async () => {
    const [one, two] = await stage.pair();
    const sendings = [1, 2, 3, 4].map(() =>
      one.transport.sendSnapshot(two.id, header, new Source(2)),
    );
    await arrival(two, 4);
    const fifth = await one.transport.sendSnapshot(two.id, header, new Source(2));
    expect(fifth.ok).to.equal(false);
    expect(fifth.reason).to.include('too many incoming snapshots');
    for (const incoming of two.receiver.snapshots) {
      await new Taker().take(incoming);
      incoming.finish({ ok: true });
    }
    for (const { ok } of await Promise.all(sendings)) expect(ok).to.equal(true);
    const sixth = one.transport.sendSnapshot(two.id, header, new Source(2));
    (await arrival(two, 5)).finish({ ok: false, reason: 'no need' });
    expect(await sixth).to.deep.equal({ ok: false, reason: 'no need' });
  });

  it('fails when either node stops, and the other node is notified', async () => {
    const [one, two] = await stage.pair();
    const toTwo = one.transport.sendSnapshot(two.id, header, new Source(400));
    await arrival(two);
    await two.transport.close();
    expect(await toTwo).to.include({ ok: false });
    const three = await stage.node(3, { peers: { 1: 1 } });
    one.addresses.set(three.id, { host, port: three.port });
    const toThree = one.transport.sendSnapshot(three.id, header, new Source(400));
    const taker = new Taker();
    const taking = taker.take(await arrival(three));
    await one.transport.close();
    expect(await toThree).to.include({ ok: false });
    await taking;
    expect(taker.failure).to.be.instanceOf(SnapshotInterrupted);
  });

  it('is neither sent to nor accepted from a node with the wrong identity', async () => {
    const one = await stage.node(1, { peers: { 2: 1, 3: 1 } });
    const three = await stage.node(3, { peers: { 1: 1 } });
    const [toTwo] = [...one.addresses.keys()];
    if (toTwo === undefined) throw new Error('no address');
    one.addresses.set(toTwo, { host, port: three.port });
    const source = new Source(3);
    const wrongNode = await one.transport.sendSnapshot(toTwo, header, source);
    expect(wrongNode.ok).to.equal(false);
    expect(wrongNode.reason).to.include('OTHER_NODE');
    const fake = await stage.fakePeer();
    one.addresses.set(toTwo, { host, port: fake.port });
    // Node 2 had a different directory id on first contact.
    one.registry.remember(2, directoryOf(2));
    fake.reply = { directoryId: directoryOf(22) };
    const wiped = await one.transport.sendSnapshot(toTwo, header, source);
    expect(wiped.reason).to.include('OTHER_DIRECTORY');
    fake.reply = { nodeId: 3 };
    const other = await one.transport.sendSnapshot(toTwo, header, source);
    expect(other.reason).to.include('OTHER_NODE');
    expect(source.pulled).to.equal(0);
  });
});

function headBytes(): Buffer {
  const writer = new ByteWriter();
  const { group, generation, from, to } = header;
  writer.u32(group);
  writer.u64(generation);
  for (const id of [from, to]) writer.u32(id);
  writer.u64(header.term);
  encodeSnapshotMeta(writer, header.snapshot);
  return writer.finish();
}
