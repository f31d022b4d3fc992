/**
 * Dumps and loads large collections. Each one is split into parts on consecutive lines, and a part
 * holds its elements as RESP bulk strings.
 */
import { randomUUID } from 'node:crypto';
import type { KeyValueMessage } from '../../../proto/messages.js';
import type { QuorateClient } from '../../client/index.js';
import { KvError } from '../../errors.js';
import {
  buildAppendCommands,
  temporaryKeyExpiredMessage,
  firstPageLength,
  estimateNextPageLength,
  buildRenameCommands,
  splitIntoAppendBatches,
  splitIntoElements,
  deriveTemporaryKey,
  type Argv,
} from './collection-steps.js';
import { buildExpiryTransactions, readFieldExpiries } from './field-expiries.js';
import { readStreamPages, type ExecuteCommand, type PlainReply } from './stream-pages.js';
import { executeAsBytes, type RedisReply } from '../../client/store/redis.js';
import { UsageError } from '../output.js';
import { escapeControls } from '../terminal.js';
import {
  addFieldExpiries,
  encodeBulkStrings,
  type CollectionType,
  type CollectionPart,
} from '../../backup/dump-item.js';

interface CollectionPartItem {
  readonly key: Uint8Array;
  readonly value: Uint8Array;
  readonly part: CollectionPart;
  /** The expiry in Unix milliseconds. If it is absent or 0, the key never expires. */
  readonly expiresAtMs?: number;
}

const scanCommands = { hash: 'HSCAN', set: 'SSCAN', zset: 'ZSCAN' } as const;
const lineEnd = '\r\n';
/**
 * The size of the largest collection that is dumped as one line. Each element takes at least one
 * byte, so such a collection has few enough elements for a single RESTORE command.
 */
const singleLineBytesMax = 5000;

export function isCollectionType(type: string): type is CollectionType {
  return type === 'list' || type === 'stream' || Object.hasOwn(scanCommands, type);
}

/** Returns true if a collection is too large for a single dump line. */
export async function isLargeCollection(client: QuorateClient, key: Uint8Array): Promise<boolean> {
  const reply = Buffer.from(await client.command(key, ['MEMORY', 'USAGE', key])).toString();
  return Number(reply.slice(1)) - key.byteLength > singleLineBytesMax;
}

/**
 * Reads a large collection page by page. The pages are not a consistent snapshot if the collection
 * changes meanwhile.
 */
export async function* readCollectionParts(
  client: QuorateClient,
  { key, expiresAtMs }: Pick<KeyValueMessage, 'key' | 'expiresAtMs'>,
  type: CollectionType,
): AsyncGenerator<CollectionPartItem & { readonly type: CollectionType }> {
  if (type === 'stream') {
    yield* readStreamParts(client, key, expiresAtMs);
    return;
  }
  let [offset, cursor, length] = [0, '0', firstPageLength];
  const readPage = async (): Promise<Buffer[]> => {
    const strings =
      type === 'list'
        ? ['LRANGE', key, String(offset), String(offset + length - 1)]
        : [scanCommands[type], key, cursor, 'COUNT', String(length)];
    try {
      return parseBulkStrings(requireSuccessReply(key, await client.command(key, strings)));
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
    const expiriesMs = type === 'hash' ? await readFieldExpiries(client, key, found) : [];
    yield {
      key,
      type,
      value: encodeBulkStrings(found),
      part: addFieldExpiries({ type, number, isLast }, expiriesMs),
      expiresAtMs,
    };
    offset += found.length;
    length = estimateNextPageLength(found);
  }
}

async function* readStreamParts(
  client: QuorateClient,
  key: Uint8Array,
  expiresAtMs: number,
): AsyncGenerator<CollectionPartItem & { readonly type: CollectionType }> {
  const type = 'stream';
  let number = 0;
  for await (const page of readStreamPages(createCommandExecutor(client), Buffer.from(key))) {
    // The last page holds only the row HEAD.
    const part = { type, number: ++number, isLast: page[1]?.toString() === 'HEAD' } as const;
    yield { key, type, value: encodeBulkStrings(page), part, expiresAtMs };
  }
}

export function createCommandExecutor(client: QuorateClient): ExecuteCommand {
  return async ([name, ...args]) => toPlainReply(await executeAsBytes(client, name, args));
}

function toPlainReply(reply: RedisReply<Uint8Array>): PlainReply {
  if (Array.isArray(reply)) return reply.map(toPlainReply);
  if (reply instanceof Uint8Array) return Buffer.from(reply);
  return typeof reply === 'number' || typeof reply === 'bigint' ? reply : null;
}

/** Loads the parts of large collections sequentially, in the order of the `write` calls. */
export class CollectionPartWriter {
  private readonly client: QuorateClient;
  private queueTail: Promise<unknown> = Promise.resolve();
  private previousPart = { key: Buffer.alloc(0), number: 0, offset: 0 };
  /** This field keeps a temporary hash alive if all fields that were loaded so far expire. */
  private readonly placeholderField = randomUUID();

  constructor(client: QuorateClient) {
    this.client = client;
  }

  /** Queues a part for writing. Resolves to true if this part completed its collection. */
  write(item: CollectionPartItem): Promise<boolean> {
    const written = this.queueTail.then(() => this.writePart(item));
    this.queueTail = written;
    return written;
  }

  private async writePart({
    key,
    value,
    part,
    expiresAtMs = 0,
  }: CollectionPartItem): Promise<boolean> {
    const { type, number, isLast, fieldExpiriesMs } = part;
    const { previousPart } = this;
    if (number > 1 && !(previousPart.key.equals(key) && previousPart.number === number - 1))
      throw new UsageError(`${formatKey(key)}: part ${number} does not follow part ${number - 1}`);
    const [name, copy, strings] = [
      Buffer.from(key),
      deriveTemporaryKey(key),
      parseBulkStrings(Buffer.from(value)),
    ];
    if (fieldExpiriesMs !== undefined && 2 * fieldExpiriesMs.length !== strings.length)
      throw new UsageError(`${formatKey(key)}: part ${number} needs one expiry for each field`);
    let offset = number === 1 ? 0 : previousPart.offset;
    for (const step of splitIntoAppendBatches(strings, type)) {
      const [found] = await this.executeTransaction(
        key,
        buildAppendCommands(copy, type, splitIntoElements(type, step), offset),
      );
      if (offset > 0 && found !== ':1')
        throw new UsageError(`${formatKey(key)}: ${temporaryKeyExpiredMessage}`);
      offset += step.length;
    }
    for (const commands of buildExpiryTransactions(copy, strings, fieldExpiriesMs ?? []))
      await this.executeTransaction(key, [['HSET', copy, this.placeholderField, ''], ...commands]);
    this.previousPart = { key: name, number, offset };
    if (!isLast) return false;
    const cleanup: Argv[] = type === 'hash' ? [['HDEL', copy, this.placeholderField]] : [];
    const replies = await this.executeTransaction(
      key,
      [...cleanup, ...buildRenameCommands(name, copy, expiresAtMs)],
      true,
    );
    return replies.at(-1) === '+OK';
  }

  private async executeTransaction(
    key: Uint8Array,
    commands: readonly Argv[],
    mayExpire = false,
  ): Promise<readonly string[]> {
    const replies = await this.client.commands(key, commands);
    return replies.map((reply) => {
      const text = Buffer.from(reply).toString().trimEnd();
      if (!mayExpire || text !== '-ERR no such key') requireSuccessReply(key, reply);
      return text;
    });
  }
}

/** Returns a RESP reply as a Buffer. Throws UsageError if it is an error reply. */
export function requireSuccessReply(key: Uint8Array, reply: Uint8Array): Buffer {
  const bytes = Buffer.from(reply);
  if (bytes[0] === 0x2d)
    throw new UsageError(`${formatKey(key)}: ${bytes.toString().slice(1).trim()}`);
  return bytes;
}

function formatKey(key: Uint8Array): string {
  return escapeControls(Buffer.from(key).toString());
}

/**
 * Extracts all bulk strings from RESP data, flattening arrays. Throws UsageError for malformed
 * input.
 */
export function parseBulkStrings(bytes: Buffer): Buffer[] {
  const strings: Buffer[] = [];
  for (let at = 0; at < bytes.byteLength;) {
    const end = bytes.indexOf(lineEnd, at);
    const [, kind, length] = /^([$*])(\d+)$/.exec(bytes.toString('latin1', at, end)) ?? [];
    at = end + lineEnd.length;
    if (end < 0 || kind === undefined) throw new UsageError('the elements of a part are damaged');
    if (kind === '*') continue;
    const string = bytes.subarray(at, at + Number(length));
    at += string.byteLength + lineEnd.length;
    if (string.byteLength < Number(length) || at > bytes.byteLength)
      throw new UsageError('the elements of a part are damaged');
    strings.push(string);
  }
  return strings;
}
