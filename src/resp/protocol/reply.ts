/** Replies to Redis clients, in RESP2 and RESP3. */

export type Reply =
  | { readonly kind: 'status'; readonly text: string }
  /** `text` begins with a code in capitals, which clients compare. */
  | { readonly kind: 'error'; readonly text: string }
  | { readonly kind: 'integer'; readonly value: number | bigint }
  /** In RESP2 1 or 0. */
  | { readonly kind: 'boolean'; readonly value: boolean }
  /** In RESP2 text. `text`: other digits than those of `doubleText`. */
  | { readonly kind: 'double'; readonly value: number; readonly text?: string }
  | { readonly kind: 'bulk'; readonly value: Uint8Array }
  | { readonly kind: 'nil' }
  /** No array; in RESP3 the same as no value. */
  | { readonly kind: 'nilArray' }
  | { readonly kind: 'array'; readonly items: readonly Reply[] }
  /** In RESP2 an array. */
  | { readonly kind: 'set'; readonly items: readonly Reply[] }
  /** An array of arrays of two; in RESP2 one array of all. */
  | { readonly kind: 'pairs'; readonly entries: readonly (readonly [Reply, Reply])[] }
  /** What a client has not asked for with its last command; in RESP2 an array. */
  | { readonly kind: 'push'; readonly items: readonly Reply[] }
  /** One behind the other, for one command. */
  | { readonly kind: 'several'; readonly replies: readonly Reply[] }
  /** As another node has encoded it for this client. */
  | { readonly kind: 'encoded'; readonly bytes: Uint8Array }
  /** In RESP2 an array of keys and values in turn. */
  | { readonly kind: 'map'; readonly entries: readonly (readonly [Reply, Reply])[] };

export const ok: Reply = { kind: 'status', text: 'OK' };
export const nil: Reply = { kind: 'nil' };
export const error = (text: string): Reply => ({ kind: 'error', text });
export const nilArray: Reply = { kind: 'nilArray' };
export const double = (value: number): Reply => ({ kind: 'double', value });
/** For a client that has gone. */
export const silence: Reply = { kind: 'encoded', bytes: new Uint8Array() };
export const integer = (value: number | bigint): Reply => ({ kind: 'integer', value });
export const bulk = (value: Uint8Array | string): Reply => ({
  kind: 'bulk',
  value: typeof value === 'string' ? Buffer.from(value) : value,
});
export const bulkOrNil = (value: Uint8Array | undefined): Reply =>
  value === undefined ? nil : bulk(value);
export const array = (items: readonly Reply[]): Reply => ({ kind: 'array', items });

/** Tells that there is no value, also in a reply that another node has encoded. */
export function isNil(reply: Reply): boolean {
  if (reply.kind !== 'encoded') return reply.kind === 'nil' || reply.kind === 'nilArray';
  const text = reply.bytes.length > 5 ? '' : Buffer.from(reply.bytes).toString('latin1');
  return text === '*-1\r\n' || text === '$-1\r\n' || text === '_\r\n';
}

/** A number as Redis prints it: up to 17 digits, none of them a needless 0. */
export function doubleText(value: number, digitsMax = 17): string {
  if (!Number.isFinite(value)) return value > 0 ? 'inf' : value < 0 ? '-inf' : 'nan';
  if (Number.isSafeInteger(value) && Math.abs(value) < 10 ** digitsMax) return String(value + 0);
  const isSmall = Math.abs(value) < 1e-4;
  const [digits = '', exponent] = (
    isSmall ? value.toExponential(digitsMax - 1) : value.toPrecision(digitsMax)
  ).split('e');
  const short = digits.includes('.') ? digits.replace(/\.?0+$/, '') : digits;
  if (exponent === undefined) return short;
  return `${short}e${exponent.slice(0, 1)}${exponent.slice(1).padStart(2, '0')}`;
}

/** A line break would end the reply early, and shift all later ones. */
function oneLine(text: string): string {
  return text.replace(/[\r\n]+/g, ' ');
}

export type RespVersion = 2 | 3;

/** The first word of an error, for example 'WRONGTYPE'; empty: the reply is none. */
export function errorCodeOf(reply: Reply): string {
  if (reply.kind !== 'error' && reply.kind !== 'encoded') return '';
  const text =
    reply.kind === 'error'
      ? `-${reply.text}`
      : Buffer.from(reply.bytes.subarray(0, 64)).toString('latin1');
  return /^-([A-Z]{1,20})\b/.exec(text)?.[1] ?? '';
}

/** What an element takes in memory beside its bytes, about. */
const elementBytes = 64;

/** Bytes that a reply takes, about: in memory, or with fewer for each element on its way. */
export function replyBytes(reply: Reply, each = elementBytes): number {
  const sumOf = (items: readonly Reply[]): number =>
    items.reduce((sum, item) => sum + replyBytes(item, each), 0);
  switch (reply.kind) {
    case 'bulk':
      return each + reply.value.length;
    case 'array':
    case 'set':
      return sumOf(reply.items);
    case 'map':
    case 'pairs':
      return reply.entries.reduce((sum, entry) => sum + sumOf(entry), 0);
    default:
      return each;
  }
}

const lineEnd = Buffer.from('\r\n');

const okBytes = Buffer.from('+OK\r\n');
const nilBytes = { 2: Buffer.from('$-1\r\n'), 3: Buffer.from('_\r\n') };

export function encodeReply(reply: Reply, version: RespVersion): Buffer {
  // By far the most frequent ones.
  if (reply === ok) return okBytes;
  if (reply === nil) return nilBytes[version];
  if (reply.kind === 'bulk') return encodeBulk(reply.value);
  const pieces: Uint8Array[] = [];
  write(pieces, reply, version);
  return Buffer.concat(pieces);
}

function encodeBulk(value: Uint8Array): Buffer {
  const head = `$${value.length}\r\n`;
  const end = head.length + value.length;
  const bytes = Buffer.allocUnsafe(end + lineEnd.length);
  for (let at = 0; at < head.length; at++) bytes[at] = head.charCodeAt(at);
  bytes.set(value, head.length);
  bytes.set(lineEnd, end);
  return bytes;
}

function write(pieces: Uint8Array[], reply: Reply, version: RespVersion): void {
  const line = (text: string): void => {
    pieces.push(Buffer.from(`${text}\r\n`));
  };
  switch (reply.kind) {
    case 'status':
      line(`+${oneLine(reply.text)}`);
      break;
    case 'error':
      line(`-${oneLine(reply.text)}`);
      break;
    case 'integer':
      line(`:${reply.value}`);
      break;
    case 'boolean':
      if (version === 3) line(reply.value ? '#t' : '#f');
      else line(reply.value ? ':1' : ':0');
      break;
    case 'double':
      if (version === 3) line(`,${reply.text ?? doubleText(reply.value)}`);
      else write(pieces, bulk(reply.text ?? doubleText(reply.value)), version);
      break;
    case 'encoded':
      pieces.push(reply.bytes);
      break;
    case 'nil':
      line(version === 3 ? '_' : '$-1');
      break;
    case 'nilArray':
      line(version === 3 ? '_' : '*-1');
      break;
    case 'bulk':
      line(`$${reply.value.length}`);
      pieces.push(reply.value, lineEnd);
      break;
    case 'array':
      line(`*${reply.items.length}`);
      for (const item of reply.items) write(pieces, item, version);
      break;
    case 'set':
      line(`${version === 3 ? '~' : '*'}${reply.items.length}`);
      for (const item of reply.items) write(pieces, item, version);
      break;
    case 'push':
      line(`${version === 3 ? '>' : '*'}${reply.items.length}`);
      for (const item of reply.items) write(pieces, item, version);
      break;
    case 'several':
      for (const each of reply.replies) write(pieces, each, version);
      break;
    case 'pairs':
      line(`*${version === 3 ? reply.entries.length : 2 * reply.entries.length}`);
      for (const entry of reply.entries) {
        if (version === 3) line('*2');
        for (const item of entry) write(pieces, item, version);
      }
      break;
    case 'map':
      line(version === 3 ? `%${reply.entries.length}` : `*${2 * reply.entries.length}`);
      for (const entry of reply.entries) for (const item of entry) write(pieces, item, version);
      break;
  }
}
