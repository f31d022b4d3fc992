/**
 * The last changes of this node's topology, each encoded once for all watchers. A watcher that reads slowly, or
 * comes from another node, catches up by them.
 */
import { createCodec } from '../../proto/definitions.js';
import type { TopologyChange, WatchEvent } from '../../proto/messages.js';
import { listInserted, listRemoved, type ListEdit } from '../meta/list-edits.js';
import {
  digestTopology,
  diffTopologies,
  countPatchRecords,
  countTopologyRecords,
  type TopologyPatch,
} from '../meta/topology-patch.js';
import { emptyTopology, type Topology } from '../meta/topology.js';
import { routingReply } from './admin-service.js';

/** Most changes that are kept. A node that applies all of them at once copies its lists so many times. */
export const stepsMax = 128;

const eventCodec = createCodec<WatchEvent>('quorate.v1.WatchEvent');

/** A change from one topology of this node to its next one, which may be several versions later. */
export interface Step {
  readonly fromVersion: number;
  readonly fromDigest: number;
  readonly records: number;
  /** The patch as JSON. */
  readonly patch: string;
  /** Encoded WatchEvents that have only this change. */
  readonly forNodes: Uint8Array;
  readonly forClients: Uint8Array;
}

export class TopologyHistory {
  private newest: Topology = emptyTopology;
  /** Oldest first, without gaps; the last one leads to `newest`. */
  private steps: Step[] = [];

  /** Takes this node's current topology. */
  follow(topology: Topology): void {
    const before = this.newest;
    if (topology === before) return;
    this.newest = topology;
    // The first topology and a forced recovery of the metadata group change every shard.
    if (before.version === 0 || before.generation !== topology.generation) {
      this.steps = [];
      return;
    }
    this.steps.push(stepBetween(before, topology));
    // Beyond that many records, the whole topology is the shorter message.
    const recordsMax = countTopologyRecords(topology);
    let records = this.steps.reduce((sum, step) => sum + step.records, 0);
    while (this.steps.length > stepsMax || records > recordsMax)
      records -= this.steps.shift()?.records ?? 0;
  }

  /** Lists the steps from an earlier topology to the current one; undefined: the whole must be sent. */
  since(version: number, digest: number): readonly Step[] | undefined {
    const at = this.steps.findLastIndex(({ fromVersion }) => fromVersion === version);
    return this.steps[at]?.fromDigest === digest ? this.steps.slice(at) : undefined;
  }
}

function stepBetween(before: Topology, after: Topology): Step {
  const patch = diffTopologies(before, after);
  const text = JSON.stringify(patch);
  return {
    fromVersion: before.version,
    fromDigest: digestTopology(before),
    records: countPatchRecords(patch),
    patch: text,
    forNodes: eventCodec.encode({ patches: [text] }),
    forClients: eventCodec.encode({ changes: [routingChange(before, after, patch)] }),
  };
}

/** Selects the part of a patch that clients route by. */
function routingChange(
  before: Topology,
  after: Topology,
  { edits }: TopologyPatch,
): TopologyChange {
  return {
    fromVersion: before.version,
    changed: routingReply({
      ...after,
      nodes: listInserted(edits.nodes),
      shards: listInserted(edits.shards),
      slots: listInserted(edits.slots),
      pins: listInserted(edits.pins),
    }),
    removedNodes: goneKeys(before.nodes, edits.nodes, ({ id }) => id),
    removedShards: goneKeys(before.shards, edits.shards, ({ id }) => id),
    removedPins: goneKeys(before.pins, edits.pins, ({ slot }) => slot),
  };
}

function goneKeys<T>(
  before: readonly T[],
  edits: readonly ListEdit<T>[],
  keyOf: (record: T) => number,
): number[] {
  const replaced = new Set(listInserted(edits).map(keyOf));
  return listRemoved(edits, before)
    .map(keyOf)
    .filter((key) => !replaced.has(key));
}
