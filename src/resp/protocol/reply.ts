/** The replies to Redis clients, and their encoding in RESP2 and RESP3. */
import { asBuffer, encodeAscii, MiB } from '../../runtime/bytes.js';
import { bytesPerUnit, cheapStepUnits, type WorkMeter } from '../../shard/values/work-meter.js';
import { ReplyWriter } from './reply-writer.js';

export type Reply =
  | { readonly kind: 'status'; readonly text: string }
  /**
   * An error's `text` starts with an upper-case code, such as WRONGTYPE, on which clients match.
   */
  | { readonly kind: 'error'; readonly text: string }
  | { readonly kind: 'integer'; readonly value: number | bigint }
  /** RESP2 encodes a boolean as the integer 1 or 0. */
  | { readonly kind: 'boolean'; readonly value: boolean }
  /** RESP2 encodes a double as a bulk string. `text` overrides the default formatting. */
  | { readonly kind: 'double'; readonly value: number; readonly text?: string }
  | { readonly kind: 'bulk'; readonly value: Uint8Array }
  | { readonly kind: 'nil' }
  /** The null array of RESP2. RESP3 encodes it like nil. */
  | { readonly kind: 'nilArray' }
  | { readonly kind: 'array'; readonly items: readonly Reply[] }
  /** RESP2 encodes a set as an array. */
  | { readonly kind: 'set'; readonly items: readonly Reply[] }
  /** RESP3 encodes pairs as an array of two-element arrays, and RESP2 as one flat array. */
  | { readonly kind: 'pairs'; readonly entries: readonly (readonly [Reply, Reply])[] }
  /** An out-of-band message, such as a pub/sub message. RESP2 encodes it as an array. */
  | { readonly kind: 'push'; readonly items: readonly Reply[] }
  /** Several consecutive replies to one command, as for a SUBSCRIBE to several channels. */
  | { readonly kind: 'several'; readonly replies: readonly Reply[] }
  /** A reply that another node has already encoded in this client's protocol version. */
  | { readonly kind: 'encoded'; readonly bytes: Uint8Array }
  /** RESP2 encodes a map as a flat array of alternating keys and values, or as an array of pairs if `isNested`. */
  | {
      readonly kind: 'map';
      readonly entries: readonly (readonly [Reply, Reply])[];
      readonly isNested?: true;
    };

export type AggregateReply = Extract<Reply, { kind: 'array' | 'set' | 'map' | 'pairs' }>;

export const ok: Reply = { kind: 'status', text: 'OK' };
export const nil: Reply = { kind: 'nil' };
export const error = (text: string): Reply => ({ kind: 'error', text });
export const nilArray: Reply = { kind: 'nilArray' };
export const double = (value: number): Reply => ({ kind: 'double', value });
/**
 * An empty reply, which sends no bytes. Blocking commands return it when their client has
 * disconnected.
 */
export const noReply: Reply = { kind: 'encoded', bytes: new Uint8Array() };
export const integer = (value: number | bigint): Reply => ({ kind: 'integer', value });
export const bulk = (value: Uint8Array | string): Reply => ({
  kind: 'bulk',
  value: typeof value === 'string' ? Buffer.from(value) : value,
});
export const bulkOrNil = (value: Uint8Array | undefined): Reply =>
  value === undefined ? nil : bulk(value);
export const array = (items: readonly Reply[]): AggregateReply => ({ kind: 'array', items });

/** Builds a map from the names and values of an object's fields. */
export const fieldsReply = (fields: Readonly<Record<string, Reply>>): Reply => ({
  kind: 'map',
  entries: Object.entries(fields).map(([name, value]) => [bulk(name), value]),
});

/**
 * Returns whether a reply is nil or a null array, even if another node has already encoded the
 * reply.
 */
export function isNil(reply: Reply): boolean {
  if (reply.kind !== 'encoded') return reply.kind === 'nil' || reply.kind === 'nilArray';
  const text = reply.bytes.length > 5 ? '' : Buffer.from(reply.bytes).toString('latin1');
  return text === '*-1\r\n' || text === '$-1\r\n' || text === '_\r\n';
}

export function isAggregate({ kind }: Reply): boolean {
  return kind === 'array' || kind === 'set' || kind === 'map' || kind === 'pairs';
}

/**
 * Formats a double as Redis does since 7.2: with the fewest digits that identify it. Redis chooses
 * the notation by other rules than JavaScript.
 */
export function formatDouble(value: number): string {
  if (Number.isSafeInteger(value)) return String(value);
  if (!Number.isFinite(value)) return formatWithPrecision(value, 1);
  if (Number.isInteger(value) && Math.abs(value) <= 2 ** 62) return String(BigInt(value));
  const scientific = value.toExponential();
  const exponentAt = scientific.indexOf('e');
  const exponent = Number(scientific.slice(exponentAt + 1));
  const fractionDigits = Math.max(0, exponentAt - (value < 0 ? 3 : 2));
  const decimalPlaces = fractionDigits - exponent;
  if (decimalPlaces > 0)
    return decimalPlaces < 7 || Math.abs(exponent) < 4 ? String(value) : scientific;
  const trailingZeros = -decimalPlaces;
  if (trailingZeros > 7) return scientific;
  return scientific.slice(0, exponentAt).replace('.', '') + '0'.repeat(trailingZeros);
}

/** Formats a double like `%g` in C: rounded to `digitsMax` significant digits, without trailing zeros. */
export function formatWithPrecision(value: number, digitsMax: number): string {
  if (!Number.isFinite(value)) return value > 0 ? 'inf' : value < 0 ? '-inf' : 'nan';
  if (Number.isSafeInteger(value) && Math.abs(value) < 10 ** digitsMax) return String(value + 0);
  // C chooses the notation after it has rounded.
  const isSmall = Math.abs(value) < 1e-4 && Math.abs(Number(value.toPrecision(digitsMax))) < 1e-4;
  const [rounded = '', exponent] = (
    isSmall ? value.toExponential(digitsMax - 1) : value.toPrecision(digitsMax)
  ).split('e');
  // JavaScript rounds half away from zero, and C rounds half to even.
  const last = Number(rounded.at(-1));
  const mustRoundDown = last % 2 === 1 && isTieAfterEvenDigit(value, digitsMax);
  const digits = mustRoundDown ? `${rounded.slice(0, -1)}${last - 1}` : rounded;
  const short = digits.includes('.') ? digits.replace(/\.?0+$/, '') : digits;
  if (exponent === undefined) return short;
  return `${short}e${exponent.slice(0, 1)}${exponent.slice(1).padStart(2, '0')}`;
}

/**
 * Returns true if rounding to `digits` significant digits is a tie that half to even rounds toward
 * zero. For example, 2.5 with one digit is such a tie, and 3.5 is not.
 */
function isTieAfterEvenDigit(value: number, digits: number): boolean {
  // A number with more binary places has more than 18 significant digits.
  if (!Number.isInteger(value * 2 ** 26)) return false;
  const exact = Math.abs(value).toExponential(100).replace('.', '');
  return /^[02468]50*e/.test(exact.slice(digits - 1));
}

/**
 * Replaces line breaks, which would end a status or error reply early and desynchronise all later
 * replies.
 */
function toSingleLine(text: string): string {
  return text.replace(/[\r\n]+/g, ' ');
}

export type RespVersion = 2 | 3;

/** The first byte of an encoded error. */
const minus = 0x2d;

/** Returns the code of an error reply, such as 'WRONGTYPE', or '' if the reply is not an error. */
export function getErrorCode(reply: Reply): string {
  if (reply.kind !== 'error' && (reply.kind !== 'encoded' || reply.bytes[0] !== minus)) return '';
  const text =
    reply.kind === 'error'
      ? `-${reply.text}`
      : Buffer.from(reply.bytes.subarray(0, 64)).toString('latin1');
  return /^-([A-Z]{1,20})\b/.exec(text)?.[1] ?? '';
}

/** The estimated memory overhead of one reply element, in addition to its content. */
const elementOverheadBytes = 64;

/**
 * Estimates the size of a reply in bytes. With the default `overheadBytes` per element, the result
 * is the size in memory. Callers pass a smaller overhead to estimate the size on the wire.
 */
export function estimateReplyBytes(reply: Reply, overheadBytes = elementOverheadBytes): number {
  let bytes = 0;
  switch (reply.kind) {
    case 'bulk':
      return overheadBytes + reply.value.length;
    case 'array':
    case 'set':
      for (const item of reply.items) bytes += estimateReplyBytes(item, overheadBytes);
      return bytes;
    case 'map':
    case 'pairs':
      for (const entry of reply.entries)
        bytes +=
          estimateReplyBytes(entry[0], overheadBytes) + estimateReplyBytes(entry[1], overheadBytes);
      return bytes;
    case 'encoded':
      return overheadBytes + reply.bytes.length;
    default:
      return overheadBytes;
  }
}

const lineEnd = Buffer.from('\r\n');

const okBytes = Buffer.from('+OK\r\n');
const nilBytes = { 2: Buffer.from('$-1\r\n'), 3: Buffer.from('_\r\n') };

export function encodeReply(reply: Reply, version: RespVersion): Buffer {
  // OK, nil, bulk strings and integers are by far the most frequent replies, so they have fast paths.
  if (reply === ok) return okBytes;
  if (reply === nil) return nilBytes[version];
  if (reply.kind === 'bulk') return encodeBulk(reply.value);
  if (reply.kind === 'integer') return encodeAscii(`:${reply.value}\r\n`);
  if (reply.kind === 'encoded') return detachFromFrame(reply.bytes);
  const writer = new ReplyWriter();
  writeReply(writer, reply, version);
  return writer.finish();
}

/** A simple reply needs at most this many bytes beside its content, unless it is an error or a long number. */
const replyFrameBytes = 12;

/** Encodes the replies of consecutive commands into one buffer. */
export function encodeReplies(replies: readonly Reply[], version: RespVersion): Buffer {
  if (replies.length < 2) return encodeReply(replies[0] ?? noReply, version);
  let bytes = 0;
  for (const reply of replies) bytes += estimateReplyBytes(reply, replyFrameBytes);
  const writer = new ReplyWriter(bytes);
  for (const reply of replies)
    if (reply === ok) writer.writeLine('+OK');
    else writeReply(writer, reply, version);
  return writer.finish();
}

/** Replies beyond this estimated size are encoded with `encodeLargeReply`. */
export const smallReplyBytesMax = MiB / 4;

/** Works like `encodeReply` for a reply of any size, and yields to the event loop as needed. */
export async function encodeLargeReply(
  reply: Reply,
  version: RespVersion,
  work: WorkMeter,
): Promise<Buffer> {
  const writer = new ReplyWriter();
  await writeReplies(writer, [reply], version, work);
  return work.concat(writer.listParts());
}

/** Writes replies of any size, and yields to the event loop as needed. */
export async function writeReplies(
  writer: ReplyWriter,
  replies: Iterable<Reply>,
  version: RespVersion,
  work: WorkMeter,
): Promise<void> {
  const open = [replies[Symbol.iterator]()];
  for (let items = open.at(-1); items !== undefined; items = open.at(-1)) {
    const next = items.next();
    if (next.done === true) {
      open.pop();
      continue;
    }
    const item = next.value;
    const children = writeHead(writer, item, version);
    if (children !== undefined) open.push(children[Symbol.iterator]());
    const units =
      item.kind === 'bulk' ? cheapStepUnits + item.value.length / bytesPerUnit : 4 * cheapStepUnits;
    if (work.charge(units)) await work.pause();
  }
}

/** A small reply is copied, so that it does not retain the whole frame in which it arrived. */
function detachFromFrame(bytes: Uint8Array): Buffer {
  return 2 * bytes.length > bytes.buffer.byteLength ? asBuffer(bytes) : Buffer.from(bytes);
}

function encodeBulk(value: Uint8Array): Buffer {
  const header = `$${value.length}\r\n`;
  const bytes = encodeAscii(header, value.length + lineEnd.length);
  bytes.set(value, header.length);
  bytes.set(lineEnd, header.length + value.length);
  return bytes;
}

function writeReply(writer: ReplyWriter, reply: Reply, version: RespVersion): void {
  const children = writeHead(writer, reply, version);
  if (children !== undefined) for (const child of children) writeReply(writer, child, version);
}

/** Writes a simple reply, or the header of an aggregate, whose items it then returns. */
function writeHead(
  writer: ReplyWriter,
  reply: Reply,
  version: RespVersion,
): Iterable<Reply> | undefined {
  const isResp3 = version === 3;
  switch (reply.kind) {
    case 'status':
    case 'error':
      writer.writeBytes(
        Buffer.from(`${reply.kind === 'error' ? '-' : '+'}${toSingleLine(reply.text)}\r\n`),
      );
      return undefined;
    case 'integer':
      writer.writeLine(`:${reply.value}`);
      return undefined;
    case 'boolean':
      if (isResp3) writer.writeLine(reply.value ? '#t' : '#f');
      else writer.writeLine(reply.value ? ':1' : ':0');
      return undefined;
    case 'double': {
      const text = reply.text ?? formatDouble(reply.value);
      writer.writeLine(isResp3 ? `,${text}` : `$${text.length}\r\n${text}`);
      return undefined;
    }
    case 'encoded':
      writer.writeBytes(reply.bytes);
      return undefined;
    case 'nil':
      writer.writeLine(isResp3 ? '_' : '$-1');
      return undefined;
    case 'nilArray':
      writer.writeLine(isResp3 ? '_' : '*-1');
      return undefined;
    case 'bulk':
      writer.writeBulk(reply.value);
      return undefined;
    case 'push':
      writer.writeLine(`${isResp3 ? '>' : '*'}${reply.items.length}`);
      return reply.items;
    case 'several':
      return reply.replies;
    case 'array':
    case 'set':
    case 'pairs':
    case 'map':
      writeAggregateHead(writer, reply, countItems(reply), version);
      return listItems(reply, version);
  }
}

/** Returns the number of an aggregate's items, or of its entries if it consists of pairs. */
function countItems(reply: AggregateReply): number {
  return reply.kind === 'array' || reply.kind === 'set' ? reply.items.length : reply.entries.length;
}

/** Writes the header that an aggregate of this kind has with `length` items or entries. */
export function writeAggregateHead(
  writer: ReplyWriter,
  reply: AggregateReply,
  length: number,
  version: RespVersion,
): void {
  if (reply.kind === 'array' || hasNestedPairs(reply, version)) writer.writeLine(`*${length}`);
  else if (reply.kind === 'set') writer.writeLine(`${version === 3 ? '~' : '*'}${length}`);
  else writer.writeLine(version === 3 ? `%${length}` : `*${2 * length}`);
}

/** Lists the replies that follow the header of an aggregate. */
export function listItems(reply: AggregateReply, version: RespVersion): Iterable<Reply> {
  if (reply.kind === 'array' || reply.kind === 'set') return reply.items;
  return listEntryItems(reply.entries, hasNestedPairs(reply, version));
}

function hasNestedPairs(reply: AggregateReply, version: RespVersion): boolean {
  return version === 3 ? reply.kind === 'pairs' : reply.kind === 'map' && reply.isNested === true;
}

function* listEntryItems(
  entries: readonly (readonly [Reply, Reply])[],
  isNested: boolean,
): Generator<Reply> {
  for (const entry of entries)
    if (isNested) yield array(entry);
    else {
      yield entry[0];
      yield entry[1];
    }
}
