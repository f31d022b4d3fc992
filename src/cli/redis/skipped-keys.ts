/** Finds source data that an import does not copy, and that comparing keys cannot reveal. */
import { countNoun } from '../output.js';

export interface SkippedData {
  /** The non-empty databases other than the imported ones. */
  readonly databases: readonly { readonly database: number; readonly keys: number }[];
  /** The number of Redis functions on the source. */
  readonly functions: number;
  /**
   * True if the source is a replica whose link to its primary was down, so that it may lack the
   * latest writes.
   */
  readonly isStaleReplica: boolean;
  /** Other data of a snapshot, such as the indexes of a module. */
  readonly others?: readonly string[];
}

/**
 * Finds skipped data in the INFO replies of all source servers, taken at the start and at the end
 * of the import.
 */
export function findSkippedData(
  infos: readonly string[],
  imported: readonly number[],
): SkippedData {
  const text = infos.join('\n');
  const keys = new Map(
    Array.from(text.matchAll(/^db(\d+):keys=([1-9]\d*)/gm), ([, database, count]) => [
      Number(database),
      Number(count),
    ]),
  );
  for (const database of imported) keys.delete(database);
  const functions = Array.from(text.matchAll(/^number_of_functions:(\d+)/gm), ([, n]) => Number(n));
  return {
    databases: Array.from(keys, ([database, count]) => ({ database, keys: count })),
    functions: Math.max(0, ...functions),
    isStaleReplica: /^master_link_status:down/m.test(text),
  };
}

/**
 * Describes the skipped databases and functions, for example '2 keys in database 1' and '1
 * function'.
 */
export function describeSkippedData({
  databases,
  functions,
  others = [],
}: SkippedData): readonly string[] {
  return [
    ...databases.map(({ database, keys }) => `${countNoun(keys, 'key')} in database ${database}`),
    ...(functions > 0 ? [countNoun(functions, 'function')] : []),
    ...others,
  ];
}
