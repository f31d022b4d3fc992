/**
 * Keeps the most recent topology changes, each encoded once for all watchers. A watcher that is
 * slow, or reconnects from another node, catches up with these deltas instead of a full topology.
 */
import { createCodec } from '../../../proto/definitions.js';
import type { TopologyChange, WatchEvent } from '../../../proto/messages.js';
import { listInserted, listRemoved, type ListEdit } from '../../meta/topology/list-edits.js';
import {
  digestTopology,
  diffTopologies,
  countPatchRecords,
  countTopologyRecords,
  type TopologyPatch,
} from '../../meta/topology/patch.js';
import { emptyTopology, type Topology } from '../../meta/topology/topology.js';
import { buildRoutingReply } from './admin-service.js';

/**
 * The maximum number of changes kept. It bounds the work of a node that catches up, which copies
 * the topology's arrays for every change that it applies.
 */
export const deltasMax = 128;

const eventCodec = createCodec<WatchEvent>('quorate.v1.WatchEvent');

/**
 * The change between two consecutive topologies of this node, which may be several versions apart.
 */
export interface TopologyDelta {
  readonly fromVersion: number;
  /** The checksum of the topology to which this change applies. */
  readonly fromDigest: number;
  /** The number of topology records in the patch, as a measure of its size. */
  readonly records: number;
  /** The topology patch as JSON. */
  readonly patch: string;
  /** The change as an encoded WatchEvent for watchers that are nodes. */
  readonly forNodes: Uint8Array;
  /** The change as an encoded WatchEvent for clients, with only the routing fields. */
  readonly forClients: Uint8Array;
}

export class TopologyHistory {
  private newestTopology: Topology = emptyTopology;
  /** The consecutive changes, oldest first. The last one leads to `newest`. */
  private deltas: TopologyDelta[] = [];

  /** Records the change from the previous topology to this one. */
  record(topology: Topology): void {
    const before = this.newestTopology;
    if (topology === before) return;
    this.newestTopology = topology;
    // Start a new history after the first topology or a forced recovery of the metadata group,
    // because both change every shard.
    if (before.version === 0 || before.generation !== topology.generation) {
      this.deltas = [];
      return;
    }
    this.deltas.push(buildDelta(before, topology));
    // Drop old changes once they contain more records than the topology itself, because sending the
    // full topology is then cheaper.
    const recordsMax = countTopologyRecords(topology);
    let records = this.deltas.reduce((sum, delta) => sum + delta.records, 0);
    while (this.deltas.length > deltasMax || records > recordsMax)
      records -= this.deltas.shift()?.records ?? 0;
  }

  /**
   * Returns the changes from an earlier topology to the current one, or undefined if the full
   * topology must be sent.
   */
  findDeltasSince(version: number, digest: number): readonly TopologyDelta[] | undefined {
    const at = this.deltas.findLastIndex(({ fromVersion }) => fromVersion === version);
    return this.deltas[at]?.fromDigest === digest ? this.deltas.slice(at) : undefined;
  }
}

function buildDelta(before: Topology, after: Topology): TopologyDelta {
  const patch = diffTopologies(before, after);
  const text = JSON.stringify(patch);
  return {
    fromVersion: before.version,
    fromDigest: digestTopology(before),
    records: countPatchRecords(patch),
    patch: text,
    forNodes: eventCodec.encode({ patches: [text] }),
    forClients: eventCodec.encode({ changes: [toRoutingChange(before, after, patch)] }),
  };
}

/**
 * Converts a topology patch to the change message for clients, which has only routing information.
 */
function toRoutingChange(
  before: Topology,
  after: Topology,
  { edits }: TopologyPatch,
): TopologyChange {
  return {
    fromVersion: before.version,
    changed: buildRoutingReply({
      ...after,
      nodes: listInserted(edits.nodes),
      shards: listInserted(edits.shards),
      slots: listInserted(edits.slots),
      pins: listInserted(edits.pins),
    }),
    removedNodes: listRemovedKeys(before.nodes, edits.nodes, ({ id }) => id),
    removedShards: listRemovedKeys(before.shards, edits.shards, ({ id }) => id),
    removedPins: listRemovedKeys(before.pins, edits.pins, ({ slot }) => slot),
  };
}

function listRemovedKeys<T>(
  before: readonly T[],
  edits: readonly ListEdit<T>[],
  keyOf: (record: T) => number,
): number[] {
  const replaced = new Set(listInserted(edits).map(keyOf));
  return listRemoved(edits, before)
    .map(keyOf)
    .filter((key) => !replaced.has(key));
}
