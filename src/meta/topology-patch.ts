/**
 * A patch turns one topology into a later one. Nodes send patches to one another as JSON.
 *
 * A version alone does not name the topology that a patch fits. After a forced recovery (D07), the survivor applies
 * entries that the lost majority may have replaced, so one version can have two contents. A digest tells them
 * apart. It is a sum over all records, so a patch updates it without reading the records that stay.
 */
import { jsonHash } from './json-values.js';
import { edited, editsBetween, insertedBy, removedBy, type Edit } from './list-edits.js';
import type { Topology } from './topology.js';

/** The fields that grow with the cluster. The others are the head, which each patch has in full. */
const listNames = [
  'nodes',
  'shards',
  'slots',
  'operations',
  'migrations',
  'pins',
  'removedShards',
] as const;
type ListName = (typeof listNames)[number];
type Head = Omit<Topology, ListName>;
type Edits = { readonly [Name in ListName]: readonly Edit<Topology[Name][number]>[] };

export interface TopologyPatch {
  readonly head: Head;
  readonly edits: Edits;
  /** Digest of the result. */
  readonly digest: number;
}

const sums = new WeakMap<Topology, number>();

/** Returns the digest of the whole content. It is never 0, which stands for "none" in calls. */
export function digestOf(topology: Topology): number {
  return sumOf(topology) >>> 0 || 1;
}

export function patchBetween(before: Topology, after: Topology): TopologyPatch {
  const idOf = ({ id }: { readonly id: number }): number => id;
  const edits: Edits = {
    nodes: editsBetween(before.nodes, after.nodes, idOf),
    shards: editsBetween(before.shards, after.shards, idOf),
    slots: editsBetween(before.slots, after.slots, ({ first }) => first),
    operations: editsBetween(before.operations, after.operations, idOf),
    migrations: editsBetween(before.migrations, after.migrations, idOf),
    pins: editsBetween(before.pins, after.pins, ({ slot }) => slot),
    removedShards: editsBetween(before.removedShards, after.removedShards, (id) => id),
  };
  carrySum(before, edits, after);
  return { head: headOf(after), edits, digest: digestOf(after) };
}

/** Applies a patch, given as JSON. Throws unless the result has the digest of the sender's topology. */
export function patched(before: Topology, text: string): Topology {
  const { head, edits, digest } = JSON.parse(text) as TopologyPatch;
  const after: Topology = {
    ...head,
    nodes: edited(before.nodes, edits.nodes),
    shards: edited(before.shards, edits.shards),
    slots: edited(before.slots, edits.slots),
    operations: edited(before.operations, edits.operations),
    migrations: edited(before.migrations, edits.migrations),
    pins: edited(before.pins, edits.pins),
    removedShards: edited(before.removedShards, edits.removedShards),
  };
  carrySum(before, edits, after);
  if (digestOf(after) !== digest)
    throw new Error(
      `the change to version ${after.version} does not fit this node's version ${before.version}`,
    );
  return after;
}

/** Counts the records of a topology, with its head, as a measure of its size. */
export function recordsOfTopology(topology: Topology): number {
  return listNames.reduce((count, name) => count + topology[name].length, 1);
}

/** Counts the records of a patch in the same way. */
export function recordsOfPatch({ edits }: TopologyPatch): number {
  return listNames.reduce((count, name) => count + insertedBy<unknown>(edits[name]).length, 1);
}

function headOf(topology: Topology): Head {
  const fields = Object.entries(topology).filter(
    ([name]) => !listNames.some((list) => list === name),
  );
  return Object.fromEntries(fields) as Head;
}

function sumOf(topology: Topology): number {
  let sum = sums.get(topology);
  if (sum === undefined) {
    sum = jsonHash(headOf(topology));
    for (const name of listNames) sum = (sum + sumOfRecords(topology[name])) | 0;
    sums.set(topology, sum);
  }
  return sum;
}

/** Derives the sum of `after` from that of `before`. */
function carrySum(before: Topology, edits: Edits, after: Topology): void {
  let sum = sumOf(before) - jsonHash(headOf(before)) + jsonHash(headOf(after));
  for (const name of listNames) {
    sum -= sumOfRecords(removedBy<unknown>(edits[name], before[name]));
    sum += sumOfRecords(insertedBy<unknown>(edits[name]));
  }
  sums.set(after, sum | 0);
}

function sumOfRecords(records: readonly unknown[]): number {
  return records.reduce<number>((sum, record) => (sum + jsonHash(record)) | 0, 0);
}
