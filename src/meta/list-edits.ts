/** The difference between two lists of immutable records. Pure. */
import { isSameJson } from './json-values.js';

/** Replaces `remove` records of the old list, from index `at` on. The edits of a list ascend. */
export interface ListEdit<T> {
  readonly at: number;
  readonly remove: number;
  readonly insert: readonly T[];
}

/**
 * Finds edits that turn `before` into `after`. They are right for any lists, and minimal if both ascend by key.
 * A record that both lists share costs one comparison of pointers.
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

/** Applies edits. The result shares the other records with `before`, and is `before` if there is no edit. */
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
