/** Builds the overview of an imaginary cluster from a short description of its zones, shards and disks. */
import type { StatusReply, TopologyReply } from '../../proto/messages.js';
import { buildOperatorReply } from '../../src/api/services/admin-service.js';
import { gatherOverview, type ClusterOverview } from '../../src/overview/overview.js';
import { createStatus, createTopology } from './fake-cluster.js';

export interface Layout {
  /** One letter for each node, or '-' for a node without the label. */
  readonly zones: string;
  readonly hosts?: string;
  /** The nodes of each shard and of the metadata group, leader first. The default is nodes 1 to 3. */
  readonly shards?: readonly number[][];
  readonly metadata?: number[];
  readonly silent?: readonly number[];
  readonly settings?: Readonly<Record<string, number>>;
  readonly topology?: Partial<TopologyReply>;
  readonly replies?: Readonly<Record<number, Partial<StatusReply>>>;
}

export function createDisk(usedGib: number, sizeGib = 100): Partial<StatusReply> {
  return { diskSizeBytes: sizeGib * 2 ** 30, diskFreeBytes: (sizeGib - usedGib) * 2 ** 30 };
}

export function createOverview(layout: Layout): Promise<ClusterOverview> {
  const { zones, hosts = '', shards = [[1, 2, 3]], metadata = [1, 2, 3], settings = {} } = layout;
  const base = buildOperatorReply({
    ...createTopology(Math.max(3, zones.length), shards.length),
    settings,
    level: 8,
  });
  const toLabel = (name: string, value = '-'): string[] =>
    value === '-' ? [] : [`${name}=${value}`];
  const topology = {
    ...base,
    metadataNodes: metadata,
    nodes: base.nodes.slice(0, zones.length).map((node, at) => ({
      ...node,
      labels: [...toLabel('host', hosts[at]), ...toLabel('zone', zones[at])],
    })),
    shards: base.shards.map((shard, at) => {
      const nodes = shards[at] ?? [];
      return { ...shard, nodes, replication: nodes.length };
    }),
    ...layout.topology,
  };
  return gatherOverview(topology, ({ nodeId }) =>
    layout.silent?.includes(nodeId)
      ? Promise.reject(new Error('refused'))
      : Promise.resolve({
          ...createStatus(topology, nodeId),
          ...createDisk(10),
          ...layout.replies?.[nodeId],
        }),
  );
}
