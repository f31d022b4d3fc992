/** Keys and values at either side of an import, whatever their types and the commands for them are. */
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
   * Bytes as latin1, in the order in which `add` takes them; two values are equal if these are. Sets, hashes and
   * sorted sets are in the order of their names. Undefined: they are more than one step writes, and stay in their pages.
   */
  readonly words: readonly string[] | undefined;
  /** Milliseconds since 1970; 0: never. */
  readonly expiresAtMs: number;
}

/** Elements of a collection, as they are read: hashes and sorted sets have two words for each. */
export type Pages = AsyncIterable<readonly Buffer[]>;

interface Form {
  readonly length: string;
  readonly read: string;
}

interface CollectionForm extends Form {
  /** Reads elements by name. */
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

  /** Pages of keys; a key may come twice. */
  keys(pattern?: string): AsyncGenerator<readonly Buffer[]> {
    return this.dialect.keys(this.connection, pattern);
  }

  async has(key: Buffer): Promise<boolean> {
    return (await this.dialect.typeOf(this.connection, key)) !== 'none';
  }

  /** Rejects with Refused if Quorate has no such values. */
  async read(key: Buffer): Promise<Value | undefined> {
    const type = await this.dialect.typeOf(this.connection, key);
    if (type === 'none') return undefined;
    if (!isValueType(type)) throw new Refused(`type ${type}`);
    const [words, moment] = await Promise.all([
      this.words(key, type),
      this.dialect.expiryOf(this.connection, key, type),
    ]);
    // A key that was deleted meanwhile reads like an empty one.
    if (words?.join('') === '' && !(await this.has(key))) return undefined;
    return { type, words, expiresAtMs: Math.max(0, moment) };
  }

  /**
   * Writes the whole value at once. Without `replaces` a string that has appeared meanwhile stays. `pages`: for a value
   * without words.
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

  /** Number of elements. */
  async length(key: Buffer, type: ValueType): Promise<number> {
    return Number(await this.connection.ask(forms[type].length, key));
  }

  /** Tells whether the collection has all these elements; those of a list at the same places. */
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

  /** Readers see the old value until the new one is whole. Any step may be carried out twice. */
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
      // The value has expired or gone meanwhile, or an earlier attempt has renamed it: a comparison finds out.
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

/** A scan may bring an element twice, and each server has an order of its own. */
function inOrder(type: NamedType, words: readonly string[]): readonly string[] {
  if (type === 'set') return [...new Set(words)].sort();
  const values = new Map<string, string>();
  for (let at = 0; at < words.length; at += 2) values.set(words[at] ?? '', words[at + 1] ?? '');
  return [...values.keys()].sort().flatMap((name) => {
    const value = values.get(name) ?? '';
    return type === 'hash' ? [name, value] : [scoreText(value), name];
  });
}

/** Versions of Redis write the same number in several ways. */
function scoreText(score: string): string {
  return score.endsWith('inf') ? score : String(Number(score));
}
