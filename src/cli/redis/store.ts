/**
 * Reads, writes and compares keys of any type on one side of an import, hiding the type-specific
 * Redis commands.
 */
import { formatBytes } from '../output.js';
import {
  addCommands,
  additionTo,
  expiredText,
  firstPageLength,
  nextPageLength,
  replacementOf,
  stepBytesMax,
  stepsOf,
  stepWordsMax,
  temporaryKey,
} from '../kv/collection-steps.js';
import { Refused, type Connection, type Reply, type Words } from './connection.js';
import { dialectOf, pagesOf, type Dialect, type ValueType } from './dialects.js';
import type { CollectionType } from '../../backup/dump-item.js';

export interface Value {
  readonly type: ValueType;
  /**
   * The value's content as latin1 strings, in the argument order of the command that writes it.
   * Sets, hashes and sorted sets are sorted by member, so equal values have equal arrays. It is
   * undefined if the value is too large for one step and must be read in pages.
   */
  readonly words: readonly string[] | undefined;
  /** The expiry in Unix milliseconds, or 0 if the key never expires. */
  readonly expiresAtMs: number;
}

/**
 * The elements of a collection, page by page. Hashes and sorted sets have two strings per element.
 */
export type Pages = AsyncIterable<readonly Buffer[]>;

interface Form {
  readonly length: string;
  readonly read: string;
}

interface CollectionForm extends Form {
  /** The command that looks up several fields or members by name. */
  readonly find: string;
}

type NamedType = 'hash' | 'set' | 'zset';

const named: Readonly<Record<NamedType, CollectionForm>> = {
  hash: { length: 'HLEN', read: 'HSCAN', find: 'HMGET' },
  set: { length: 'SCARD', read: 'SSCAN', find: 'SMISMEMBER' },
  zset: { length: 'ZCARD', read: 'ZSCAN', find: 'ZMSCORE' },
};

const forms: Readonly<Record<ValueType, Form>> = {
  string: { length: 'STRLEN', read: 'GETRANGE' },
  list: { length: 'LLEN', read: 'LRANGE' },
  ...named,
};

const stringBytesMax = 4 * 2 ** 20;

export class Store {
  readonly toleranceMs: number;
  private readonly connection: Connection;
  private readonly dialect: Dialect;

  constructor(connection: Connection) {
    this.connection = connection;
    this.dialect = dialectOf(connection);
    this.toleranceMs = this.dialect.toleranceMs;
  }

  /** Yields the matching keys page by page. A key may appear twice. */
  keys(pattern?: string): AsyncGenerator<readonly Buffer[]> {
    return this.dialect.keys(this.connection, pattern);
  }

  async has(key: Buffer): Promise<boolean> {
    return (await this.dialect.typeOf(this.connection, key)) !== 'none';
  }

  /**
   * Reads a key's type, content and expiry. Rejects with KeyRejected if Quorate does not support
   * its type or size.
   */
  async read(key: Buffer): Promise<Value | undefined> {
    const type = await this.dialect.typeOf(this.connection, key);
    if (type === 'none') return undefined;
    if (!isValueType(type)) throw new Refused(`type ${type}`);
    const [words, moment] = await Promise.all([
      this.words(key, type),
      this.dialect.expiryOf(this.connection, key, type),
    ]);
    // A key that was deleted after its type was read looks like an empty value.
    if (words?.join('') === '' && !(await this.has(key))) return undefined;
    return { type, words, expiresAtMs: Math.max(0, moment) };
  }

  /**
   * Writes a value atomically. Unless `replaces` is set, a string that was created meanwhile is
   * kept. `pages` supplies the elements of a large collection.
   */
  async write(key: Buffer, value: Value, replaces: boolean, pages: Pages): Promise<void> {
    const { type, expiresAtMs } = value;
    if (value.words === undefined && type !== 'string')
      return this.writeInSteps(key, type, expiresAtMs, pages);
    const words = (value.words ?? []).map((word) => Buffer.from(word, 'latin1'));
    if (type === 'string') {
      const expiry = expiresAtMs === 0 ? [] : ['PXAT', expiresAtMs];
      await this.connection.ask('SET', key, ...words, ...expiry, ...(replaces ? [] : ['NX']));
      return;
    }
    const expiry: Words[] = expiresAtMs === 0 ? [] : [['PEXPIREAT', key, expiresAtMs]];
    await this.connection.askTogether([
      ['DEL', key],
      [addCommands[type], key, ...words],
      ...expiry,
    ]);
  }

  /** Returns the number of elements in a collection, or of bytes in a string. */
  async length(key: Buffer, type: ValueType): Promise<number> {
    return Number(await this.connection.ask(forms[type].length, key));
  }

  /**
   * Returns true if the collection contains all these elements. List elements must be at the same
   * indexes.
   */
  async hasAll(key: Buffer, type: ValueType, pages: Pages): Promise<boolean> {
    let place = 0;
    for await (const page of pages)
      for (const words of stepsOf(page)) {
        if (!(await this.hasWords(key, type, words, place))) return false;
        place += words.length;
      }
    return true;
  }

  async delete(key: Buffer): Promise<void> {
    await this.connection.ask('DEL', key);
  }

  async *pages(key: Buffer, type: ValueType): AsyncGenerator<readonly Buffer[]> {
    const ask = (...words: Words): Promise<Reply> => this.connection.ask(...words);
    const { read } = forms[type];
    let length = firstPageLength;
    if (type === 'string') yield [(await ask(read, key, 0, stringBytesMax)) as Buffer];
    else if (type === 'list') {
      for (let from = 0, isLast = false; !isLast;) {
        const page = (await ask(read, key, from, from + length - 1)) as readonly Buffer[];
        yield page;
        isLast = page.length < length;
        from += page.length;
        length = nextPageLength(page);
      }
    } else {
      const { prefix, end } = this.dialect.scan;
      const scan = `${prefix}${read}`;
      for await (const page of pagesOf((at) => ask(scan, key, at, 'COUNT', length), end)) {
        yield page;
        length = nextPageLength(page);
      }
    }
  }

  private async words(key: Buffer, type: ValueType): Promise<readonly string[] | undefined> {
    const words: string[] = [];
    let bytes = 0;
    for await (const page of this.pages(key, type)) {
      for (const word of page) {
        words.push(word.toString('latin1'));
        bytes += word.byteLength;
      }
      if (type === 'string') {
        if (bytes > stringBytesMax) throw await this.tooLarge(key);
      } else if (words.length > stepWordsMax || bytes > stepBytesMax) return undefined;
    }
    return type === 'string' || type === 'list' ? words : inOrder(type, words);
  }

  /**
   * Writes a large collection to a temporary key and renames it, so readers never see a partial
   * value. Every step is safe to retry.
   */
  private async writeInSteps(
    key: Buffer,
    type: CollectionType,
    expiresAtMs: number,
    pages: Pages,
  ): Promise<void> {
    const copy = temporaryKey(key);
    let place = 0;
    try {
      for await (const page of pages)
        for (const words of stepsOf(page)) {
          const step = additionTo(copy, type, words, place);
          const [found] = await this.connection.askTogether(step);
          if (place > 0 && found !== 1) throw new Refused('interrupted', expiredText);
          place += words.length;
        }
      await this.connection.askTogether(replacementOf(key, copy, expiresAtMs));
    } catch (error) {
      // The temporary key has expired, or an earlier attempt has renamed it. The comparison pass
      // detects any difference.
      if (error instanceof Refused && error.message === 'no such key') return;
      if (error instanceof Refused) await this.delete(copy);
      throw error;
    }
  }

  private async hasWords(
    key: Buffer,
    type: ValueType,
    words: readonly Buffer[],
    place: number,
  ): Promise<boolean> {
    const { connection } = this;
    if (!isNamed(type)) {
      const found = await connection.ask('LRANGE', key, place, place + words.length - 1);
      return sameWords(words, found);
    }
    const isPair = type !== 'set';
    const names = isPair ? words.filter((_, at) => at % 2 === 0) : words;
    const found = (await connection.ask(named[type].find, key, ...names)) as readonly Reply[];
    if (type === 'set') return found.every((each) => each === 1);
    const values = words.filter((_, at) => at % 2 === 1);
    if (type === 'hash') return sameWords(values, found);
    return values.every((score, at) => scoreText(String(score)) === scoreText(String(found[at])));
  }

  private async tooLarge(key: Buffer): Promise<Refused> {
    const size = formatBytes(await this.length(key, 'string'));
    return new Refused('too large', `${size}, the limit is ${formatBytes(stringBytesMax)}`);
  }
}

function isValueType(type: string): type is ValueType {
  return Object.hasOwn(forms, type);
}

function isNamed(type: ValueType): type is NamedType {
  return Object.hasOwn(named, type);
}

function sameWords(words: readonly Buffer[], found: Reply): boolean {
  return (
    Array.isArray(found) &&
    found.length === words.length &&
    words.every((word, at) => Buffer.isBuffer(found[at]) && word.equals(found[at]))
  );
}

/**
 * Sorts and deduplicates scanned elements, because a scan may return duplicates and each server has
 * its own order.
 */
function inOrder(type: NamedType, words: readonly string[]): readonly string[] {
  if (type === 'set') return [...new Set(words)].sort();
  const values = new Map<string, string>();
  for (let at = 0; at < words.length; at += 2) values.set(words[at] ?? '', words[at + 1] ?? '');
  return [...values.keys()].sort().flatMap((name) => {
    const value = values.get(name) ?? '';
    return type === 'hash' ? [name, value] : [scoreText(value), name];
  });
}

/** Normalizes a score, because Redis versions format the same number differently. */
function scoreText(score: string): string {
  return score.endsWith('inf') ? score : String(Number(score));
}
