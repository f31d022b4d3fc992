/** Reads everything that commands can show of a server's keys, in a form that is the same for Quorate and Redis. */
import { isDeepStrictEqual } from 'node:util';
import { splitIntoChunks } from '../../../src/runtime/collections.js';
import type { Argv } from './cases.js';
import type { Connection, Reply } from './connection.js';
import { missingReply } from './oracle.js';
import { range } from './words.js';

export const databases = range(16).map(String);

/** A reply without its RESP types. Numbers stay text, because some have 64 bits. */
type Plain = string | null | readonly Plain[];
type Fields = Readonly<Record<string, Plain>>;

export interface Group {
  readonly fields: Fields;
  readonly consumers: readonly Fields[];
}

export interface Value {
  readonly type: string;
  /** The reply of PEXPIRETIME. */
  readonly expiresAtMs: string;
  /** The reply of the type's command for the length, which Quorate stores apart from the elements. */
  readonly length: number;
  /** A string has one element, and a HyperLogLog also its count. A field is its name, value and expiry. */
  readonly elements: readonly Plain[];
  /** The ids and counters of a stream. */
  readonly head?: Fields;
  readonly groups?: readonly Group[];
}

/** The values of a server, by `DATABASE KEY`. */
export type Contents = ReadonlyMap<string, Value>;

/** The commands that read the length of a value and its elements. `%` stands for the key. */
const readsByType: Readonly<Record<string, readonly [length: string, elements: string]>> = {
  string: ['STRLEN %', 'GET %'],
  list: ['LLEN %', 'LRANGE % 0 -1'],
  set: ['SCARD %', 'SMEMBERS %'],
  zset: ['ZCARD %', 'ZRANGE % 0 -1 WITHSCORES'],
  hash: ['HLEN %', 'HGETALL %'],
  stream: ['XLEN %', 'XINFO STREAM % FULL COUNT 0'],
};

/** These fields of XINFO describe how a server stores a stream, or features that only Redis 8 has. */
const ignoredFields = /^(radix-tree|idmp|pids|iids|nacked)-/;
const fieldsPerCommand = 2000;

/** Sends commands in one write, and rejects if one of them fails. */
export async function sendChecked(
  connection: Pick<Connection, 'send'>,
  commands: readonly Argv[],
): Promise<readonly Reply[]> {
  const replies = await connection.send(commands);
  for (const [at, { type, text }] of replies.entries())
    if (type === '-') throw new Error(`${abbreviate(commands[at]?.slice(0, 4))} failed: ${text}`);
  return replies;
}

/** Expects a connection that uses RESP2. */
export async function readContents(connection: Connection): Promise<Contents> {
  const contents = new Map<string, Value>();
  for (const database of databases) {
    const keys = await listKeys(connection, database);
    const types = await sendChecked(
      connection,
      keys.map((key) => ['TYPE', key]),
    );
    const values = await readValues(connection, keys, types);
    for (const [key, value] of values) contents.set(`${database} ${key}`, value);
  }
  return contents;
}

/** Selects a database, and returns its keys. */
export async function listKeys(connection: Connection, database: string): Promise<string[]> {
  const [, listing = missingReply, size] = await sendChecked(connection, [
    ['SELECT', database],
    ['KEYS', '*'],
    ['DBSIZE'],
  ]);
  const keys = listing.items.map(({ text }) => text ?? '');
  if (Number(size?.text) !== keys.length)
    throw new Error(`database ${database} has ${keys.length} keys, but DBSIZE is ${size?.text}`);
  return keys.sort();
}

async function readValues(
  connection: Connection,
  keys: readonly string[],
  types: readonly Reply[],
): Promise<Map<string, Value>> {
  const commands = keys.flatMap((key, at) =>
    ['PEXPIRETIME %', ...(readsByType[types[at]?.text ?? ''] ?? [])].map((read) =>
      read.split(' ').map((word) => (word === '%' ? key : word)),
    ),
  );
  const replies = splitIntoChunks(await sendChecked(connection, commands), 3);
  const values = new Map<string, Value>();
  for (const [at, [expiry, length, content = missingReply]] of [...replies].entries()) {
    const [key = '', type] = [keys[at], types[at]?.text ?? ''];
    const common = { type, expiresAtMs: expiry?.text ?? '', length: Number(length?.text) };
    if (type === 'stream') values.set(key, { ...common, ...parseStream(content) });
    else
      values.set(key, { ...common, elements: await readElements(connection, key, type, content) });
  }
  return values;
}

async function readElements(
  connection: Connection,
  key: string,
  type: string,
  content: Reply,
): Promise<readonly Plain[]> {
  const texts = content.items.map(({ text }) => text ?? '');
  const pairs = [...splitIntoChunks(texts, 2)];
  switch (type) {
    case 'string':
      // A string can have the header of a HyperLogLog without being one, so an error is a result too.
      return content.text?.startsWith('HYLL') === true
        ? [content.text, ...(await connection.send([['PFCOUNT', key]])).map(toPlain)]
        : [content.text];
    case 'set':
      return texts.sort();
    case 'zset':
      // The servers can print the same score with different digits.
      return pairs.map(([member = '', score = '']) => [
        member,
        String(Number(score.replace('inf', 'Infinity'))),
      ]);
    case 'hash': {
      pairs.sort(([one = ''], [other = '']) => (one < other ? -1 : 1));
      const commands = Array.from(splitIntoChunks(pairs, fieldsPerCommand), (chunk) => [
        'HPEXPIRETIME',
        key,
        'FIELDS',
        String(chunk.length),
        ...chunk.map(([name = '']) => name),
      ]);
      const expiries = (await sendChecked(connection, commands)).flatMap(({ items }) => items);
      return pairs.map((pair, at) => [...pair, expiries[at]?.text ?? null]);
    }
    default:
      return texts;
  }
}

function parseStream(info: Reply): Pick<Value, 'elements' | 'head' | 'groups'> {
  const listItems = (map: Reply, name: string): readonly Reply[] =>
    map.items.find((_, at) => at % 2 === 1 && map.items[at - 1]?.text === name)?.items ?? [];
  return {
    elements: listItems(info, 'entries').map(toPlain),
    head: toFields(info, ['entries', 'groups']),
    groups: listItems(info, 'groups').map((group) => ({
      fields: toFields(group, ['consumers']),
      consumers: listItems(group, 'consumers').map((consumer) => toFields(consumer, [])),
    })),
  };
}

function toPlain({ type, text, items }: Reply): Plain {
  return type === '*' && text !== null ? items.map(toPlain) : text;
}

function toFields({ items }: Reply, omitted: readonly string[]): Fields {
  const fields: Record<string, Plain> = {};
  for (const [name, value = missingReply] of splitIntoChunks(items, 2)) {
    const text = name?.text ?? '';
    if (!omitted.includes(text) && !ignoredFields.test(text)) fields[text] = toPlain(value);
  }
  return fields;
}

/** Returns one line for each key that differs, with the path to its first difference. */
export function listDifferences(copy: Contents, source: Contents): string[] {
  return [...new Set([...source.keys(), ...copy.keys()])]
    .filter((name) => !isDeepStrictEqual(copy.get(name), source.get(name)))
    .map((name) => abbreviate(name) + describeDifference(copy.get(name), source.get(name)));
}

function describeDifference(copy: unknown, source: unknown): string {
  if (typeof copy !== 'object' || typeof source !== 'object' || copy === null || source === null)
    return ` is ${abbreviate(copy)}, but ${abbreviate(source)} in the source`;
  const [ours, theirs] = [new Map(Object.entries(copy)), new Map(Object.entries(source))];
  const name =
    [...theirs.keys(), ...ours.keys()].find(
      (each) => !isDeepStrictEqual(ours.get(each), theirs.get(each)),
    ) ?? '';
  return `.${name}${describeDifference(ours.get(name), theirs.get(name))}`;
}

function abbreviate(value: unknown): string {
  const text = value === undefined ? 'absent' : JSON.stringify(value);
  return text.length > 100 ? `${text.slice(0, 100)}… (${text.length} characters)` : text;
}
