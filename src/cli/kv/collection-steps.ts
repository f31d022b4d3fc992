/**
 * Writes a collection of any size: step by step under another key, which then takes the place of the real one. So readers
 * see the old value until the new one is whole. The commands of a step belong in one transaction, which may be repeated.
 */
import { slotOf } from '../../slots/slot.js';
import type { CollectionType } from '../../backup/dump-item.js';

export type CommandWords = readonly [name: string, ...words: (string | Buffer)[]];

export const addCommands: Readonly<Record<CollectionType, string>> = {
  ...{ list: 'RPUSH', hash: 'HSET', set: 'SADD', zset: 'ZADD' },
};

/** What an interrupted copy leaves behind expires. */
const temporaryMs = 10 * 60_000;
export const expiredText = `no step for ${temporaryMs / 60_000} minutes: start again`;

/** Nothing is known of the elements yet. Each may have 1 MiB, and a reply has up to 8 MiB. */
export const firstPageLength = 3;
const pageLengthMax = 1000;
const pageBytes = 2 ** 20;

/** How many elements to read next, judged by the page before. */
export function nextPageLength(page: readonly Buffer[]): number {
  const average = bytesOf(page) / page.length || 1;
  return Math.min(pageLengthMax, Math.max(1, Math.floor(pageBytes / average)));
}

/** One step writes no more, unless it is one pair of words. */
export const stepBytesMax = 2 ** 20;
/** The number is even, because hashes and sorted sets have pairs. */
export const stepWordsMax = 4000;

/** Splits any number of words into steps that one command can take. Pairs stay together. */
export function* stepsOf(page: readonly Buffer[]): Generator<readonly Buffer[]> {
  let [from, bytes] = [0, 0];
  for (let at = 0; at < page.length; at += 2) {
    const size = bytesOf(page.slice(at, at + 2));
    if (at > from && (at - from === stepWordsMax || bytes + size > stepBytesMax)) {
      yield page.slice(from, at);
      [from, bytes] = [at, 0];
    }
    bytes += size;
  }
  if (from < page.length) yield page.slice(from);
}

export function bytesOf(words: readonly Buffer[]): number {
  return words.reduce((sum, { byteLength }) => sum + byteLength, 0);
}

/**
 * The same key always has the same one. It is in the same hash slot, so that RENAME can bring one to the other, and in
 * the same pin if that is for a prefix: it begins with the key, and has a number that leads to the slot.
 */
export function temporaryKey(key: Uint8Array): Buffer {
  const slot = slotOf(key);
  // The first number does if the key has a tag. For others some 16,384 are tried.
  for (let number = 0; ; number++) {
    const name = Buffer.concat([key, Buffer.from(`{${number}}copy`)]);
    if (slotOf(name) === slot) return name;
  }
}

/**
 * Adds elements, as LRANGE and the scans read them, behind `place` words. If `place` is not 0, the first reply must be 1:
 * the others have expired otherwise.
 */
export function additionTo(
  copy: Buffer,
  type: CollectionType,
  words: readonly Buffer[],
  place: number,
): readonly CommandWords[] {
  const isFirst = place === 0;
  // ZSCAN brings names before scores, ZADD wants scores first.
  const added = type === 'zset' ? words.map((word, at) => words[at ^ 1] ?? word) : words;
  return [
    [isFirst ? 'DEL' : 'EXISTS', copy],
    // What an earlier attempt has added goes.
    ...(type === 'list' && !isFirst ? [['LTRIM', copy, '0', String(place - 1)] as const] : []),
    [addCommands[type], copy, ...added],
    ['PEXPIRE', copy, String(temporaryMs)],
  ];
}

/** `expiresAtMs`: 0: never. The second reply is an error if the value has expired, or an earlier attempt succeeded. */
export function replacementOf(
  key: Buffer,
  copy: Buffer,
  expiresAtMs: number,
): readonly CommandWords[] {
  return [
    expiresAtMs === 0 ? ['PERSIST', copy] : ['PEXPIREAT', copy, String(expiresAtMs)],
    ['RENAME', copy, key],
  ];
}
