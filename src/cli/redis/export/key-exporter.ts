/**
 * Writes scanned keys to an RDB file. A scan returns only the names of collections, so their elements are read
 * with Redis commands. A collection that takes several commands and changes meanwhile is read again, because
 * its pages could miss or repeat elements, and Redis refuses a file that repeats one.
 */
import type { KeyValueMessage } from '../../../../proto/messages.js';
import { asBuffer, noBytes } from '../../../runtime/bytes.js';
import type { QuorateClient } from '../../../client/index.js';
import { splitIntoChunks } from '../../../runtime/collections.js';
import { KvError, messageOf } from '../../../runtime/errors.js';
import type { Element } from '../../../rdb/format.js';
import { hashName } from '../../../shard/values/named-elements.js';
import { isCollectionType } from '../../kv/collection-parts.js';
import { formatTextOrBase64 } from '../../output.js';
import {
  getFieldExpiry,
  readElements,
  readPages,
  type ElementServer,
} from '../../kv/element-reader.js';
import { beginValue, listBatches, type RedisValue } from '../value.js';
import type { KeyWriter } from './output.js';

/** This many keys are read concurrently, and then written in turn. */
const concurrentKeysMax = 32;
/** A collection with fewer elements is read with one command, which is atomic. */
const atomicLengthMax = 10_000;
const attemptsMax = 5;

/** Reports that a key must be read again from its start. */
class ReadAgain extends Error {
  override readonly name = 'ReadAgain';
}

export class KeyExporter {
  private readonly client: QuorateClient;
  private readonly writer: KeyWriter;
  private readonly server: ElementServer;

  constructor(client: QuorateClient, writer: KeyWriter, server: ElementServer) {
    this.client = client;
    this.writer = writer;
    this.server = server;
  }

  async writeKeys(kvs: readonly KeyValueMessage[]): Promise<void> {
    // The scan has already returned the values of strings. Collections are sorted to the front, so
    // that each group reads as many of them concurrently as possible.
    const sorted = kvs.toSorted((one, other) => Number(!one.type) - Number(!other.type));
    for (const chunk of splitIntoChunks(sorted, concurrentKeysMax)) {
      const reads = chunk.map((kv) => [kv, this.beginRead(kv)] as const);
      await Promise.allSettled(reads.map(([, read]) => read));
      for (const [kv, read] of reads) await this.writeKey(asBuffer(kv.key), read);
    }
  }

  private async writeKey(
    stored: Buffer,
    firstRead: Promise<RedisValue | undefined>,
  ): Promise<void> {
    let hasFieldExpiry = false;
    async function* listElements(value: RedisValue): AsyncGenerator<Element> {
      for await (const batch of listBatches(value)) {
        if (!hasFieldExpiry && value.type === 'hash' && batch.some(getFieldExpiry)) {
          hasFieldExpiry = true;
          throw new ReadAgain('its expiring fields need another encoding');
        }
        yield* batch;
      }
    }
    for (let attempt = 1, read = firstRead; ; attempt++) {
      try {
        const value = await read;
        if (value === undefined) return;
        hasFieldExpiry =
          value.type === 'hash' && (hasFieldExpiry || value.firstBatch.some(getFieldExpiry));
        const type = hasFieldExpiry ? 'expiringHash' : value.type;
        const { expiresAtMs } = value;
        return await this.writer.write(stored, {
          type,
          expiresAtMs,
          elements: listElements(value),
        });
      } catch (cause) {
        if (attempt === attemptsMax || !isRetryable(cause))
          throw new Error(`${formatTextOrBase64(stored)}: ${messageOf(cause)}`, { cause });
        read = this.lookUpKey(stored).then((kv) => kv && this.beginRead(kv));
      }
    }
  }

  /** Reads a key's current type, expiry and revision. It uses a range read, because the Get RPC rejects collections. */
  private async lookUpKey(key: Uint8Array): Promise<KeyValueMessage | undefined> {
    for await (const { kvs = [] } of this.client.range({
      prefix: key,
      limit: 1,
      collections: true,
    }))
      for (const kv of kvs) if (asBuffer(kv.key).equals(key)) return kv;
    return undefined;
  }

  private async beginRead(kv: KeyValueMessage): Promise<RedisValue | undefined> {
    const { type = '', value, expiresAtMs } = kv;
    if (isCollectionType(type)) return beginValue(type, expiresAtMs, this.readUnchanged(kv, type));
    if (type !== '') throw new Error(`Redis has no type ${type}`);
    return {
      type: 'string',
      expiresAtMs,
      firstBatch: [[asBuffer(value)]],
      laterBatches: undefined,
    };
  }

  /**
   * Yields a collection's elements, and throws ReadAgain if it has changed between two pages. Streams
   * need no such check, because they are paged by entry id, which concurrent writes do not shift.
   */
  private async *readUnchanged(
    { key, revision }: KeyValueMessage,
    type: RedisValue['type'],
  ): AsyncGenerator<Element> {
    const needsCheck =
      type === 'hash'
        ? yield* this.readFields(asBuffer(key))
        : (yield* readElements(this.server, asBuffer(key), type, atomicLengthMax)) > 1;
    if (needsCheck && (await this.lookUpKey(key))?.revision !== revision)
      throw new ReadAgain(
        'this large collection keeps changing: stop its writers, and export again',
      );
  }

  /**
   * Yields each field of a hash at most once, and returns whether the caller must check that the hash's
   * revision is unchanged. A hash with expiring fields is exempt, because every expiry changes its
   * revision, even if all writers have stopped.
   */
  private async *readFields(key: Buffer): AsyncGenerator<Element, boolean> {
    let pageCount = 0;
    let hasExpiry = false;
    let readUpTo = -1;
    for await (const { elements } of readPages(this.server, key, 'hash', atomicLengthMax)) {
      // HSCAN pages through the fields in the order of `hashName`. But once a hash has shrunk to a single
      // record, HSCAN returns all its fields, so those of earlier pages are skipped here.
      const from = readUpTo + 1;
      for (const field of elements) {
        const position = hashName(field[0] ?? noBytes);
        readUpTo = Math.max(readUpTo, position);
        hasExpiry ||= getFieldExpiry(field) > 0;
        if (position >= from) yield field;
      }
      pageCount++;
    }
    return pageCount > 1 && !hasExpiry;
  }
}

/**
 * Returns true if reading the key again may succeed: its value or type has changed during the read, or
 * a reply was lost. The client library does not retry Redis commands after a lost reply.
 */
function isRetryable(error: unknown): boolean {
  if (error instanceof ReadAgain) return true;
  return (
    error instanceof KvError && (error.outcome === 'unknown' || error.code === 'KV_WRONG_TYPE')
  );
}
