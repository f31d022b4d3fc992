/** The messages of Admin.Discover, by which nodes find or form their cluster. */

type Optional<T> = T | null | undefined;

export interface DiscoverRequest {
  /** Never set: the message has no fields. */
  readonly reserved?: never;
}

export interface DiscoverReply {
  clusterId: string;
  identity: string;
  nodeId: number;
  node?: Optional<NodeDescription>;
  options: string;
  founders: NodeDescription[];
  hasStarted: boolean;
}

export interface NodeDescription {
  directoryId: string;
  peerAddress: string;
  clientAddress: string;
  labels: string[];
  weight: number;
  level: number;
}
