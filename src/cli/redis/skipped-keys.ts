/** Finds data of the source that an import does not copy, and that a comparison of keys cannot reveal. */
import { formatCount } from '../output.js';

export interface LeftBehind {
  /** The databases with keys, other than the imported one. */
  readonly databases: readonly { readonly database: number; readonly keys: number }[];
  readonly functions: number;
  /** The source is a replica without a link to its primary, so it lacks the latest writes. */
  readonly isStaleReplica: boolean;
}

/** Reads replies to INFO: from each server of the source, at the start and at the end of the import. */
export function findLeftBehind(infos: readonly string[], imported: number): LeftBehind {
  const text = infos.join('\n');
  const keys = new Map(
    Array.from(text.matchAll(/^db(\d+):keys=([1-9]\d*)/gm), ([, database, count]) => [
      Number(database),
      Number(count),
    ]),
  );
  keys.delete(imported);
  const functions = Array.from(text.matchAll(/^number_of_functions:(\d+)/gm), ([, n]) => Number(n));
  return {
    databases: Array.from(keys, ([database, count]) => ({ database, keys: count })),
    functions: Math.max(0, ...functions),
    isStaleReplica: /^master_link_status:down/m.test(text),
  };
}

/** Names the databases and functions, for example '2 keys in database 1' and '1 function'. */
export function describeLeftBehind({ databases, functions }: LeftBehind): readonly string[] {
  return [
    ...databases.map(({ database, keys }) => `${countNoun(keys, 'key')} in database ${database}`),
    ...(functions > 0 ? [countNoun(functions, 'function')] : []),
  ];
}

/** Returns for example '1 key' or '1,234 keys'. */
export function countNoun(count: number, noun: string): string {
  return `${formatCount(count)} ${noun}${count === 1 ? '' : 's'}`;
}
