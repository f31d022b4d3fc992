/**
 * Handles the InitCluster and Join RPCs, which bootstrap a cluster and add a node to it. Any node
 * can serve them.
 */
import type { InitClusterRequest, JoinRequest } from '../../proto/messages.js';
import type { ClusterView } from '../cluster/cluster-view.js';
import { admitNode } from '../cluster/node-replacement.js';
import { formatAddress } from '../config/address.js';
import type { Config } from '../config/config.js';
import type { Identity } from '../config/identity.js';
import { invalid, KvError } from '../errors.js';
import { decodeClusterLevel } from '../config/level.js';
import type { Topology } from '../meta/topology/topology.js';
import type { MetadataCalls } from '../router/metadata-calls.js';
import type { NodeLink } from '../router/node-link.js';
import type { IssuedIds } from '../../proto/issued-ids.js';

/** How long a Join waits for the status of other nodes. The joining node gives up after 2 s. */
const statusTimeoutMs = 1000;

export interface ClusterAdmissionOptions {
  readonly config: Config;
  readonly identity: Pick<Identity, 'nodeId' | 'directoryId' | 'findDirectoryId'>;
  /** Submits commands to the leader of the metadata group. */
  readonly metadataCalls: MetadataCalls;
  readonly view: ClusterView;
  readonly link: Pick<NodeLink, 'getStatus'>;
}

export class ClusterAdmission {
  private readonly options: ClusterAdmissionOptions;

  constructor(options: ClusterAdmissionOptions) {
    this.options = options;
  }

  async init(
    { shards, replicas, restoring = '' }: InitClusterRequest,
    forwarded: boolean,
  ): Promise<Topology> {
    const { config, metadataCalls, view } = this.options;
    const command = {
      kind: 'init',
      clusterId: config.clusterId,
      nodes: config.initialCluster.map(({ node, peer, client }) => ({
        id: node,
        directoryId: this.requireDirectoryId(node),
        peerAddress: formatAddress(peer),
        clientAddress: formatAddress(client),
        labels: {},
        weight: 100,
      })),
      metadata: config.initialCluster.map(({ node }) => ({ replica: node, node })),
      shards,
      replication: replicas,
      ...(restoring === '' ? {} : { restoring }),
    };
    await metadataCalls.submitJsonCommand(JSON.stringify(command), forwarded);
    return view.topology;
  }

  async join(
    request: JoinRequest,
    forwarded: boolean,
  ): Promise<{ nodeId: number; topology: Topology }> {
    const { config, metadataCalls, view, link } = this.options;
    const { clusterId, directoryId, peerAddress, clientAddress, labels, weight, level } = request;
    if (clusterId !== config.clusterId) {
      throw invalid(
        `this is cluster '${config.clusterId}', not '${clusterId}': correct --join or --cluster-id`,
      );
    }
    if (decodeClusterLevel(level) < view.topology.level)
      throw binaryTooOldError(decodeClusterLevel(level), view.topology.level);
    const joining = {
      directoryId: Buffer.from(directoryId).toString('hex'),
      peerAddress,
      clientAddress,
      labels: Object.fromEntries(labels.map(splitLabel)),
      weight,
    };
    const nodeId = await admitNode(joining, {
      topology: view.topology,
      fetchStatus: (address) => link.getStatus(address, statusTimeoutMs),
      submit: async (command) => {
        const reply = await metadataCalls.submitJsonCommand(JSON.stringify(command), forwarded);
        return (JSON.parse(reply.issued) as IssuedIds).node ?? 0;
      },
    });
    return { nodeId, topology: view.topology };
  }

  /**
   * Returns a node's data directory id in hexadecimal. Throws a retryable error if the node has
   * never connected, because `init` needs the ids of all initial nodes.
   */
  private requireDirectoryId(node: number): string {
    const { identity } = this.options;
    const known = node === identity.nodeId ? identity.directoryId : identity.findDirectoryId(node);
    if (known !== undefined) return Buffer.from(known).toString('hex');
    throw new KvError(`node ${node} has not connected yet: start it, then try again`, {
      code: 'KV_UNAVAILABLE',
      outcome: 'notApplied',
      retryAfterMs: 200,
    });
  }
}

function splitLabel(label: string): [name: string, value: string] {
  const [name = '', value = ''] = label.split('=', 2);
  return [name, value];
}

function binaryTooOldError(supportedLevel: number, clusterLevel: number): KvError {
  return invalid(
    `this cluster has level ${clusterLevel}, but the binary of this node supports only level ${supportedLevel} (TOO_OLD): ` +
      'install the version that the other nodes run',
  );
}
