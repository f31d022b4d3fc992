/**
 * Keeps commands out of numbered databases until every node of the cluster knows them. An older node
 * ignores the database of a forwarded command, and would use database 0 (D107).
 */
import { checkClusterLevel, features, hasFeature } from '../../config/level.js';
import type { KvError } from '../../runtime/errors.js';

/** Returns the error that names the upgrade, or undefined if the database can be used. */
export function findDatabaseLevelError(
  database: number,
  clusterLevel: (() => number) | undefined,
): KvError | undefined {
  if (database === 0) return undefined;
  const has = clusterLevel?.() ?? features.databases.level;
  if (hasFeature(has, 'databases')) return undefined;
  return checkClusterLevel(`database ${database}`, { has, needs: features.databases.level });
}
