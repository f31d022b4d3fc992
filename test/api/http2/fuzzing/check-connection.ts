/**
 * Feeds an input to an in-memory connection, and checks what the service and the client observe.
 */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { Slab } from '../../../../src/api/http2/frame-sender.js';
import { ErrorCode, FrameType, windowDefault } from '../../../../src/api/http2/frames.js';
import { defaultHttp2Limits, type Http2Limits } from '../../../../src/api/http2/limits.js';
import { ServerConnection } from '../../../../src/api/http2/server-connection.js';
import type { StreamConsumer } from '../../../../src/api/http2/server-stream.js';
import { holdMsMax, unfinishedMsMin } from '../../../../src/api/http2/skipped-streams.js';
import { ManualClock } from '../../../support/manual-clock.js';
import { EchoService, END, MemorySocket, type Frame } from '../raw-peer.js';
import { framesIn } from './models.js';

/** The limits are small, so that short inputs reach them. */
const limits: Http2Limits = {
  ...defaultHttp2Limits,
  streamsMax: 3,
  streamWindowBytes: 64,
  headerListBytesMax: 600,
  headerBlockBytesMax: 200,
  continuationsMax: 3,
  controlFramesMax: 12,
  resets: { burst: 8, perSecond: 0 },
  idleFrames: { burst: 6, perSecond: 0 },
};
const slab = new Slab();

/**
 * Runs the check. `sent` lists the frames in `chunks`. A request for the path `/` shuts the server
 * down.
 */
export async function checkConnection(
  chunks: readonly Buffer[],
  sent: readonly Frame[],
): Promise<void> {
  const socket = new MemorySocket();
  const closed = once(socket, 'close');
  const service = new EchoService();
  const histories: string[][] = [];
  const clock = new ManualClock();
  const connection: ServerConnection = new ServerConnection({
    socket,
    clock,
    limits,
    slab,
    onRequest: (head) => {
      assert.ok(connection.streamCount < limits.streamsMax, 'too many streams');
      const answer = service.onRequest(head);
      if (typeof answer !== 'function') return answer;
      return (stream) => {
        if (head.path === '/') connection.sendGoaway();
        const events: string[] = [];
        histories.push(events);
        return recording(answer(stream), events);
      };
    },
    onClosed: () => undefined,
  });
  for (const chunk of chunks) {
    socket.emit('data', chunk);
    await Promise.resolve();
  }
  await new Promise((resolve) => setImmediate(resolve));
  // Every other input ends at once, so that the connection also closes with skipped streams.
  if (sent.length % 2 === 0) {
    for (let ms = 0; ms < 2 * unfinishedMsMin; ms += holdMsMax) clock.jump(holdMsMax);
    await new Promise((resolve) => setImmediate(resolve));
    const served = histories.filter((events) => !/gone|sent/.test(events.join())).length;
    assert.equal(connection.streamCount, served, 'a skipped stream is never answered');
  }
  socket.destroy();
  await closed;
  assert.equal(connection.streamCount, 0);
  assert.equal(clock.timersSet, 0, 'a timer outlives its connection');
  for (const events of histories) assert.match(events.join(' '), /^(data )*(end )?(gone|sent)$/);
  checkOutput(Buffer.concat(socket.sent), sent);
}

function recording(consumer: StreamConsumer, events: string[]): StreamConsumer {
  return {
    onData: (bytes) => {
      events.push('data');
      consumer.onData(bytes);
    },
    onEnd: () => {
      events.push('end');
      consumer.onEnd();
    },
    onAborted: () => events.push('gone'),
    onResponseSent: () => events.push('sent'),
  };
}

function checkOutput(output: Buffer, sent: readonly Frame[]): void {
  const { frames, rest } = framesIn(output);
  assert.equal(rest.length, 0, 'a frame is cut or too large');
  let window = windowDefault;
  for (const { type, streamId, payload } of sent)
    if (type === FrameType.WINDOW_UPDATE && streamId === 0 && payload.length === 4)
      window += payload.readUInt32BE(0) % 2 ** 31;
  const ended = new Set<number>();
  let lastStreamId = Infinity;
  for (const [at, { type, flags, streamId, payload }] of frames.entries()) {
    if (type === FrameType.DATA) window -= payload.length;
    if (type === FrameType.DATA || type === FrameType.HEADERS) {
      assert.ok(!ended.has(streamId), `stream ${streamId} continues after its end`);
      if ((flags & END) !== 0) ended.add(streamId);
    } else if (type === FrameType.RST_STREAM) ended.add(streamId);
    else if (type === FrameType.GOAWAY) {
      assert.ok(payload.readUInt32BE(0) <= lastStreamId, 'a later GOAWAY names a higher stream');
      lastStreamId = payload.readUInt32BE(0);
      const isError = payload.readUInt32BE(4) !== ErrorCode.NO_ERROR;
      assert.ok(!isError || at === frames.length - 1, 'frames follow an error');
    }
  }
  assert.ok(window >= 0, 'more DATA than the window of the connection allows');
}
