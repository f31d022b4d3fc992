/** Computes and applies diffs between lists of immutable records, for topology patches. */
import { isSameJson } from './json-values.js';

/**
 * Replaces `remove` records of the old list, starting at index `at`, with `insert`. The edits of
 * one diff are sorted by index.
 */
export interface ListEdit<T> {
  readonly at: number;
  readonly remove: number;
  readonly insert: readonly T[];
}

/**
 * Returns the edits that turn `before` into `after`. The diff is correct for any lists, and minimal
 * if both are sorted by key. A record object that both lists share costs only a pointer comparison.
 */
export function diffLists<T>(
  before: readonly T[],
  after: readonly T[],
  getKey: (record: T) => number,
): readonly ListEdit<T>[] {
  const edits: { at: number; remove: number; insert: T[] }[] = [];
  if (before === after) return edits;
  for (let at = 0, to = 0; at < before.length || to < after.length;) {
    const old = before[at];
    const now = after[to];
    if (old === now || isSameJson(old, now)) {
      at += 1;
      to += 1;
      continue;
    }
    let edit = edits.at(-1);
    if (edit === undefined || edit.at + edit.remove < at) {
      edit = { at, remove: 0, insert: [] };
      edits.push(edit);
    }
    if (now === undefined || (old !== undefined && getKey(old) <= getKey(now))) {
      edit.remove += 1;
      at += 1;
    } else {
      edit.insert.push(now);
      to += 1;
    }
  }
  return edits;
}

/**
 * Applies edits to a list. The result shares its unchanged records with `before`, and is `before`
 * itself if there are no edits.
 */
export function applyEdits<T>(before: readonly T[], edits: readonly ListEdit<T>[]): readonly T[] {
  if (edits.length === 0) return before;
  const parts: (readonly T[])[] = [];
  let next = 0;
  for (const { at, remove, insert } of edits) {
    if (at < next || at + remove > before.length)
      throw new RangeError(`an edit at ${at} does not fit a list of ${before.length} records`);
    parts.push(before.slice(next, at), insert);
    next = at + remove;
  }
  return new Array<T>().concat(...parts, before.slice(next));
}

export function listInserted<T>(edits: readonly ListEdit<T>[]): T[] {
  return edits.flatMap(({ insert }) => insert);
}

export function listRemoved<T>(edits: readonly ListEdit<T>[], before: readonly T[]): T[] {
  return edits.flatMap(({ at, remove }) => before.slice(at, at + remove));
}
