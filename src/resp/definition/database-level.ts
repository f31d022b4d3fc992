/**
 * Keeps commands out of numbered databases until every node of the cluster knows them. An older node
 * ignores the database of a forwarded command, and would use database 0 (D107).
 */
import type { ClusterFeatures } from '../../config/level.js';
import type { KvError } from '../../runtime/errors.js';

/** Returns the error that names the upgrade, or undefined if the database can be used. */
export function findDatabaseLevelError(
  database: number,
  features: ClusterFeatures,
): KvError | undefined {
  return database === 0 ? undefined : features.check('databases', `database ${database}`);
}
