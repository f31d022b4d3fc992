/**
 * Encodes and decodes the commands and replies of a large forwarded job in steps. The generated codec
 * handles a message in one turn, which takes too long for 250,000 arguments or 40 MiB. In protobuf,
 * concatenated messages merge, so this file handles only the lists, and leaves the rest to that codec.
 */
import type { CommandRequest, ReplyHeader } from '../../../proto/messages.js';
import { invalid } from '../../runtime/errors.js';
import { bytesPerUnit, cheapStepUnits, type WorkMeter } from '../../shard/values/work-meter.js';
import { rpc } from '../../wire/rpc.js';
import type { Argv } from './arguments.js';
import { encodeReply, type Reply, type RespVersion } from './reply.js';
import { asBuffer, noBytes } from '../../runtime/bytes.js';
import { recordValueBytesMax } from '../../config/limits.js';

const wireTypes = { varint: 0, fixed64: 1, delimited: 2, fixed32: 5 } as const;
const commandTag = (2 << 3) | wireTypes.delimited;
const replyTag = (2 << 3) | wireTypes.delimited;
const wordTag = (1 << 3) | wireTypes.delimited;

/** Returns the encoding of a request that has these commands, after the fields that `head` encodes. */
export async function encodeCommands(
  commands: readonly Argv[],
  work: WorkMeter,
  head: Uint8Array = noBytes,
): Promise<Buffer> {
  const sizes = await work.map(
    commands,
    (argv) => argv.reduce((sum, { length }) => sum + measureField(length), 0),
    cheapStepUnits,
  );
  const bytes = Buffer.alloc(sizes.reduce((sum, size) => sum + measureField(size), head.length));
  bytes.set(head);
  let at = head.length;
  for (const [n, argv] of commands.entries()) {
    at = writeHeader(bytes, at, commandTag, sizes[n] ?? 0);
    for (const word of argv) {
      at = writeHeader(bytes, at, wordTag, word.length);
      if (word.length <= recordValueBytesMax) bytes.set(word, at);
      else
        await work.forSlices(0, word.length, (from, to) => word.copy(bytes, at + from, from, to));
      at += word.length;
      if (work.charge(cheapStepUnits + word.length / bytesPerUnit)) await work.pause();
    }
  }
  return bytes;
}

/** Returns the encoding of a `CommandReply`. */
export async function encodeReplies(
  header: ReplyHeader,
  replies: readonly Reply[],
  version: RespVersion,
  work: WorkMeter,
): Promise<Buffer> {
  const parts = [rpc.command.reply.encode({ header })];
  for (const reply of replies) {
    const content = encodeReply(reply, version);
    const fieldHeader = Buffer.allocUnsafe(measureField(content.length) - content.length);
    writeHeader(fieldHeader, 0, replyTag, content.length);
    parts.push(fieldHeader, content);
    if (work.charge(cheapStepUnits + content.length / bytesPerUnit)) await work.pause();
  }
  return work.concat(parts);
}

/** Writes a field's tag and length, and returns the offset of its content. */
function writeHeader(bytes: Buffer, offset: number, tag: number, length: number): number {
  let at = offset;
  bytes[at++] = tag;
  let rest = length;
  for (; rest >= 0x80; rest >>>= 7) bytes[at++] = 0x80 | (rest & 0x7f);
  bytes[at++] = rest;
  return at;
}

/** Returns the size of a field with its tag and length. */
function measureField(length: number): number {
  return 1 + Math.ceil((32 - Math.clz32(length | 1)) / 7) + length;
}

/** Returns a request without its commands, and the commands. Rejects if it is malformed. */
export async function decodeLargeRequest(
  received: Uint8Array,
  work: WorkMeter,
): Promise<readonly [CommandRequest, readonly Argv[]]> {
  // The request is copied, because the socket reuses its receive buffer while this function yields. A
  // request of many megabytes needs no copy, because it was assembled in a buffer of its own.
  const bytes = received.length > recordValueBytesMax ? asBuffer(received) : Buffer.from(received);
  const rest = Buffer.alloc(bytes.length);
  let restLength = 0;
  const commands: Argv[] = [];
  for (const field = new FieldCursor(bytes, 0, bytes.length); field.next();) {
    if (work.charge(cheapStepUnits)) await work.pause();
    if (field.tag !== commandTag) {
      restLength += bytes.copy(rest, restLength, field.start, field.end);
      continue;
    }
    const argv: Buffer[] = [];
    for (const word = new FieldCursor(bytes, field.contentStart, field.end); word.next();) {
      if (word.tag === wordTag) argv.push(bytes.subarray(word.contentStart, word.end));
      if (work.charge(cheapStepUnits)) await work.pause();
    }
    commands.push(argv);
  }
  return [rpc.command.request.decode(rest.subarray(0, restLength)), commands];
}

/** Visits the fields of one protobuf message. */
class FieldCursor {
  tag = 0;
  start = 0;
  contentStart = 0;
  end: number;
  private readonly bytes: Buffer;
  private readonly messageEnd: number;

  constructor(bytes: Buffer, messageStart: number, messageEnd: number) {
    this.bytes = bytes;
    this.end = messageStart;
    this.messageEnd = messageEnd;
  }

  /** Returns false after the last field. Throws KvError for a malformed one. */
  next(): boolean {
    if (this.end === this.messageEnd) return false;
    this.start = this.end;
    this.tag = this.readVarint();
    const length = this.readContentLength();
    this.contentStart = this.end;
    this.end += length;
    if (this.end > this.messageEnd) throw invalid('the request has a truncated field');
    return true;
  }

  private readContentLength(): number {
    switch (this.tag % 8) {
      case wireTypes.varint:
        this.readVarint();
        return 0;
      case wireTypes.delimited:
        return this.readVarint();
      case wireTypes.fixed64:
        return 8;
      case wireTypes.fixed32:
        return 4;
      default:
        throw invalid('the request has a field of an unknown wire type');
    }
  }

  private readVarint(): number {
    for (let value = 0, factor = 1; factor <= 2 ** 63; factor *= 0x80) {
      const byte = this.bytes[this.end++] ?? 0;
      value += (byte & 0x7f) * factor;
      if (byte < 0x80) return value;
    }
    throw invalid('the request has a malformed number');
  }
}
