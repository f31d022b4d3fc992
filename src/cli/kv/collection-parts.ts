/**
 * Dumps and loads large collections. Each one is split into parts on consecutive lines, and a part
 * holds its elements as RESP bulk strings.
 */
import type { KeyValueMessage } from '../../../proto/messages.js';
import type { QuorateClient } from '../../client/index.js';
import { KvError } from '../../errors.js';
import {
  additionTo,
  expiredText,
  firstPageLength,
  nextPageLength,
  replacementOf,
  stepsOf,
  temporaryKey,
  type CommandWords,
} from './collection-steps.js';
import { UsageError } from '../output.js';
import { visible } from '../terminal.js';
import { encodeWords, type CollectionType, type Part } from '../../backup/dump-item.js';

interface PartItem {
  readonly key: Uint8Array;
  readonly value: Uint8Array;
  readonly part: Part;
  /** The expiry in Unix milliseconds. If it is absent or 0, the key never expires. */
  readonly expiresAtMs?: number;
}

const scans = { hash: 'HSCAN', set: 'SSCAN', zset: 'ZSCAN' } as const;
const lineEnd = '\r\n';
/**
 * The largest collection that is dumped as one line. Each element takes at least one byte, so one
 * RESTORE can write it.
 */
const singleBytesMax = 5000;

export function isCollectionType(type: string): type is CollectionType {
  return type === 'list' || Object.hasOwn(scans, type);
}

/** Returns true if a collection is too large for a single dump line. */
export async function isLarge(client: QuorateClient, key: Uint8Array): Promise<boolean> {
  const reply = Buffer.from(await client.command(key, ['MEMORY', 'USAGE', key])).toString();
  return Number(reply.slice(1)) - key.byteLength > singleBytesMax;
}

/**
 * Reads a large collection page by page. The pages are not a consistent snapshot if the collection
 * changes meanwhile.
 */
export async function* partsOf(
  client: QuorateClient,
  { key, expiresAtMs }: Pick<KeyValueMessage, 'key' | 'expiresAtMs'>,
  type: CollectionType,
): AsyncGenerator<PartItem & { readonly type: CollectionType }> {
  let [place, cursor, length] = [0, '0', firstPageLength];
  const readPage = async (): Promise<Buffer[]> => {
    const words =
      type === 'list'
        ? ['LRANGE', key, String(place), String(place + length - 1)]
        : [scans[type], key, cursor, 'COUNT', String(length)];
    try {
      return wordsOf(checked(key, await client.command(key, words)));
    } catch (error) {
      // The page length was estimated from the previous page. If these elements are much larger,
      // retry with a shorter page.
      if (!(error instanceof KvError && error.code === 'KV_TOO_LARGE') || length === 1) throw error;
      length = Math.ceil(length / 32);
      return readPage();
    }
  };
  for (let number = 1, isLast = false; !isLast; number++) {
    const found = await readPage();
    if (type !== 'list') cursor = String(found.shift());
    isLast = type === 'list' ? found.length < length : cursor === '0';
    yield { key, type, value: encodeWords(found), part: { type, number, isLast }, expiresAtMs };
    place += found.length;
    length = nextPageLength(found);
  }
}

/** Loads the parts of large collections sequentially, in the order of the `write` calls. */
export class PartWriter {
  private readonly client: QuorateClient;
  private done: Promise<unknown> = Promise.resolve();
  private before = { key: Buffer.alloc(0), number: 0, place: 0 };

  constructor(client: QuorateClient) {
    this.client = client;
  }

  /** Queues a part for writing. Resolves to true if this part completed its collection. */
  write(item: PartItem): Promise<boolean> {
    const written = this.done.then(() => this.add(item));
    this.done = written;
    return written;
  }

  private async add({ key, value, part, expiresAtMs = 0 }: PartItem): Promise<boolean> {
    const { type, number, isLast } = part;
    const { before } = this;
    if (number > 1 && !(before.key.equals(key) && before.number === number - 1))
      throw new UsageError(`${nameOf(key)}: part ${number} does not follow part ${number - 1}`);
    const [name, copy, words] = [Buffer.from(key), temporaryKey(key), wordsOf(Buffer.from(value))];
    let place = number === 1 ? 0 : before.place;
    for (const step of stepsOf(words)) {
      const [found] = await this.together(key, additionTo(copy, type, step, place));
      if (place > 0 && found !== ':1') throw new UsageError(`${nameOf(key)}: ${expiredText}`);
      place += step.length;
    }
    this.before = { key: name, number, place };
    if (!isLast) return false;
    const replies = await this.together(key, replacementOf(name, copy, expiresAtMs), true);
    return replies.at(-1) === '+OK';
  }

  private async together(
    key: Uint8Array,
    commands: readonly CommandWords[],
    mayExpire = false,
  ): Promise<readonly string[]> {
    const replies = await this.client.commands(key, commands);
    return replies.map((reply) => {
      const text = Buffer.from(reply).toString().trimEnd();
      if (!mayExpire || text !== '-ERR no such key') checked(key, reply);
      return text;
    });
  }
}

/** Returns a RESP reply as a Buffer. Throws UsageError if it is an error reply. */
export function checked(key: Uint8Array, reply: Uint8Array): Buffer {
  const bytes = Buffer.from(reply);
  if (bytes[0] === 0x2d)
    throw new UsageError(`${nameOf(key)}: ${bytes.toString().slice(1).trim()}`);
  return bytes;
}

function nameOf(key: Uint8Array): string {
  return visible(Buffer.from(key).toString());
}

/**
 * Extracts all bulk strings from RESP data, flattening arrays. Throws UsageError for malformed
 * input.
 */
export function wordsOf(bytes: Buffer): Buffer[] {
  const words: Buffer[] = [];
  for (let at = 0; at < bytes.byteLength;) {
    const end = bytes.indexOf(lineEnd, at);
    const [, kind, length] = /^([$*])(\d+)$/.exec(bytes.toString('latin1', at, end)) ?? [];
    at = end + lineEnd.length;
    if (end < 0 || kind === undefined) throw new UsageError('the elements of a part are damaged');
    if (kind === '*') continue;
    const word = bytes.subarray(at, at + Number(length));
    at += word.byteLength + lineEnd.length;
    if (word.byteLength < Number(length) || at > bytes.byteLength)
      throw new UsageError('the elements of a part are damaged');
    words.push(word);
  }
  return words;
}
