import { ErrorCode } from '../../../../src/api/http2/frames.js';
import { integer } from '../hpack-writer.js';
import { closes, describeCases, fields, hex, request } from './steps.js';

const { COMPRESSION_ERROR } = ErrorCode;
const undecodable = closes(COMPRESSION_ERROR);
/** Returns a request with a field whose value has this Huffman code. The letter a is 00011. */
const coded = (digits: string): Buffer =>
  request(fields, hex('00 01 78'), integer(hex(digits).length, 7, 0x80), hex(digits));

describeCases('hpack', {
  '2.3.3': [
    ['refuses a field beyond both tables', request(fields, integer(62, 7, 0x80)), undecodable],
    [
      'refuses a name beyond both tables',
      request(fields, integer(62, 6, 0x40), hex('00')),
      undecodable,
    ],
  ],
  '4.2': [
    ['refuses a table size behind a field', request(fields, integer(1, 5, 0x20)), undecodable],
  ],
  '5.2': [
    ['refuses a whole byte of padding', coded('1f ff'), undecodable],
    ['refuses zeros as padding', coded('18'), undecodable],
    ['refuses EOS within a string', coded('1f ff ff ff e3'), undecodable],
  ],
  '6.1': [['refuses entry 0', request(fields, hex('80')), undecodable]],
  '6.3': [['refuses a table over its limit', request(integer(4097, 5, 0x20), fields), undecodable]],
});
