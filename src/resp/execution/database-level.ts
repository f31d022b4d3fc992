/** Keeps commands out of numbered databases until every node of the cluster knows them (D107). */
import { checkClusterLevel } from '../../config/level.js';
import type { KvError } from '../../errors.js';
import { databasesClusterLevel } from '../../slots/databases.js';

/** Returns the error that names the upgrade, or undefined if the database can be used. */
export function findDatabaseLevelError(
  database: number,
  clusterLevel: (() => number) | undefined,
): KvError | undefined {
  if (database === 0) return undefined;
  const has = clusterLevel?.() ?? databasesClusterLevel;
  if (has >= databasesClusterLevel) return undefined;
  return checkClusterLevel(`database ${database}`, { has, needs: databasesClusterLevel });
}
