import { hashScan, type Engine, type KeyRange, type RangeHash } from '../../storage/index.js';

/** Hashes a range that does not change meanwhile. */
export async function hashReplica(engine: Engine, range: KeyRange): Promise<RangeHash> {
  return hashScan(await engine.openScan(range), range);
}
