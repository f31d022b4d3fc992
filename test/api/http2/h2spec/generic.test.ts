import { ErrorCode, Flag, FrameType } from '../../../../src/api/http2/frames.js';
import { HpackWriter, integer } from '../hpack-writer.js';
import { data, END, frame, headers, settings, WHOLE } from '../raw-peer.js';
import { bytes, opened } from '../verdict.js';
import {
  acknowledges,
  answers,
  beginsWithSettings,
  cancel,
  closes,
  continuation,
  delivers,
  dependency,
  describeCases,
  dropsCall,
  echoesPing,
  fields,
  goodbye,
  grant,
  hasSent,
  hex,
  initialWindow,
  noError,
  priority,
  request,
  text,
  unfinished,
  type Case,
} from './steps.js';

const { HEADERS } = FrameType;
const { NO_ERROR } = ErrorCode;

const forms = [
  ['incremental', 'enters the table'],
  ['without', 'stays out of the table'],
  ['never', 'no table may keep'],
] as const;
const literals = forms.flatMap(([form, fate]) =>
  [true, false].flatMap((nameIndexed) =>
    [false, true].map((huffman): Case => [
      `reads a ${huffman ? 'coded' : 'plain'} literal with a ${nameIndexed ? 'known' : 'new'} name that ${fate}`,
      request(fields, new HpackWriter().write(['via', 'quorate'], { form, huffman, nameIndexed })),
      delivers('via', 'quorate'),
    ]),
  ),
);
/** A complete request whose response is blocked by a zero flow-control window. */
const held = [initialWindow(0), headers(1, '/size/3'), hasSent(0)];

describeCases('generic', {
  '1': [['greets a new client with SETTINGS', beginsWithSettings]],
  '2': [
    ['takes PRIORITY before a stream opens', priority(1), noError],
    ['takes WINDOW_UPDATE after a whole request', ...held, grant(1, 3), answers('bbb')],
    ['takes PRIORITY after a whole request', ...held, priority(1), grant(1, 3), answers('bbb')],
    ['takes RST_STREAM after a whole request', ...held, cancel(), dropsCall()],
    ['takes PRIORITY after the answer', headers(1), answers(), priority(1), noError],
  ],
  '3.1': [
    ['reads a body of one frame', opened(1), data(1, text('a')), answers('a')],
    [
      'joins a body of two frames',
      opened(1),
      data(1, text('a'), 0),
      data(1, text('b')),
      answers('ab'),
    ],
    [
      'strips the padding of a body',
      opened(1),
      data(1, hex('02 61 0000'), END | Flag.PADDED),
      answers('a'),
    ],
  ],
  '3.2': [
    ['answers a request of one frame', headers(1), answers()],
    [
      'strips the padding of HEADERS',
      frame(HEADERS, WHOLE | END | Flag.PADDED, 1, Buffer.concat([hex('02'), fields, hex('0000')])),
      answers(),
    ],
    [
      'skips the priority in HEADERS',
      frame(HEADERS, WHOLE | END | Flag.PRIORITY, 1, Buffer.concat([dependency(0), fields])),
      answers(),
    ],
  ],
  '3.3': [
    ['takes the lowest weight', priority(1, 0, 1), headers(1), answers()],
    ['takes the highest weight', priority(1, 0, 256), headers(1), answers()],
    ['takes a parent stream', priority(1, 3), headers(1), answers()],
    ['takes the exclusive bit', priority(1, 2 ** 31), headers(1), answers()],
    ['uses up no stream id for PRIORITY', priority(3), headers(1), answers()],
  ],
  '3.4': [['drops an open request on RST_STREAM', opened(1), cancel(), dropsCall()]],
  '3.5': [
    [
      'acknowledges all six settings',
      settings([1, 2048], [2, 1], [3, 10], [4, 1000], [5, 20_000], [6, 500]),
      acknowledges(2),
    ],
  ],
  '3.7': [['echoes a PING', echoesPing()]],
  '3.8': [['closes without an error after GOAWAY', goodbye(NO_ERROR), closes()]],
  '3.9': [
    [
      'uses a larger window of the connection',
      initialWindow(70_000),
      grant(0, 1),
      headers(1, '/size/70000'),
      hasSent(65_536),
    ],
    [
      'uses a larger window of a stream',
      initialWindow(0),
      opened(1),
      grant(1, 1),
      data(1, bytes(2)),
      hasSent(1),
    ],
  ],
  '3.10': [
    ['joins a block of two frames', unfinished, continuation(WHOLE), delivers('x', 'y')],
    [
      'joins a block of three frames',
      unfinished,
      continuation(0),
      continuation(WHOLE),
      delivers('x', 'y'),
    ],
  ],
  '4': [
    ['serves GET', request(hex('82 86 84')), delivers(':method', 'GET')],
    ['serves HEAD', request(hex('02 04'), text('HEAD'), hex('86 84')), delivers(':method', 'HEAD')],
    ['serves POST', opened(1), data(1, bytes(1)), delivers(':method', 'POST')],
    [
      'ends a body at its trailers',
      opened(1),
      data(1, text('a'), 0),
      request(hex('00 01 78 01 79')),
      answers('a'),
    ],
  ],
  '5': [
    [
      'reads a field of the static table',
      request(fields, hex('90')),
      delivers('accept-encoding', 'gzip, deflate'),
    ],
    ...literals,
    ['takes a new table size', request(integer(100, 5, 0x20), fields), answers()],
    [
      'takes two table sizes in a row',
      request(integer(0, 5, 0x20), integer(4096, 5, 0x20), fields),
      answers(),
    ],
  ],
});
