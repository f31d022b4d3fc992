/** What the model knows of one Redis type: its commands, and their effects on a plain value. */
import type { RedisValue } from '../../support/redis-client.js';
import type { Draws } from './draws.js';

/** Stands for the key among the words of a command. */
export const key = '$key';

export interface ModelCommand<V> {
  readonly words: readonly (string | number)[];
  /** Changes the value in place, and returns the reply. An error is only its first word. */
  readonly run: (value: V) => RedisValue;
  /** Removes from a real reply what the model cannot know, such as the order of a set. */
  readonly normalize?: (reply: RedisValue) => RedisValue;
}

export interface TypeModel<V> {
  readonly name: string;
  /** Returns the value that stands for an absent key. */
  create(): V;
  exists(value: V): boolean;
  /** Draws commands that belong together. `likely` is a guess of the value that they will meet. */
  drawWrite(draws: Draws, likely: V): readonly ModelCommand<V>[];
  drawRead(draws: Draws, likely: V): ModelCommand<V>;
  /** The commands that read everything. */
  readonly readAll: readonly ModelCommand<V>[];
  /** Converts the strings that a backup has for a key to the replies of `readAll`. */
  convertDump(strings: readonly string[]): RedisValue[];
}

/** Converts Redis' inclusive indexes, which may count from the end, to the arguments of `slice`. */
export function toSlice(length: number, start: number, stop: number): [number, number] {
  const from = Math.max(0, start < 0 ? length + start : start);
  return [from, Math.max(from, (stop < 0 ? length + stop : stop) + 1)];
}

export function toArray(reply: RedisValue | undefined): readonly RedisValue[] {
  return typeof reply === 'object' && reply !== null ? reply : [`not an array: ${reply}`];
}

export function toPairs(items: readonly RedisValue[]): (readonly [string, string])[] {
  return items.flatMap((item, n) => (n % 2 === 0 ? [[String(item), String(items[n + 1])]] : []));
}

export const compareText = (a: string, b: string): number => Number(a > b) - Number(a < b);

/** Calls `change` for each item, and counts how often it returns true. */
export function countChanges<T>(items: readonly T[], change: (item: T) => boolean): number {
  return items.filter((item) => change(item)).length;
}
