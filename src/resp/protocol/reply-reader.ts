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
export function decodeReply(reply: Reply): Reply {
  return reply.kind === 'encoded' ? new ReplyReader(Buffer.from(reply.bytes)).readReply() : reply;
}

class ReplyReader {
  private offset = 0;
  private readonly bytes: Buffer;

  constructor(bytes: Buffer) {
    this.bytes = bytes;
  }

  readReply(): Reply {
    const line = this.readLine();
    const [kind, rest] = [line.charAt(0), line.slice(1)];
    if (kind === '_' || ((kind === '$' || kind === '*') && rest === '-1')) return nil;
    if (kind === '+') return { kind: 'status', text: rest };
    if (kind === '-') return error(rest);
    if (kind === ':') return integer(BigInt(rest));
    if (kind === '*') return array(Array.from({ length: Number(rest) }, () => this.readReply()));
    if (kind !== '$') throw new RangeError(`a reply begins with ${kind}`);
    const end = this.offset + Number(rest);
    const value = this.bytes.subarray(this.offset, end);
    this.offset = end + lineEnd.length;
    return bulk(value);
  }

  private readLine(): string {
    const end = this.bytes.indexOf(lineEnd, this.offset);
    if (end < 0) throw new RangeError('a reply ends within a line');
    const line = this.bytes.toString('utf8', this.offset, end);
    this.offset = end + lineEnd.length;
    return line;
  }
}
