/**
 * Dumps and loads large collections. Each one is split into parts on consecutive lines, and a part
 * holds its elements as RESP bulk strings.
 */
import type { KeyValueMessage } from '../../../proto/messages.js';
import { noBytes } from '../../runtime/bytes.js';
import type { QuorateClient } from '../../client/index.js';
import { hasFeature } from '../../config/level.js';
import { messageOf } from '../../runtime/errors.js';
import { toBytes } from '../../rdb/format.js';
import {
  buildAppendCommands,
  temporaryKeyExpiredMessage,
  buildRenameCommands,
  buildRestoreCommands,
  groupIntoBatches,
  hasActiveTime,
  removeActiveTimes,
  splitIntoElements,
  deriveTemporaryKey,
  type Argv,
  type Batch,
} from './collection-steps.js';
import { getFieldExpiry, readPages, type ElementServer } from './element-reader.js';
import { readStreamPages } from './stream-pages.js';
import { createStreamServer } from './read-executor.js';
import { UsageError } from '../output.js';
import { escapeControls } from '../terminal.js';
import {
  addFieldExpiries,
  encodeBulkStrings,
  type CollectionType,
  type CollectionPart,
} from '../../backup/values/dump-item.js';

interface CollectionPartItem {
  readonly key: Uint8Array;
  readonly value: Uint8Array;
  readonly part: CollectionPart;
  /** The expiry in Unix milliseconds. If it is absent or 0, the key never expires. */
  readonly expiresAtMs?: number;
}

const lineEnd = '\r\n';
/**
 * The size of the largest collection that is dumped as one line. Each element takes at least one
 * byte, so such a collection has few enough elements for a single RESTORE command.
 */
const singleLineBytesMax = 5000;

export function isCollectionType(type: string): type is CollectionType {
  return ['list', 'hash', 'set', 'zset', 'stream'].includes(type);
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
  let number = 0;
  const pages = readPages(await createElementServer(client), Buffer.from(key), type);
  for await (const { elements, isLast } of pages) {
    const part = addFieldExpiries({ type, number: ++number, isLast }, elements.map(getFieldExpiry));
    const value = encodeBulkStrings(elements.flatMap((element) => element.slice(0, 2)));
    yield { key, type, value, part, expiresAtMs };
  }
}

async function* readStreamParts(
  client: QuorateClient,
  key: Uint8Array,
  expiresAtMs: number,
): AsyncGenerator<CollectionPartItem & { readonly type: CollectionType }> {
  const type = 'stream';
  let number = 0;
  for await (const page of readStreamPages(createStreamServer(client), Buffer.from(key))) {
    // The last page holds only the row HEAD.
    const part = { type, number: ++number, isLast: page[1]?.toString() === 'HEAD' } as const;
    yield { key, type, value: encodeBulkStrings(page), part, expiresAtMs };
  }
}

export async function createElementServer(client: QuorateClient): Promise<ElementServer> {
  const { level = 0 } = await client.topology();
  const hasFieldExpiry = hasFeature(level, 'fieldExpiry');
  return { ...createStreamServer(client), hasFieldExpiry, scan: { prefix: '', end: '0' } };
}

/** Loads the parts of large collections sequentially, in the order of the `write` calls. */
export class CollectionPartWriter {
  private readonly client: QuorateClient;
  private queueTail: Promise<unknown> = Promise.resolve();
  private previousPart = { key: noBytes, copy: noBytes, number: 0, offset: 0 };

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
    const name = Buffer.from(key);
    const copy = number === 1 ? deriveTemporaryKey(key) : previousPart.copy;
    const strings = parseBulkStrings(Buffer.from(value));
    if (fieldExpiriesMs !== undefined && 2 * fieldExpiriesMs.length !== strings.length)
      throw new UsageError(`${formatKey(key)}: part ${number} needs one expiry for each field`);
    let offset = number === 1 ? 0 : previousPart.offset;
    const elements = splitIntoElements(type, strings).map((element, at) =>
      fieldExpiriesMs?.[at] ? [...element, toBytes(fieldExpiriesMs[at])] : element,
    );
    for await (const step of groupIntoBatches(type, elements)) {
      const [found] = await this.executeTransaction(
        key,
        buildAppendCommands(
          copy,
          type,
          type === 'stream' ? await this.adaptRows(step) : step,
          offset,
        ),
      );
      if (offset > 0 && found !== ':1')
        throw new UsageError(`${formatKey(key)}: ${temporaryKeyExpiredMessage}`);
      offset += step.length;
    }
    this.previousPart = { key: name, copy, number, offset };
    if (!isLast) return false;
    const commands = buildRenameCommands(name, copy, type, expiresAtMs);
    try {
      return (await this.executeTransaction(key, commands, true)).includes('+OK');
    } catch (error) {
      if (!messageOf(error).startsWith('the keys lie in more than one slot')) throw error;
      return this.moveToPin(name, copy, type, expiresAtMs);
    }
  }

  /**
   * Moves the temporary copy to a key whose pin does not include it. KV.Command reaches only one
   * slot, so RENAME cannot do that. Resolves to false if the collection has expired.
   */
  private async moveToPin(
    key: Buffer,
    copy: Buffer,
    type: CollectionType,
    expiresAtMs: number,
  ): Promise<boolean> {
    const reply = requireSuccessReply(key, await this.client.command(copy, ['DUMP', copy]));
    const [payload = noBytes] = parseBulkStrings(reply);
    const commands = buildRestoreCommands(key, payload, type, expiresAtMs);
    const replies = await this.executeTransaction(key, [...commands, ['EXISTS', key]]);
    await this.client.delete({ key: copy });
    return replies.at(-1) === ':1';
  }

  /** Removes the active times of stream consumers below cluster level 6, where a node may reject them. */
  private async adaptRows(rows: Batch): Promise<Batch> {
    if (!rows.some(hasActiveTime)) return rows;
    const { level = 0 } = await this.client.topology();
    return hasFeature(level, 'redis74') ? rows : removeActiveTimes(rows);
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
