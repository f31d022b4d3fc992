/**
 * Delta encoding of the topology. A patch turns one topology into a later one, and nodes exchange
 * patches as JSON.
 *
 * A version number alone does not identify the base of a patch: after a forced recovery, the
 * survivor applies entries that the lost majority may have overwritten, so one version can have two
 * contents. A content digest tells them apart. The digest is the sum of all record hashes, so a
 * patch can update it incrementally, without reading the unchanged records.
 */
import { jsonHash } from './json-values.js';
import { applyEdits, diffLists, listInserted, listRemoved, type ListEdit } from './list-edits.js';
import type { Topology } from './topology.js';

/**
 * The topology fields that grow with the cluster and are therefore diffed. The other fields form
 * the header, which every patch carries in full.
 */
const topologyListFields = [
  'nodes',
  'shards',
  'slots',
  'operations',
  'migrations',
  'pins',
  'removedShards',
] as const;
type TopologyListField = (typeof topologyListFields)[number];
type TopologyHeader = Omit<Topology, TopologyListField>;
type TopologyEdits = {
  readonly [Name in TopologyListField]: readonly ListEdit<Topology[Name][number]>[];
};

export interface TopologyPatch {
  /** The fields of the new topology that are sent in full and not as edits. */
  readonly head: TopologyHeader;
  readonly edits: TopologyEdits;
  /** The digest of the topology that results from applying the patch. */
  readonly digest: number;
}

const checksumCache = new WeakMap<Topology, number>();

/**
 * Returns the digest of the topology's content. The digest is never 0, because 0 means "no digest"
 * in RPCs.
 */
export function digestTopology(topology: Topology): number {
  return getChecksum(topology) >>> 0 || 1;
}

export function diffTopologies(before: Topology, after: Topology): TopologyPatch {
  const getId = ({ id }: { readonly id: number }): number => id;
  const edits: TopologyEdits = {
    nodes: diffLists(before.nodes, after.nodes, getId),
    shards: diffLists(before.shards, after.shards, getId),
    slots: diffLists(before.slots, after.slots, ({ first }) => first),
    operations: diffLists(before.operations, after.operations, getId),
    migrations: diffLists(before.migrations, after.migrations, getId),
    pins: diffLists(before.pins, after.pins, ({ slot }) => slot),
    removedShards: diffLists(before.removedShards, after.removedShards, (id) => id),
  };
  updateChecksum(before, edits, after);
  return { head: extractHeader(after), edits, digest: digestTopology(after) };
}

/**
 * Applies a JSON-encoded patch. Throws if the digest of the result differs from the digest of the
 * sender's topology.
 */
export function applyPatch(before: Topology, text: string): Topology {
  const { head, edits, digest } = JSON.parse(text) as TopologyPatch;
  const after: Topology = {
    ...head,
    nodes: applyEdits(before.nodes, edits.nodes),
    shards: applyEdits(before.shards, edits.shards),
    slots: applyEdits(before.slots, edits.slots),
    operations: applyEdits(before.operations, edits.operations),
    migrations: applyEdits(before.migrations, edits.migrations),
    pins: applyEdits(before.pins, edits.pins),
    removedShards: applyEdits(before.removedShards, edits.removedShards),
  };
  updateChecksum(before, edits, after);
  if (digestTopology(after) !== digest)
    throw new Error(
      `the change to version ${after.version} does not fit this node's version ${before.version}`,
    );
  return after;
}

/** Measures the size of a topology as its number of records, counting the header as one. */
export function countTopologyRecords(topology: Topology): number {
  return topologyListFields.reduce((count, name) => count + topology[name].length, 1);
}

/**
 * Measures the size of a patch as the number of records that it inserts, counting the header as
 * one.
 */
export function countPatchRecords({ edits }: TopologyPatch): number {
  return topologyListFields.reduce(
    (count, name) => count + listInserted<unknown>(edits[name]).length,
    1,
  );
}

function extractHeader(topology: Topology): TopologyHeader {
  const fields = Object.entries(topology).filter(
    ([name]) => !topologyListFields.some((list) => list === name),
  );
  return Object.fromEntries(fields) as TopologyHeader;
}

function getChecksum(topology: Topology): number {
  let sum = checksumCache.get(topology);
  if (sum === undefined) {
    sum = jsonHash(extractHeader(topology));
    for (const name of topologyListFields) sum = (sum + checksumRecords(topology[name])) | 0;
    checksumCache.set(topology, sum);
  }
  return sum;
}

/**
 * Computes the checksum of `after` incrementally from the checksum of `before` and the edits, and
 * caches it.
 */
function updateChecksum(before: Topology, edits: TopologyEdits, after: Topology): void {
  let sum = getChecksum(before) - jsonHash(extractHeader(before)) + jsonHash(extractHeader(after));
  for (const name of topologyListFields) {
    sum -= checksumRecords(listRemoved<unknown>(edits[name], before[name]));
    sum += checksumRecords(listInserted<unknown>(edits[name]));
  }
  checksumCache.set(after, sum | 0);
}

function checksumRecords(records: readonly unknown[]): number {
  return records.reduce<number>((sum, record) => (sum + jsonHash(record)) | 0, 0);
}
