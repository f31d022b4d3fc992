/**
 * Reads, writes and compares keys of any type on one side of an import, hiding the type-specific
 * Redis commands.
 */
import { formatBytes } from '../output.js';
import {
  addElementCommands,
  buildAppendCommands,
  temporaryKeyExpiredMessage,
  firstPageLength,
  estimateNextPageLength,
  buildRenameCommands,
  appendBytesMax,
  splitIntoAppendBatches,
  appendArgsMax,
  deriveTemporaryKey,
} from '../kv/collection-steps.js';
import { readStreamPages } from '../kv/stream-pages.js';
import { KeyRejected, type RedisConnection, type Reply, type RedisArgv } from './connection.js';
import { detectDialect, scanPages, type Dialect, type ValueType } from './dialects.js';
import type { CollectionType } from '../../backup/dump-item.js';

export interface RedisValue {
  readonly type: ValueType;
  /**
   * The value's content as latin1 strings, in the argument order of the command that writes it.
   * Sets, hashes and sorted sets are sorted by member, so equal values have equal arrays. It is
   * undefined if the value is a stream, or too large for one command, and must be read in pages.
   */
  readonly strings: readonly string[] | undefined;
  /** The expiry in Unix milliseconds, or 0 if the key never expires. */
  readonly expiresAtMs: number;
}

/**
 * The elements of a collection, page by page. Hashes and sorted sets have two strings per element.
 */
export type ElementPages = AsyncIterable<readonly Buffer[]>;

interface TypeCommands {
  /** The command that returns a value's length, such as LLEN. */
  readonly length: string;
  /** The command that reads a part of a value, such as LRANGE. */
  readonly read: string;
}

interface UnorderedTypeCommands extends TypeCommands {
  /** The command that looks up several fields or members by name. */
  readonly find: string;
}

type ScannableType = 'hash' | 'set' | 'zset';

const scannableTypeCommands: Readonly<Record<ScannableType, UnorderedTypeCommands>> = {
  hash: { length: 'HLEN', read: 'HSCAN', find: 'HMGET' },
  set: { length: 'SCARD', read: 'SSCAN', find: 'SMISMEMBER' },
  zset: { length: 'ZCARD', read: 'ZSCAN', find: 'ZMSCORE' },
};

const typeCommands: Readonly<Record<ValueType, TypeCommands>> = {
  string: { length: 'STRLEN', read: 'GETRANGE' },
  list: { length: 'LLEN', read: 'LRANGE' },
  stream: { length: 'XLEN', read: 'XRANGE' },
  ...scannableTypeCommands,
};

const stringBytesMax = 4 * 2 ** 20;

export class RedisStore {
  /** The possible error of the expiry times that this server reports. */
  readonly toleranceMs: number;
  private readonly connection: RedisConnection;
  private readonly dialect: Dialect;

  constructor(connection: RedisConnection) {
    this.connection = connection;
    this.dialect = detectDialect(connection);
    this.toleranceMs = this.dialect.toleranceMs;
  }

  /** Yields the matching keys page by page. A key may appear twice. */
  keys(pattern?: string): AsyncGenerator<readonly Buffer[]> {
    return this.dialect.keys(this.connection, pattern);
  }

  async has(key: Buffer): Promise<boolean> {
    return (await this.dialect.readType(this.connection, key)) !== 'none';
  }

  /**
   * Reads a key's type, content and expiry. Rejects with KeyRejected if Quorate does not support
   * its type or size.
   */
  async read(key: Buffer): Promise<RedisValue | undefined> {
    const type = await this.dialect.readType(this.connection, key);
    if (type === 'none') return undefined;
    if (!isValueType(type)) throw new KeyRejected(`type ${type}`);
    const [strings, expiry] = await Promise.all([
      this.readContentIfSmall(key, type),
      this.dialect.readExpiry(this.connection, key, type),
    ]);
    // A key that was deleted after its type was read looks like an empty value.
    if (strings?.join('') === '' && !(await this.has(key))) return undefined;
    return { type, strings, expiresAtMs: Math.max(0, expiry) };
  }

  /**
   * Writes a value atomically. Unless `replaces` is set, a string that was created meanwhile is
   * kept. `pages` supplies the elements of a large collection.
   */
  async write(
    key: Buffer,
    value: RedisValue,
    replaces: boolean,
    pages: ElementPages,
  ): Promise<void> {
    const { type, expiresAtMs } = value;
    if (value.strings === undefined && type !== 'string')
      return this.writeLargeCollection(key, type, expiresAtMs, pages);
    const strings = (value.strings ?? []).map((string) => Buffer.from(string, 'latin1'));
    if (type === 'string') {
      const expiry = expiresAtMs === 0 ? [] : ['PXAT', expiresAtMs];
      await this.connection.execute('SET', key, ...strings, ...expiry, ...(replaces ? [] : ['NX']));
      return;
    }
    const expiry: RedisArgv[] = expiresAtMs === 0 ? [] : [['PEXPIREAT', key, expiresAtMs]];
    await this.connection.executeTransaction([
      ['DEL', key],
      [addElementCommands[type], key, ...strings],
      ...expiry,
    ]);
  }

  /** Returns the number of elements in a collection, or of bytes in a string. */
  async readLength(key: Buffer, type: ValueType): Promise<number> {
    return Number(await this.connection.execute(typeCommands[type].length, key));
  }

  /**
   * Returns true if the collection contains all these elements. List elements must be at the same
   * indexes.
   */
  async containsAll(key: Buffer, type: ValueType, pages: ElementPages): Promise<boolean> {
    let offset = 0;
    for await (const page of pages)
      for (const strings of splitIntoAppendBatches(page)) {
        if (!(await this.containsElements(key, type, strings, offset))) return false;
        offset += strings.length;
      }
    return true;
  }

  async delete(key: Buffer): Promise<void> {
    await this.connection.execute('DEL', key);
  }

  async *readPages(key: Buffer, type: ValueType): AsyncGenerator<readonly Buffer[]> {
    const execute = (...argv: RedisArgv): Promise<Reply> => this.connection.execute(...argv);
    const { read } = typeCommands[type];
    let length = firstPageLength;
    if (type === 'string') yield [(await execute(read, key, 0, stringBytesMax)) as Buffer];
    else if (type === 'stream') yield* readStreamPages((argv) => execute(...argv), key);
    else if (type === 'list') {
      for (let from = 0, isLast = false; !isLast;) {
        const page = (await execute(read, key, from, from + length - 1)) as readonly Buffer[];
        yield page;
        isLast = page.length < length;
        from += page.length;
        length = estimateNextPageLength(page);
      }
    } else {
      const { prefix, end } = this.dialect.scan;
      const scan = `${prefix}${read}`;
      for await (const page of scanPages((at) => execute(scan, key, at, 'COUNT', length), end)) {
        yield page;
        length = estimateNextPageLength(page);
      }
    }
  }

  private async readContentIfSmall(
    key: Buffer,
    type: ValueType,
  ): Promise<readonly string[] | undefined> {
    if (type === 'stream') return undefined;
    const strings: string[] = [];
    let bytes = 0;
    for await (const page of this.readPages(key, type)) {
      for (const string of page) {
        strings.push(string.toString('latin1'));
        bytes += string.byteLength;
      }
      if (type === 'string') {
        if (bytes > stringBytesMax) throw await this.createTooLargeError(key);
      } else if (strings.length > appendArgsMax || bytes > appendBytesMax) return undefined;
    }
    return type === 'string' || type === 'list' ? strings : sortElements(type, strings);
  }

  /**
   * Writes a large collection to a temporary key and renames it, so readers never see a partial
   * value. Every step is safe to retry.
   */
  private async writeLargeCollection(
    key: Buffer,
    type: CollectionType,
    expiresAtMs: number,
    pages: ElementPages,
  ): Promise<void> {
    const copy = deriveTemporaryKey(key);
    let offset = 0;
    try {
      for await (const page of pages)
        for (const strings of splitIntoAppendBatches(page, type)) {
          const step = buildAppendCommands(copy, type, strings, offset);
          const [found] = await this.connection.executeTransaction(step);
          if (offset > 0 && found !== 1)
            throw new KeyRejected('interrupted', temporaryKeyExpiredMessage);
          offset += strings.length;
        }
      await this.connection.executeTransaction(buildRenameCommands(key, copy, expiresAtMs));
    } catch (error) {
      // The temporary key has expired, or an earlier attempt has renamed it. The comparison pass
      // detects any difference.
      if (error instanceof KeyRejected && error.message === 'no such key') return;
      if (error instanceof KeyRejected) await this.delete(copy);
      throw error;
    }
  }

  private async containsElements(
    key: Buffer,
    type: ValueType,
    strings: readonly Buffer[],
    offset: number,
  ): Promise<boolean> {
    const { connection } = this;
    if (!isScannableType(type)) {
      const found = await connection.execute('LRANGE', key, offset, offset + strings.length - 1);
      return areStringsEqual(strings, found);
    }
    const isPair = type !== 'set';
    const names = isPair ? strings.filter((_, at) => at % 2 === 0) : strings;
    const found = (await connection.execute(
      scannableTypeCommands[type].find,
      key,
      ...names,
    )) as readonly Reply[];
    if (type === 'set') return found.every((each) => each === 1);
    const values = strings.filter((_, at) => at % 2 === 1);
    if (type === 'hash') return areStringsEqual(values, found);
    return values.every(
      (score, at) => normalizeScore(String(score)) === normalizeScore(String(found[at])),
    );
  }

  private async createTooLargeError(key: Buffer): Promise<KeyRejected> {
    const size = formatBytes(await this.readLength(key, 'string'));
    return new KeyRejected('too large', `${size}, the limit is ${formatBytes(stringBytesMax)}`);
  }
}

function isValueType(type: string): type is ValueType {
  return Object.hasOwn(typeCommands, type);
}

function isScannableType(type: ValueType): type is ScannableType {
  return Object.hasOwn(scannableTypeCommands, type);
}

function areStringsEqual(strings: readonly Buffer[], found: Reply): boolean {
  return (
    Array.isArray(found) &&
    found.length === strings.length &&
    strings.every((string, at) => Buffer.isBuffer(found[at]) && string.equals(found[at]))
  );
}

/**
 * Sorts and deduplicates scanned elements, because a scan may return duplicates and each server has
 * its own order.
 */
function sortElements(type: ScannableType, strings: readonly string[]): readonly string[] {
  if (type === 'set') return [...new Set(strings)].sort();
  const values = new Map<string, string>();
  for (let at = 0; at < strings.length; at += 2)
    values.set(strings[at] ?? '', strings[at + 1] ?? '');
  return [...values.keys()].sort().flatMap((name) => {
    const value = values.get(name) ?? '';
    return type === 'hash' ? [name, value] : [normalizeScore(value), name];
  });
}

/** Normalizes a score, because Redis versions format the same number differently. */
function normalizeScore(score: string): string {
  return score.endsWith('inf') ? score : String(Number(score));
}
