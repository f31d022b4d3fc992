/** Deletes the orphaned engine keys that remain if a crash interrupts the removal of a replica. */
import { groupId, type GroupId, type ReplicaId } from '../../raft/index.js';
import {
  isStateDamaged,
  prefixUpperBound,
  replicaPrefix,
  replicaRange,
  type Engine,
} from '../../storage/index.js';

const replicaPrefixBytes = replicaPrefix(groupId(0), 0 as ReplicaId).length;
/** A key that sorts after the keys of all replicas. */
const keySpaceEnd = Buffer.alloc(replicaPrefixBytes + 1, 0xff);

/**
 * Clears the key ranges of replicas whose id is at most their group's highest removed id, and
 * returns their number. Replicas that are merely unknown to the Raft log are kept, so that losing
 * the log does not also destroy the data. Costs one engine seek per replica.
 */
export async function clearRemovedReplicas(
  engine: Engine,
  getHighestRemoved: (group: GroupId) => ReplicaId,
): Promise<number> {
  let cleared = 0;
  let prefix = await findNextReplicaPrefix(engine, Buffer.alloc(replicaPrefixBytes));
  while (prefix !== undefined) {
    const highestRemoved = getHighestRemoved(groupId(prefix.readUInt32BE(0)));
    if (prefix.readUInt32BE(4) <= highestRemoved) {
      await engine.clear(replicaRange(prefix));
      cleared++;
    }
    prefix = await findNextReplicaPrefix(engine, prefixUpperBound(prefix));
  }
  return cleared;
}

/** Returns true if any replica has written to the engine. One with damaged files counts as written. */
export async function hasKeys(engine: Engine): Promise<boolean> {
  try {
    return (await findNextReplicaPrefix(engine, Buffer.alloc(replicaPrefixBytes))) !== undefined;
  } catch (error) {
    if (!isStateDamaged(error)) throw error;
    return true;
  }
}

/** Finds the replica prefix of the first key at or after `start`. */
async function findNextReplicaPrefix(
  engine: Engine,
  start: Uint8Array,
): Promise<Buffer | undefined> {
  const iterator = engine.iterate({
    start,
    end: keySpaceEnd,
    pageBytesMax: 1,
    pageLengthMax: 1,
    keysOnly: true,
  });
  try {
    const [pair] = await iterator.next();
    return pair === undefined ? undefined : Buffer.from(pair.key.subarray(0, replicaPrefixBytes));
  } finally {
    await iterator.close();
  }
}
