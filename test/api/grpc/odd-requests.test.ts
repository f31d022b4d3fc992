import { expect } from 'chai';
import { ErrorCode, FrameType } from '../../../src/api/http2/frames.js';
import { endpointKinds, openPort as openTestPort, type TestPort } from '../client-port.js';
import { data, END, frame, hello, RawPeer, requestBlock, WHOLE } from '../http2/raw-peer.js';
import { string } from '../http2/hpack-writer.js';

const path = '/quorate.v1.Admin/Status';
const host = [':authority', 'localhost'] as const;
const grpc = ['content-type', 'application/grpc'] as const;
const message = Buffer.alloc(5);

/** Requests that are valid HTTP/2 but exceed what the next hop accepts. */
const odd: readonly (readonly [string, Buffer])[] = [
  ['the field http2-settings', requestBlock(path, [host, grpc, ['http2-settings', 'AAMAAABk']])],
  ['a repeated field that may occur only once', requestBlock(path, [host, grpc, grpc])],
  [
    'a cookie in many pieces',
    requestBlock(path, [host, grpc, ['cookie', 'a=1'], ['cookie', 'b=2']]),
  ],
  [
    'the method CONNECT with a path',
    Buffer.concat([
      Buffer.of(0x01),
      string('localhost', false),
      Buffer.of(0x02),
      string('CONNECT', false),
      Buffer.of(0x86, 0x04),
      string(path, false),
    ]),
  ],
  [
    'fields named like the properties of every object',
    requestBlock(path, [host, grpc, ['constructor', 'x'], ['__proto__', 'y'], ['__proto__', 'z']]),
  ],
  ['an invalid path', requestBlock('*', [host, grpc])],
  [
    'an unknown method',
    Buffer.concat([
      Buffer.of(0x02),
      string('BREW', false),
      Buffer.of(0x86, 0x84, 0x01),
      string('localhost', false),
    ]),
  ],
];

const openPort = (kind: (typeof endpointKinds)[number]): Promise<TestPort> =>
  openTestPort({
    kind,
    unaryMethods: new Map([['/echo', (request, _call, done) => done(undefined, request)]]),
  });

for (const kind of endpointKinds) {
  describe(`the client-facing gRPC server (${kind} implementation) with unusual requests`, () => {
    let port: TestPort;
    beforeEach(async () => {
      port = await openPort(kind);
    });
    afterEach(() => port.close());

    it('closes the connection without a reset when streams outlast the shutdown grace period', async () => {
      const own = await openPort(kind);
      const peer = await RawPeer.connect(own.port, hello);
      const asked = requestBlock('/grpc.health.v1.Health/Watch', [host, grpc, ['te', 'trailers']]);
      for (const id of [1, 3]) {
        peer.send(frame(FrameType.HEADERS, WHOLE, id, asked), data(id, message, END));
        await peer.until('in progress', () => peer.of(FrameType.DATA, id).length > 0);
      }
      await own.close();
      await peer.until('cut', () => peer.closed);
      expect(peer.of(FrameType.RST_STREAM)).to.deep.equal([]);
    });

    it('closes a connection that cancels RPCs repeatedly', async () => {
      const peer = await RawPeer.connect(port.port, hello);
      const asked = requestBlock('/grpc.health.v1.Health/Watch', [host, grpc, ['te', 'trailers']]);
      // Some RPCs are still in flight when the connection closes, and end with it.
      const [inProgress, ids] = [50, 1500].map((length) =>
        Array.from({ length }, (_, n) => 2 * n + 1),
      );
      for (const id of inProgress ?? [])
        peer.send(frame(FrameType.HEADERS, WHOLE, id, asked), data(id, message, END));
      for (const id of ids?.slice(50) ?? [])
        peer.send(
          frame(FrameType.HEADERS, WHOLE, id, asked),
          frame(FrameType.RST_STREAM, 0, id, Buffer.of(0, 0, 0, ErrorCode.CANCEL)),
        );
      await peer.until('the end', () => peer.closed);
      const [goodbye] = peer.of(FrameType.GOAWAY);
      expect(goodbye?.payload.readUInt32BE(4)).to.equal(ErrorCode.ENHANCE_YOUR_CALM);
      expect(goodbye?.payload.subarray(8).toString()).to.match(
        /^too many cancelled calls: the limit .* 3[03] more each second; use longer deadlines/,
      );
    });

    for (const [title, block] of odd) {
      it(`survives ${title}`, async () => {
        const peer = await RawPeer.connect(port.port, hello);
        peer.send(frame(FrameType.HEADERS, WHOLE, 1, block), data(1, message));
        await peer.until(
          'an end of the stream, or of the connection',
          () =>
            peer.closed ||
            peer.isAnswered(1) ||
            peer.resetOf(1) !== undefined ||
            peer.goaway !== undefined,
        );
        const other = await RawPeer.connect(port.port, hello);
        const asked = requestBlock(path, [host, grpc, ['te', 'trailers']]);
        other.send(frame(FrameType.HEADERS, WHOLE, 1, asked), data(1, message, END));
        await other.until('others are served', () => other.isAnswered(1));
        expect(other.resetOf(1) ?? ErrorCode.NO_ERROR).to.equal(ErrorCode.NO_ERROR);
        peer.close();
        other.close();
      });
    }
  });
}

describe('the lean (hand-written) gRPC server with unusual requests', () => {
  it('resets an RPC with too many header fields, using the same error code as grpc-js', async () => {
    const port = await openPort('lean');
    const peer = await RawPeer.connect(port.port, hello);
    const many = Array.from({ length: 130 }, (_, n) => [`x-${n}`, 'v'] as const);
    const asked = requestBlock(path, [host, grpc, ...many]);
    peer.send(frame(FrameType.HEADERS, WHOLE, 1, asked), data(1, message, END));
    await peer.until('ended', () => peer.isAnswered(1) || peer.resetOf(1) !== undefined);
    expect(peer.resetOf(1)).to.equal(ErrorCode.ENHANCE_YOUR_CALM);
    peer.close();
    await port.close();
  });

  it('rejects a request made of very many tiny frames, and serves the next one', async () => {
    const port = await openPort('lean');
    const peer = await RawPeer.connect(port.port, hello);
    const asked = requestBlock('/echo', [host, grpc]);
    // Each one-byte frame costs an object, so it takes far more memory than its payload.
    const pieces = Buffer.concat(
      Array.from({ length: 10_000 }, () => data(1, Buffer.from('x'), 0)),
    );
    peer.send(frame(FrameType.HEADERS, WHOLE, 1, asked));
    for (let n = 0; n < 28; n++) peer.send(pieces);
    await peer.until('refused', () => peer.isAnswered(1));
    const [answer] = peer.of(FrameType.HEADERS, 1);
    expect(answer?.payload.toString('latin1')).to.contain('grpc-status\x018');
    peer.send(frame(FrameType.HEADERS, WHOLE, 3, asked), data(3, message, END));
    await peer.until('the next is served', () => peer.isAnswered(3));
    expect(peer.bodyOf(3).equals(message)).to.equal(true);
    peer.close();
    await port.close();
  });

  it("resets a relayed stream whose tiny frames exceed the connection's limit, without affecting other RPCs", async () => {
    const port = await openPort('lean');
    const peer = await RawPeer.connect(port.port, hello);
    const tinyFrames = (id: number, length: number): Buffer =>
      Buffer.concat(Array.from({ length }, () => data(id, Buffer.of(0), 0)));
    // An unfinished request leaves room for about 20 more frames.
    const count = 261_100;
    const prefix = Buffer.alloc(5);
    prefix.writeUInt32BE(count, 1);
    peer.send(frame(FrameType.HEADERS, WHOLE, 1, requestBlock('/echo', [host, grpc])));
    peer.send(
      data(1, prefix, 0),
      tinyFrames(1, count),
      frame(FrameType.PING, 0, 0, Buffer.alloc(8)),
    );
    await peer.until('read', () => peer.of(FrameType.PING).length > 0);
    peer.send(
      frame(FrameType.HEADERS, WHOLE, 3, requestBlock(path, [host, grpc])),
      tinyFrames(3, 100),
    );
    await peer.until('ended', () => peer.resetOf(3) !== undefined);
    expect(peer.resetOf(3)).to.equal(ErrorCode.ENHANCE_YOUR_CALM);
    peer.send(data(1, Buffer.alloc(0), END));
    await peer.until('the other is served', () => peer.bodyOf(1).length > 0);
    peer.close();
    await port.close();
  });
});
