import { ErrorCode, FrameType } from '../../../../src/api/http2/frames.js';
import { data, frame, WHOLE } from '../raw-peer.js';
import { block, bytes, opened } from '../verdict.js';
import { closes, describeCases, fields, hex, request, resets } from './steps.js';

const { HEADERS, PUSH_PROMISE } = FrameType;
const { PROTOCOL_ERROR } = ErrorCode;
const malformed = resets(PROTOCOL_ERROR);
const [method, scheme, path, status] = [hex('83'), hex('86'), hex('84'), hex('88')];
const regular = hex('90');
const announcesThree = frame(HEADERS, WHOLE, 1, block([['content-length', '3']]));

describeCases('http2', {
  '8.1': [
    [
      'refuses trailers that leave the request open',
      opened(1),
      data(1, bytes(1), 0),
      frame(HEADERS, WHOLE, 1, regular),
      malformed,
    ],
  ],
  '8.1.2': [['refuses capitals in a name', request(block([['X', 'y']])), malformed]],
  '8.1.2.1': [
    ['refuses an invented pseudo-field', request(block([[':x', 'y']])), malformed],
    ['refuses :status', request(fields, status), malformed],
    ['refuses :method in trailers', opened(1), data(1, bytes(1), 0), request(method), malformed],
    ['refuses pseudo-fields that do not come first', request(regular, fields), malformed],
  ],
  '8.1.2.2': [
    ['refuses the field connection', request(block([['connection', 'close']])), malformed],
    [
      'refuses a te that asks for more than trailers',
      request(block([['te', 'trailers, gzip']])),
      malformed,
    ],
  ],
  '8.1.2.3': [
    ['needs a path with characters', request(method, scheme, hex('04 00')), malformed],
    ['needs a method', request(scheme, path), malformed],
    ['needs a scheme', request(method, path), malformed],
    ['needs a path', request(method, scheme), malformed],
    ['refuses a second method', request(fields, method), malformed],
    ['refuses a second scheme', request(fields, scheme), malformed],
    ['refuses a second path', request(fields, path), malformed],
  ],
  '8.1.2.6': [
    ['compares one frame with the announced length', announcesThree, data(1, bytes(4)), malformed],
    [
      'compares all frames with the announced length',
      announcesThree,
      data(1, bytes(3), 0),
      data(1, bytes(3)),
      malformed,
    ],
  ],
  '8.2': [
    [
      'refuses a push by the client',
      opened(1),
      frame(PUSH_PROMISE, WHOLE, 1, Buffer.concat([hex('00000002'), fields])),
      closes(PROTOCOL_ERROR),
    ],
  ],
});
