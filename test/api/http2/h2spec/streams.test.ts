import { expect } from 'chai';
import { ErrorCode, Flag, FrameType } from '../../../../src/api/http2/frames.js';
import { defaultHttp2Limits } from '../../../../src/api/http2/limits.js';
import { data, END, frame, headers, RawPeer, WHOLE } from '../raw-peer.js';
import { block, bytes, opened } from '../verdict.js';
import {
  answers,
  beginsWithSettings,
  cancel,
  closes,
  continuation,
  dependency,
  describeCases,
  dropsCall,
  echoesPing,
  fields,
  grant,
  hanging,
  hasSent,
  hex,
  noError,
  priority,
  request,
  resets,
  text,
  unfinished,
} from './steps.js';

const { HEADERS, PING } = FrameType;
const { PROTOCOL_ERROR, FRAME_SIZE_ERROR, STREAM_CLOSED, COMPRESSION_ERROR, REFUSED_STREAM } =
  ErrorCode;
const broken = closes(PROTOCOL_ERROR);
const { streamsMax } = defaultHttp2Limits;
const tooMany = Buffer.concat(Array.from({ length: streamsMax + 1 }, (_, n) => opened(2 * n + 1)));

describeCases('http2', {
  '3.5': [
    ['sends SETTINGS as its first frame', beginsWithSettings],
    [
      'refuses a wrong preface',
      async (_peer, { port }) =>
        broken(await RawPeer.connect(port, text('PRI * HTTP/2.0\r\n\r\nXX\r\n\r\n'))),
    ],
  ],
  '4.1': [
    ['skips a frame type that it does not know', frame(0x77, 0, 0, bytes(8)), noError],
    ['ignores flags without a meaning', echoesPing(0xfe)],
    ['ignores the top bit of a stream id', echoesPing(0, 2 ** 31)],
  ],
  '4.2': [
    ['takes DATA of the largest size', opened(1), data(1, bytes(16_384)), hasSent(16_384)],
    ['refuses DATA of one byte more', opened(1), data(1, bytes(16_385)), closes(FRAME_SIZE_ERROR)],
    [
      'refuses oversized HEADERS',
      request(block([['x', 'y'.repeat(16_384)]])),
      closes(FRAME_SIZE_ERROR),
    ],
  ],
  '4.3': [
    ['refuses a block that ends within a field', request(hex('40')), closes(COMPRESSION_ERROR)],
    [
      'refuses PRIORITY between the parts of a block',
      unfinished,
      priority(1),
      continuation(WHOLE),
      broken,
    ],
    [
      'refuses a request between the parts of a block',
      unfinished,
      headers(3),
      continuation(WHOLE),
      broken,
    ],
  ],
  '5.1': [
    ['refuses DATA before a stream opens', data(1, bytes(1)), broken],
    ['refuses RST_STREAM before a stream opens', cancel(), broken],
    ['refuses WINDOW_UPDATE before a stream opens', grant(1, 1), broken],
    ['refuses CONTINUATION before a stream opens', continuation(WHOLE), broken],
    ['refuses DATA after a whole request', hanging, data(1, bytes(1)), resets(STREAM_CLOSED)],
    ['refuses HEADERS after a whole request', hanging, headers(1), resets(STREAM_CLOSED)],
    ['refuses CONTINUATION after a whole request', hanging, continuation(WHOLE), broken],
    // For these two h2spec expects STREAM_CLOSED, as RFC 7540 did. RFC 9113, 5.1 lets a server discard the frames
    // of any closed stream, and grpc-java sends some.
    [
      'discards DATA after a reset by the client',
      opened(1),
      cancel(),
      data(1, bytes(1)),
      dropsCall(),
    ],
    ['discards HEADERS after a reset by the client', opened(1), cancel(), headers(1), dropsCall()],
    [
      'refuses CONTINUATION after a reset by the client',
      opened(1),
      cancel(),
      continuation(WHOLE),
      broken,
    ],
    [
      'refuses DATA after the answer',
      headers(1),
      answers(),
      data(1, bytes(1)),
      closes(STREAM_CLOSED),
    ],
    ['refuses HEADERS after the answer', headers(1), answers(), headers(1), closes(STREAM_CLOSED)],
    ['refuses CONTINUATION after the answer', headers(1), answers(), continuation(WHOLE), broken],
  ],
  '5.1.1': [
    ['refuses a stream id that belongs to servers', headers(2), broken],
    ['refuses a stream id that the client has skipped', headers(5), headers(3), broken],
  ],
  '5.1.2': [
    [
      'refuses the first stream over its limit',
      tooMany,
      resets(REFUSED_STREAM, 2 * streamsMax + 1),
    ],
  ],
  '5.3.1': [
    [
      'refuses a stream as its own parent in HEADERS',
      frame(HEADERS, WHOLE | END | Flag.PRIORITY, 1, Buffer.concat([dependency(1), fields])),
      broken,
    ],
    ['refuses a stream as its own parent in PRIORITY', priority(1, 1), broken],
  ],
  '5.4.1': [
    ['closes the socket after an error of the connection', frame(PING, 0, 3, bytes(8)), broken],
    [
      'names the last stream in the GOAWAY of an error',
      hanging,
      frame(PING, 0, 3, bytes(8)),
      broken,
      (peer) => {
        expect(peer.goaway?.last).to.equal(1);
      },
    ],
  ],
  '5.5': [
    [
      'skips an extension within a request',
      opened(1),
      frame(0x77, 0, 1, bytes(8)),
      data(1, text('a')),
      answers('a'),
    ],
    ['refuses an extension within a block', unfinished, frame(0x77, 0, 0, bytes(8)), broken],
  ],
});
