import {
  ErrorCode,
  Flag,
  FrameType,
  Setting,
  windowMax,
} from '../../../../src/api/http2/frames.js';
import { data, frame, headers, settings, WHOLE } from '../raw-peer.js';
import { bytes, opened } from '../verdict.js';
import {
  acknowledges,
  answers,
  cancel,
  closes,
  continuation,
  describeCases,
  dropsCall,
  echoesPing,
  goodbye,
  grant,
  hanging,
  hasSent,
  hex,
  initialWindow,
  noError,
  priority,
  resets,
  unfinished,
} from './steps.js';

const { HEADERS, PRIORITY, RST_STREAM, SETTINGS, PING, WINDOW_UPDATE } = FrameType;
const { NO_ERROR, PROTOCOL_ERROR, FRAME_SIZE_ERROR, FLOW_CONTROL_ERROR, STREAM_CLOSED } = ErrorCode;
const { ENABLE_PUSH, INITIAL_WINDOW_SIZE, MAX_FRAME_SIZE } = Setting;
const broken = closes(PROTOCOL_ERROR);
const wrongSize = closes(FRAME_SIZE_ERROR);
const overflows = closes(FLOW_CONTROL_ERROR);
const askForTen = headers(1, '/size/10');

describeCases('http2', {
  '6.1': [
    ['refuses DATA without a stream', data(0, bytes(1)), broken],
    [
      'refuses DATA behind the end of a body',
      headers(1, '/hang', WHOLE),
      data(1, bytes(1)),
      data(1, bytes(1)),
      resets(STREAM_CLOSED),
    ],
    [
      'refuses DATA that is shorter than its padding',
      opened(1),
      data(1, hex('03 0000'), Flag.PADDED),
      broken,
    ],
  ],
  '6.2': [
    ['refuses PRIORITY in place of CONTINUATION', unfinished, priority(1), broken],
    ['refuses a new request in place of CONTINUATION', unfinished, headers(3), broken],
    ['refuses HEADERS without a stream', headers(0), broken],
    [
      'refuses HEADERS that are shorter than their padding',
      frame(HEADERS, WHOLE | Flag.PADDED, 1, hex('04 83 86 84')),
      broken,
    ],
  ],
  '6.3': [
    ['refuses PRIORITY without a stream', priority(0, 1), broken],
    [
      'refuses a short PRIORITY',
      opened(1),
      frame(PRIORITY, 0, 1, bytes(4)),
      resets(FRAME_SIZE_ERROR),
    ],
  ],
  '6.4': [
    ['refuses RST_STREAM without a stream', cancel(0), broken],
    ['refuses RST_STREAM for a future stream', hanging, cancel(3), broken],
    ['refuses a short RST_STREAM', hanging, frame(RST_STREAM, 0, 1, bytes(3)), wrongSize],
  ],
  '6.5': [
    [
      'refuses an acknowledgement that is not empty',
      frame(SETTINGS, Flag.ACK, 0, bytes(1)),
      wrongSize,
    ],
    ['refuses SETTINGS for one stream', frame(SETTINGS, 0, 1, bytes(6)), broken],
    ['refuses half a setting', frame(SETTINGS, 0, 0, bytes(3)), wrongSize],
  ],
  '6.5.2': [
    ['refuses an ENABLE_PUSH of 2', settings([ENABLE_PUSH, 2]), broken],
    ['refuses an initial window of 2^31', initialWindow(2 ** 31), overflows],
    ['refuses a frame size under 2^14', settings([MAX_FRAME_SIZE, 2 ** 14 - 1]), broken],
    ['refuses a frame size of 2^24', settings([MAX_FRAME_SIZE, 2 ** 24]), broken],
    ['skips a setting that it does not know', settings([0x77, 1]), acknowledges(2), noError],
  ],
  '6.5.3': [
    [
      'applies settings in their order',
      settings([INITIAL_WINDOW_SIZE, 9], [INITIAL_WINDOW_SIZE, 2]),
      askForTen,
      hasSent(2),
    ],
    ['acknowledges later SETTINGS', settings([ENABLE_PUSH, 0]), acknowledges(2)],
  ],
  '6.7': [
    ['returns the bytes of a PING', echoesPing()],
    ['does not echo an echo', frame(PING, Flag.ACK, 0, bytes(8)), echoesPing()],
    ['refuses PING for one stream', frame(PING, 0, 1, bytes(8)), broken],
    ['refuses a short PING', frame(PING, 0, 0, bytes(6)), wrongSize],
  ],
  '6.8': [['refuses GOAWAY for one stream', goodbye(NO_ERROR, 1), broken]],
  '6.9': [
    ['refuses an empty grant to the connection', grant(0, 0), broken],
    ['refuses an empty grant to a stream', opened(1), grant(1, 0), resets(PROTOCOL_ERROR)],
    ['refuses a short WINDOW_UPDATE', frame(WINDOW_UPDATE, 0, 0, bytes(3)), wrongSize],
  ],
  '6.9.1': [
    ['keeps to a window of one byte', initialWindow(1), askForTen, hasSent(1)],
    [
      'refuses grants that overflow the connection',
      grant(0, windowMax - 65_535),
      noError,
      grant(0, 1),
      overflows,
    ],
    [
      'refuses grants that overflow a stream',
      opened(1),
      grant(1, windowMax - 65_535),
      noError,
      grant(1, 1),
      resets(FLOW_CONTROL_ERROR),
    ],
  ],
  '6.9.2': [
    [
      'gives a new initial window to open streams',
      initialWindow(0),
      askForTen,
      hasSent(0),
      initialWindow(1),
      hasSent(1),
    ],
    [
      'keeps count of a window below zero',
      initialWindow(5),
      askForTen,
      hasSent(5),
      initialWindow(2),
      grant(1, 4),
      hasSent(6),
    ],
    ['refuses the largest number as an initial window', initialWindow(2 ** 32 - 1), overflows],
  ],
  '6.10': [
    [
      'reads a block until END_HEADERS',
      unfinished,
      continuation(0),
      continuation(WHOLE),
      answers(),
    ],
    [
      'refuses DATA while a block continues',
      unfinished,
      continuation(0),
      data(1, bytes(1)),
      broken,
    ],
    ['refuses CONTINUATION without a stream', unfinished, continuation(WHOLE, 0), broken],
    ['refuses to continue a whole block of one frame', opened(1), continuation(WHOLE), broken],
    [
      'refuses to continue a whole block of two frames',
      unfinished,
      continuation(WHOLE),
      continuation(WHOLE),
      broken,
    ],
    ['refuses to continue a body', opened(1), data(1, bytes(1), 0), continuation(WHOLE), broken],
  ],
  '7': [
    ['takes any code in GOAWAY', goodbye(0x77), closes()],
    ['takes any code in RST_STREAM', opened(1), cancel(1, 0x77), dropsCall(0x77)],
  ],
});
