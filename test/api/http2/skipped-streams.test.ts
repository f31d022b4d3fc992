/** Tests the streams that are refused at their HEADERS frame, on an in-memory connection. */
import { once } from 'node:events';
import { expect } from 'chai';
import { Slab } from '../../../src/api/http2/frame-sender.js';
import { ErrorCode, frameBytesMax, FrameType } from '../../../src/api/http2/frames.js';
import { defaultHttp2Limits, type Http2Limits } from '../../../src/api/http2/limits.js';
import { ServerConnection } from '../../../src/api/http2/server-connection.js';
import { holdMsMax, unfinishedMsMin } from '../../../src/api/http2/skipped-streams.js';
import { ManualClock } from '../../support/manual-clock.js';
import { framesIn } from './fuzzing/models.js';
import {
  data,
  EchoService,
  END,
  frame,
  headers,
  hello,
  MemorySocket,
  refusalBlock,
  u32,
  WHOLE,
} from './raw-peer.js';

const { HEADERS, RST_STREAM, WINDOW_UPDATE, GOAWAY, PRIORITY } = FrameType;
const body = Buffer.from('body');
const start = (id: number, path = '/skip'): Buffer => headers(id, path, WHOLE);
const whole = (id: number, path = '/skip'): Buffer =>
  Buffer.concat([start(id, path), data(id, body)]);
const cancel = (id: number): Buffer => frame(RST_STREAM, 0, id, u32(ErrorCode.CANCEL));

describe('HTTP/2 streams that are refused at their headers', () => {
  let clock: ManualClock;
  let socket: MemorySocket;
  let connection: ServerConnection;

  async function open(limits: Partial<Http2Limits> = {}, stuck = false): Promise<void> {
    [clock, socket] = [new ManualClock(), new MemorySocket({ stuck })];
    connection = new ServerConnection({
      socket,
      clock,
      limits: { ...defaultHttp2Limits, ...limits },
      slab: new Slab(),
      onRequest: new EchoService().onRequest,
      onClosed: () => undefined,
    });
    await send(hello);
  }

  /** Returns the frames written since the previous call, apart from those that every connection has. */
  async function takeOutput(): Promise<string[]> {
    await clock.settle();
    const { frames } = framesIn(Buffer.concat(socket.sent.splice(0)));
    return frames.flatMap(({ type, flags, streamId, payload }) => {
      if (type === GOAWAY) return `goaway ${payload.readUInt32BE(4)}`;
      if (type === RST_STREAM) return `reset ${streamId} ${payload.readUInt32BE(0)}`;
      if (type === WINDOW_UPDATE) return `window ${streamId} ${payload.readUInt32BE(0)}`;
      if (type !== HEADERS || (flags & END) === 0) return [];
      return `${payload.includes(refusalBlock) ? 'refusal' : 'reply'} ${streamId}`;
    });
  }

  function send(...frames: readonly Buffer[]): Promise<string[]> {
    socket.emit('data', Buffer.concat(frames));
    return takeOutput();
  }

  function wait(ms: number): Promise<string[]> {
    for (let n = 0; n < ms; n++) clock.jump(1);
    return takeOutput();
  }

  afterEach(async () => {
    await once(socket.destroy(), 'close');
    expect([connection.streamCount, clock.timersSet]).to.deep.equal([0, 0]);
  });

  it('D822: are answered with the next reply, or else after a short delay', async () => {
    await open();
    expect(await send(whole(1), headers(3, '/skip'))).to.deep.equal([]);
    expect(await send(whole(5, '/echo'))).to.deep.equal(['refusal 1', 'refusal 3', 'reply 5']);
    expect(await send(whole(7))).to.deep.equal([]);
    expect(await wait(holdMsMax)).to.deep.equal(['refusal 7']);
    expect(await send(whole(9))).to.deep.equal([]);
  });

  it('D822: are answered at the end of their request if that is urgent', async () => {
    await open();
    expect(await send(start(1, '/urgent'), start(3))).to.deep.equal([]);
    expect(await send(data(1, body))).to.deep.equal(['refusal 1']);
    expect(await send(data(3, body))).to.deep.equal([]);
  });

  it('D822: are answered and reset if their request never ends, and ignore its rest', async () => {
    await open();
    await send(start(1), data(1, body, 0));
    expect(await wait(unfinishedMsMin)).to.deep.equal([]);
    await send(start(3));
    expect(await wait(unfinishedMsMin)).to.deep.equal(['refusal 1', 'reset 1 0']);
    expect(await send(data(1, body))).to.deep.equal([]);
    expect(await wait(unfinishedMsMin)).to.deep.equal(['refusal 3', 'reset 3 0']);
    await wait(defaultHttp2Limits.prefaceMsMax);
    expect([connection.streamCount, clock.timersSet]).to.deep.equal([0, 0]);
  });

  it('D822: return both windows while a large request arrives', async () => {
    await open({ streamWindowBytes: 4 * frameBytesMax, connectionWindowBytes: 8 * frameBytesMax });
    const part = data(1, Buffer.alloc(frameBytesMax), 0);
    expect(await send(start(1), part)).to.deep.equal([]);
    expect(await send(part, part)).to.deep.equal(['window 1 32768']);
    expect(await send(part)).to.deep.equal(['window 0 65536', 'window 1 32768']);
    await send(data(1, body));
    expect(await wait(holdMsMax)).to.deep.equal(['refusal 1']);
  });

  it('end with trailers, and ignore window updates', async () => {
    await open();
    expect(await send(start(1), frame(WINDOW_UPDATE, 0, 1, u32(5)))).to.deep.equal([]);
    expect(await send(frame(HEADERS, WHOLE | END, 1))).to.deep.equal(['refusal 1']);
  });

  for (const [what, frames, code] of [
    ['DATA after the end', [whole(1), data(1, body)], ErrorCode.STREAM_CLOSED],
    ['trailers after the end', [whole(1), frame(HEADERS, WHOLE | END, 1)], ErrorCode.STREAM_CLOSED],
    ['trailers without an end', [start(1), frame(HEADERS, WHOLE, 1)], ErrorCode.PROTOCOL_ERROR],
    ['an increment of 0', [start(1), frame(WINDOW_UPDATE, 0, 1, u32(0))], ErrorCode.PROTOCOL_ERROR],
    ['a short PRIORITY', [start(1), frame(PRIORITY, 0, 1)], ErrorCode.FRAME_SIZE_ERROR],
  ] as const)
    it(`are reset for ${what}, as other streams are`, async () => {
      await open();
      expect(await send(...frames)).to.deep.equal([`reset 1 ${code}`]);
      expect(await wait(2 * unfinishedMsMin)).to.deep.equal([]);
    });

  it('D822: get no answer once they are cancelled, and count toward the limit of resets', async () => {
    await open({ resets: { burst: 2, perSecond: 0 } });
    await send(start(1), cancel(1), data(1, body), whole(3), cancel(3));
    expect(await wait(2 * unfinishedMsMin)).to.deep.equal([]);
    expect(await send(start(5), cancel(5))).to.deep.equal([
      `goaway ${ErrorCode.ENHANCE_YOUR_CALM}`,
    ]);
  });

  it('D822: count toward the limit of streams while the client does not read', async () => {
    await open({ streamsMax: 2 }, true);
    socket.write(frame(0xff, 0, 0, Buffer.alloc(2000)));
    await send(whole(1), start(3), whole(5));
    await wait(holdMsMax);
    expect(connection.streamCount).to.equal(2);
    socket.release();
    const refused = `reset 5 ${ErrorCode.REFUSED_STREAM}`;
    expect(await takeOutput()).to.deep.equal([refused, 'refusal 1']);
  });

  it('D823: are not held back while over half of the streams are in use', async () => {
    await open({ streamsMax: 4 });
    expect(await send(whole(1), whole(3, '/hang'))).to.deep.equal([]);
    expect(await send(whole(5, '/hang'))).to.deep.equal(['refusal 1']);
  });

  for (const side of ['server', 'client'])
    it(`D823: are answered at once during a drain that the ${side} begins`, async () => {
      await open();
      await send(whole(1), start(3));
      if (side === 'server') connection.sendGoaway();
      else socket.emit('data', frame(GOAWAY, 0, 0, Buffer.alloc(8)));
      expect((await takeOutput()).at(-1)).to.equal('refusal 1');
      expect(socket.writableEnded).to.equal(false);
      expect(await send(data(3, body))).to.deep.equal(['refusal 3']);
      expect(socket.writableEnded).to.equal(true);
    });
});
