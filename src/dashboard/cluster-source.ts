/** What the dashboard needs from the node that serves it. */
import type {
  ChangeClusterReply,
  KeyWatchRequest,
  PreviewChangeReply,
} from '../../proto/messages.js';
import type { RpcMethod } from '../../proto/definitions.js';
import type { AccessControl, UserPermissions } from '../auth/access.js';
import type { Topology } from '../meta/topology/topology.js';
import type { ScanPosition } from '../shard/reads/scan-cursor.js';
import type { Watch, WatchSink } from '../watch/watch-types.js';

export interface ClusterSource {
  /** The id of the serving node. */
  readonly node: number;
  readonly accessControl: AccessControl;
  /** Returns this node's copy of the topology. */
  topology(): Topology;
  locateKey(key: Uint8Array): { readonly slot: number; readonly shard: number };
  /** Returns the shard that a scan reads at this position, which is a pin's shard if it is in a pin. */
  locateScan(position: ScanPosition): number;
  /**
   * Sends an Admin RPC to a node, which may be this one, with the authority of a node. The caller
   * must have checked the user's permissions. Rejects with KvError.
   */
  callNode<Q extends object, R extends object>(
    node: number,
    method: RpcMethod<Q, R>,
    request: Q,
  ): Promise<R>;
  /** Executes a KV RPC that only reads, with a user's permissions. Rejects with KvError. */
  read<Q extends object, R extends object>(
    method: RpcMethod<Q, R>,
    request: Q,
    access: UserPermissions | undefined,
    timeoutMs: number,
  ): Promise<R>;
  /** Opens a watch, which checks the permissions of its sink. Throws KvError. */
  watch(request: KeyWatchRequest, sink: WatchSink): Watch;
  /** Previews a metadata command on the current `topology()`. Throws KvError. */
  previewChange(command: object): PreviewChangeReply;
  /** Executes a metadata command. An `ifVersion` of 0 sets no condition. Rejects with KvError. */
  changeCluster(command: object, ifVersion: number): Promise<ChangeClusterReply>;
}
