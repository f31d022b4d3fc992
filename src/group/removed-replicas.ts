/** What a crash left of replicas that were removed: their keys in the engine (rule D01). */
import { groupId, type GroupId, type ReplicaId } from '../../raft/index.js';
import { prefixUpperBound, replicaPrefix, replicaRange, type Engine } from '../../storage/index.js';

const prefixBytes = replicaPrefix(groupId(0), 0 as ReplicaId).length;
const keySpaceEnd = Buffer.alloc(prefixBytes + 1, 0xff);

/**
 * Clears the ranges of replicas at or below the floor of their group, and gives back how many there
 * were. Keys of a replica that the Raft log merely does not know stay: a log that was lost must not
 * take the data with it. One look at the engine for each replica.
 */
export async function clearRemovedReplicas(
  engine: Engine,
  getHighestRemoved: (group: GroupId) => ReplicaId,
): Promise<number> {
  let cleared = 0;
  let prefix = await findFirstPrefix(engine, Buffer.alloc(prefixBytes));
  while (prefix !== undefined) {
    const highestRemoved = getHighestRemoved(groupId(prefix.readUInt32BE(0)));
    if (prefix.readUInt32BE(4) <= highestRemoved) {
      await engine.clear(replicaRange(prefix));
      cleared++;
    }
    prefix = await findFirstPrefix(engine, prefixUpperBound(prefix));
  }
  return cleared;
}

/** False for an engine that no replica has written to. */
export async function hasKeys(engine: Engine): Promise<boolean> {
  return (await findFirstPrefix(engine, Buffer.alloc(prefixBytes))) !== undefined;
}

/** Finds the replica prefix of the first key at or behind `start`. */
async function findFirstPrefix(engine: Engine, start: Uint8Array): Promise<Buffer | undefined> {
  const iterator = engine.iterate({
    start,
    end: keySpaceEnd,
    pageBytesMax: 1,
    pageLengthMax: 1,
    keysOnly: true,
  });
  try {
    const [pair] = await iterator.next();
    return pair === undefined ? undefined : Buffer.from(pair.key.subarray(0, prefixBytes));
  } finally {
    await iterator.close();
  }
}
