/**
 * Decodes a reply that another node has encoded, for the cases in which this node must inspect it.
 * Only nil, status, error, integer, bulk and array replies are supported.
 */
import { array, bulk, error, integer, nil, type Reply } from './reply.js';

const lineEnd = Buffer.from('\r\n');

/**
 * Decodes an `encoded` reply, and returns any other reply unchanged. Throws RangeError for an
 * unsupported RESP type.
 */
export function readReply(reply: Reply): Reply {
  return reply.kind === 'encoded' ? new ReplyReader(Buffer.from(reply.bytes)).next() : reply;
}

class ReplyReader {
  private at = 0;
  private readonly bytes: Buffer;

  constructor(bytes: Buffer) {
    this.bytes = bytes;
  }

  next(): Reply {
    const line = this.line();
    const [kind, rest] = [line.charAt(0), line.slice(1)];
    if (kind === '_' || ((kind === '$' || kind === '*') && rest === '-1')) return nil;
    if (kind === '+') return { kind: 'status', text: rest };
    if (kind === '-') return error(rest);
    if (kind === ':') return integer(BigInt(rest));
    if (kind === '*') return array(Array.from({ length: Number(rest) }, () => this.next()));
    if (kind !== '$') throw new RangeError(`a reply begins with ${kind}`);
    const end = this.at + Number(rest);
    const value = this.bytes.subarray(this.at, end);
    this.at = end + lineEnd.length;
    return bulk(value);
  }

  private line(): string {
    const end = this.bytes.indexOf(lineEnd, this.at);
    if (end < 0) throw new RangeError('a reply ends within a line');
    const line = this.bytes.toString('utf8', this.at, end);
    this.at = end + lineEnd.length;
    return line;
  }
}
