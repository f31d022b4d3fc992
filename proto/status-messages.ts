/** TypeScript types for the parts of a `StatusReply`, which admin.proto documents. */

type Optional<T> = T | null | undefined;

export interface GroupStatusMessage {
  groupId: number;
  kind: string;
  replicaId: number;
  role: string;
  term: number;
  leaderNode: number;
  leaderAddress: string;
  firstIndex: number;
  lastIndex: number;
  commitIndex: number;
  appliedIndex: number;
  voters: number[];
  learners: number[];
  slots: number;
  keys: number;
  restoring: boolean;
  voterReplicas: number[];
  learnerReplicas: number[];
  membershipCommitted: boolean;
  locks?: Optional<ShardLocksMessage>;
}

export interface ShardLocksMessage {
  lockedSlots: number;
  oldestLockMs: number;
  oldestLockCoordinator: number;
  decisions: number;
}

export interface PeerStatusMessage {
  nodeId: number;
  peerAddress: string;
  clientAddress: string;
  connected: boolean;
  roundTripUs: number;
}
