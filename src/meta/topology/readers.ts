/**
 * Read replicas in the topology. A read replica, or *reader*, is a node that holds a permanent
 * learner of every shard. Those learners are in `ShardRecord.readers`, so code that reads
 * `ShardRecord.replicas` never counts them.
 *
 * Invariant: each reader that is not removed has exactly one replica of each shard. That replica is
 * a learner, unless a forced recovery has made it the shard's voter.
 */
import { replicaId } from '../../../raft/index.js';
import {
  findNode,
  listPossibleMembers,
  type NodeRecord,
  type ReplicaRecord,
  type ShardRecord,
  type Topology,
} from './topology.js';

/** Returns true if the node with this id is a read replica. */
export function isReaderNode(topology: Topology, id: number): boolean {
  return findNode(topology, id)?.role === 'reader';
}

/** Lists the nodes that are not read replicas, including removed ones. */
export function listVotingNodes({ nodes }: Pick<Topology, 'nodes'>): readonly NodeRecord[] {
  return nodes.filter(({ role }) => role !== 'reader');
}

/**
 * Returns true if the node's voters must move to other nodes. A read replica has voters only after
 * a forced recovery.
 */
export function shedsVoters({ state, role }: NodeRecord): boolean {
  return state === 'draining' || role === 'reader';
}

/** Lists the desired voters of a group, followed by its learners on read replicas. */
export function listReplicasAndReaders({
  replicas,
  readers,
}: Pick<ShardRecord, 'replicas' | 'readers'>): readonly ReplicaRecord[] {
  return readers === undefined ? replicas : [...replicas, ...readers];
}

/** Sets a shard's readers. An empty list is omitted, so that equal records have equal bytes. */
export function withReaders(
  { readers: _, ...shard }: ShardRecord,
  readers: readonly ReplicaRecord[],
): ShardRecord {
  return readers.length === 0 ? shard : { ...shard, readers };
}

/**
 * Restores the invariant of this module after a metadata command. It adds the learners of new
 * readers and new shards, and drops those of removed readers. A topology that has never had a
 * reader stays as it is, so the commands of earlier releases keep their effect.
 */
export function assignReaders(topology: Topology): Topology {
  const readerNodes = topology.nodes.filter(({ role }) => role === 'reader');
  if (readerNodes.length === 0) return topology;
  const present = readerNodes.filter(({ state }) => state !== 'removed');
  let { replica } = topology.next;
  const shards = topology.shards.map((shard) => {
    const { readers: before = [] } = shard;
    const voters = listPossibleMembers(topology, shard);
    const readers = present
      .filter(({ id }) => !voters.some(({ node }) => node === id))
      .map(
        ({ id }) =>
          before.find(({ node }) => node === id) ?? { replica: replicaId(replica++), node: id },
      );
    return hasSameItems(before, readers) ? shard : withReaders(shard, readers);
  });
  if (hasSameItems(topology.shards, shards)) return topology;
  return { ...topology, shards, next: { ...topology.next, replica } };
}

function hasSameItems<T>(a: readonly T[], b: readonly T[]): boolean {
  return a.length === b.length && a.every((item, at) => item === b[at]);
}
