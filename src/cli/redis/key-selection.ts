/** Decides which keys of a snapshot or a replication stream are imported, and under which names. */
import { Glob } from '../../resp/protocol/glob.js';
import { databaseCount, getDatabasePrefix, toStoredKey } from '../../slots/databases.js';
import { UsageError } from '../output.js';
import type { RedisConnection } from './connection.js';
import { explainMissingDatabaseSupport } from './databases.js';

/** `--delete` refuses an empty source, because the user has probably named the wrong server or database. */
export const emptySourceMessage =
  '--delete would delete all selected keys, because the source has none';

/** Prefixes the pattern of `--match`, because Quorate stores the keys of databases 1 to 15 under a prefix. */
export function toStoredPattern(database: number, pattern: string | undefined): string | undefined {
  return database === 0 ? pattern : `${getDatabasePrefix(database).toString()}${pattern ?? '*'}`;
}

interface SelectionOptions {
  readonly source: { readonly database: number };
  readonly targetDatabase?: number | undefined;
  readonly pattern: string | undefined;
}

export class KeySelection {
  /** Maps each imported database of the source to its database in Quorate. */
  readonly databases: ReadonlyMap<number, number>;
  private readonly glob: Glob | undefined;

  constructor(databases: ReadonlyMap<number, number>, pattern?: string) {
    this.databases = databases;
    this.glob = pattern === undefined ? undefined : new Glob(Buffer.from(pattern));
  }

  /**
   * Builds the selection from the import's options. Throws UsageError if Quorate cannot store keys in
   * the database that the user chose.
   */
  static async create(options: SelectionOptions, to: RedisConnection): Promise<KeySelection> {
    const { source, targetDatabase, pattern } = options;
    const obstacle = targetDatabase === 0 ? undefined : await explainMissingDatabaseSupport(to);
    const message = `${to.displayAddress} takes only database 0, because ${obstacle}`;
    if (targetDatabase !== undefined) {
      if (obstacle !== undefined) throw new UsageError(message);
      return new KeySelection(new Map([[source.database, targetDatabase]]), pattern);
    }
    // If Quorate supports only database 0, the final report lists the other databases as not copied.
    if (obstacle !== undefined) console.error(message);
    const length = obstacle === undefined ? databaseCount : 1;
    return new KeySelection(new Map(Array.from({ length }, (_, n) => [n, n])), pattern);
  }

  /** Returns the name under which Quorate stores a key of the source, or undefined if it is not imported. */
  findStoredKey(database: number, key: Buffer): Buffer | undefined {
    const target = this.databases.get(database);
    if (target === undefined || this.glob?.matches(key) === false) return undefined;
    return toStoredKey(target, key);
  }
}
