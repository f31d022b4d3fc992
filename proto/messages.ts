/**
 * TypeScript types for the messages of kv.proto, admin.proto, topology.proto and errors.proto,
 * which document every field. A test checks that these types match the .proto files.
 *
 * In a decoded message, an absent scalar has its default value, and an absent message, oneof member
 * or optional field is `null`. A message to be encoded may omit any field. Decoded bytes alias the
 * receive buffer, so copy anything that outlives the request.
 */

import type { GroupStatusMessage, PeerStatusMessage } from './status-messages.js';

export type * from './status-messages.js';

type Optional<T> = T | null | undefined;

/** The consistency levels of a read, numbered as in kv.proto. */
export const ReadLevel = { LINEARIZABLE: 0, LEASE: 1, STALE: 2, AT_LEAST: 3 } as const;

/** The possible outcomes of a failed write, numbered as in errors.proto. */
export const OutcomeCode = { NOT_APPLIED: 0, UNKNOWN: 1 } as const;

/** Identifies one write, so that the server can deduplicate its retries. */
export interface SessionMessage {
  clientId: Uint8Array;
  sequence: number;
  firstUnacknowledged?: number;
  notAfterMs?: number;
}

/** The version of one slot that a client has observed. */
export interface SlotPositionMessage {
  slot: number;
  epoch: number;
  revision: number;
  logTimeMs: number;
}

export interface SessionTokenMessage {
  clusterId: string;
  positions: SlotPositionMessage[];
}

export interface RequestHeader {
  mapVersion?: number;
  redirect?: boolean;
  token?: Uint8Array;
  returnToken?: boolean;
  wantLogTime?: boolean;
}

export interface ReplyHeader {
  mapVersion?: number;
  logTimeMs?: number;
  token?: Uint8Array;
}

export interface KeyValueMessage {
  key: Uint8Array;
  value: Uint8Array;
  revision: number;
  expiresAtMs: number;
  type?: string;
  lease?: Optional<LeaseId>;
}

export interface GetRequest {
  header?: Optional<RequestHeader>;
  key: Uint8Array;
  level?: number;
  maxStalenessMs?: number;
  withoutValue?: boolean;
}

export interface GetReply {
  header?: Optional<ReplyHeader>;
  found: boolean;
  kv?: Optional<KeyValueMessage>;
}

export interface LeaseId {
  key: Uint8Array;
  revision: number;
}

export interface PutRequest {
  header?: Optional<RequestHeader>;
  session?: Optional<SessionMessage>;
  key: Uint8Array;
  value: Uint8Array;
  ttlMs?: number;
  ifAbsent?: boolean;
  ifRevision?: Optional<number>;
  returnPrevious?: boolean;
  lease?: Optional<LeaseId>;
  wallClockTtl?: boolean;
}

export interface PutReply {
  header?: Optional<ReplyHeader>;
  applied: boolean;
  revision: number;
  previous?: Optional<KeyValueMessage>;
}

export interface DeleteRequest {
  header?: Optional<RequestHeader>;
  session?: Optional<SessionMessage>;
  key: Uint8Array;
  ifRevision?: Optional<number>;
  returnPrevious?: boolean;
}

export interface DeleteReply {
  header?: Optional<ReplyHeader>;
  applied: boolean;
  existed: boolean;
  revision: number;
  previous?: Optional<KeyValueMessage>;
}

export interface IncrementRequest {
  header?: Optional<RequestHeader>;
  session?: Optional<SessionMessage>;
  key: Uint8Array;
  delta: number;
  ttlMs?: number;
}

export interface IncrementReply {
  header?: Optional<ReplyHeader>;
  value: number;
  revision: number;
}

/** One condition of a transaction. */
export interface CompareMessage {
  key: Uint8Array;
  exists?: Optional<boolean>;
  revision?: Optional<number>;
  value?: Optional<Uint8Array>;
  /** The name of the oneof member that is present. Only decoded messages have this field. */
  readonly condition?: 'exists' | 'revision' | 'value' | undefined;
}

export interface OperationMessage {
  get?: Optional<GetRequest>;
  put?: Optional<PutRequest>;
  delete?: Optional<DeleteRequest>;
  increment?: Optional<IncrementRequest>;
  /** The name of the oneof member that is present. Only decoded messages have this field. */
  readonly operation?: 'get' | 'put' | 'delete' | 'increment' | undefined;
}

export interface OperationResultMessage {
  get?: Optional<GetReply>;
  put?: Optional<PutReply>;
  delete?: Optional<DeleteReply>;
  increment?: Optional<IncrementReply>;
  error?: Optional<ErrorDetail>;
  readonly result?: 'get' | 'put' | 'delete' | 'increment' | 'error' | undefined;
}

export interface TxnRequest {
  header?: Optional<RequestHeader>;
  session?: Optional<SessionMessage>;
  compare?: CompareMessage[];
  then?: OperationMessage[];
  else?: OperationMessage[];
}

export interface TxnReply {
  header?: Optional<ReplyHeader>;
  succeeded: boolean;
  results?: OperationResultMessage[];
  revision: number;
}

export interface BatchRequest {
  header?: Optional<RequestHeader>;
  id?: number;
  operations?: OperationMessage[];
  timeoutMs?: number;
  merged?: boolean;
}

export interface BatchReply {
  header?: Optional<ReplyHeader>;
  id?: number;
  results?: OperationResultMessage[];
}

export interface ScanRequest {
  header?: Optional<RequestHeader>;
  prefix?: Uint8Array;
  slot?: Optional<number>;
  cursor?: Uint8Array;
  limit?: number;
  pageBytes?: number;
  level?: number;
  maxStalenessMs?: number;
  keysOnly?: boolean;
  afterKey?: Uint8Array;
  collections?: boolean;
}

export interface ScanReply {
  header?: Optional<ReplyHeader>;
  kvs?: KeyValueMessage[];
  cursor?: Uint8Array;
  done?: boolean;
  nextSlot?: Optional<number>;
  leftOut?: number;
}

export interface ErrorDetail {
  code: string;
  outcome: number;
  message: string;
  leaderNode?: number;
  leaderAddress?: string;
  mapVersion?: number;
  retryAfterMs?: number;
  limit?: number;
  size?: number;
  shardId?: number;
  slotEpoch?: number;
  pinSlot?: number;
  succeeded?: Optional<boolean>;
  revision?: number;
}

export interface StatusRequest {
  /** Never set: the message has no fields. */
  readonly reserved?: never;
}

export interface InitClusterRequest {
  shards: number;
  replicas: number;
  restoring?: string;
}

/** Requests the roles, users and auth tokens. The message has no fields. */
export interface GetRightsRequest {
  readonly reserved?: never;
}

/** The roles, users and hashed auth tokens, as a JSON document. */
export interface GetRightsReply {
  document: string;
}

export interface GetTopologyRequest {
  knownVersion?: number;
  knownDigest?: number;
}

export interface TopologyReply {
  clusterId: string;
  version: number;
  nodes: NodeInfo[];
  shards: ShardInfo[];
  slots: SlotRangeInfo[];
  document: string;
  metadataNodes: number[];
  operations: OperationInfo[];
  settings: SettingInfo[];
  migrations: MigrationInfo[];
  pins: PinInfo[];
  level?: number;
  identity?: string;
  patches?: string[];
}

/** Describes a pin: a dedicated slot for one key, or for all keys with a prefix. */
export interface PinInfo {
  slot: number;
  key: Uint8Array;
  prefix: boolean;
  hashSlot: number;
  shardId: number;
  epoch: number;
  state: string;
  target: number;
  sinceMs: number;
}

export interface PlanRebalanceRequest {
  weights: ShardWeight[];
  thresholdPercent: number;
}

export interface ShardWeight {
  shardId: number;
  weight: number;
}

export interface PlanRebalanceReply {
  version: number;
  moves: PlannedMove[];
  shares: ShardShare[];
  leftOff: number;
}

export interface PlannedMove {
  slots: SlotSpanMessage[];
  source: number;
  target: number;
}

/** A shard's slot count before (`slots`) and after (`share`) a planned rebalance. */
export interface ShardShare {
  shardId: number;
  weight: number;
  slots: number;
  share: number;
}

export interface MigrationInfo {
  migrationId: number;
  source: number;
  target: number;
  slots: SlotSpanMessage[];
  slotCount: number;
  state: string;
  hasRun: boolean;
  bytesPerSecond: number;
  bytesPerSecondNow: number;
  reason: string;
  moved: number;
  keys: number;
  bytes: number;
  freezeMsMax: number;
  sinceMs: number;
  endedMs: number;
}

export interface SlotSpanMessage {
  first: number;
  last: number;
}

export interface JoinRequest {
  clusterId: string;
  directoryId: Uint8Array;
  peerAddress: string;
  clientAddress: string;
  labels: string[];
  weight: number;
  level?: number;
}

export interface JoinReply {
  nodeId: number;
  topology?: Optional<TopologyReply>;
}

export interface ChangeClusterRequest {
  command: string;
  ifVersion?: number;
}

export interface ChangeClusterReply {
  version: number;
  changed: boolean;
  issued: string;
}

/** A long-running cluster operation, such as draining a node. */
export interface OperationInfo {
  operationId: number;
  kind: string;
  what: string;
  state: string;
  progress: string;
  sinceMs: number;
  node: number;
}

export interface SettingInfo {
  name: string;
  value: number;
  min: number;
  max: number;
  first: number;
  meaning: string;
}

export interface NodeInfo {
  nodeId: number;
  peerAddress: string;
  clientAddress: string;
  labels: string[];
  weight: number;
  state: string;
  stateSinceMs: number;
}

export interface ShardInfo {
  shardId: number;
  replicas: number[];
  nodes: number[];
  replication: number;
}

export interface SlotRangeInfo {
  first: number;
  last: number;
  shardId: number;
  epoch: number;
}

export interface StatusReply {
  clusterId: string;
  nodeId: number;
  version: string;
  uptimeMs: number;
  clientAddress: string;
  peerAddress: string;
  groups: GroupStatusMessage[];
  peers: PeerStatusMessage[];
  rssBytes: number;
  raftLogBytes: number;
  diskFreeBytes: number;
  diskFull: boolean;
  level?: number;
  redisAddress?: string;
  tls?: string;
  plainConnections?: number;
  warnings?: string[];
  identityConflict?: string;
  mayBootstrap?: boolean;
  redisPlainDatabase?: string;
  redisPlainOrder?: string;
}

export interface TransferLeaderRequest {
  groupId: number;
  toReplica?: number;
}

export interface TransferLeaderReply {
  leaderNode: number;
}

/** Requests the statistics of a shard. */
export interface ShardFiguresRequest {
  shardId: number;
  withSlots?: boolean;
  withDatabases?: boolean;
  withUsage?: boolean;
  keysOnly?: boolean;
  withExpiring?: boolean;
}

/** The statistics of a shard, its slots and its outgoing migrations. */
export interface ShardFiguresReply {
  keys: number;
  bytes: number;
  operationsPerSecond: number;
  slots: SlotFigures[];
  exports: ExportFigures[];
  databases?: DatabaseFigures[];
  usage?: Optional<ShardUsage>;
  expiring?: ExpiringFigures[];
}

export interface ExpiringFigures {
  database: number;
  keys: number;
  meanTtlMs: number;
}

export interface ShardUsage {
  slots: number;
  decisionRecords: number;
}

export interface DatabaseFigures {
  database: number;
  keys: number;
}

/** The size and load of one slot. */
export interface SlotFigures {
  slot: number;
  keys: number;
  bytes: number;
  operationsPerSecond: number;
}

/** The progress of a slot migration, as its source shard sees it. */
export interface ExportFigures {
  migrationId: number;
  slotsLeft: number;
  keysLeft: number;
  bytesLeft: number;
  bytesSent: number;
  recordsSent: number;
  lag: number;
  freezes: number;
  freezeMsMedian: number;
  freezeMsP99: number;
  freezeMsMax: number;
  trouble: string;
}

/** Carries the steps of a slot migration for the target shard to append to its log. */
export interface StepMigrationRequest {
  shardId: number;
  steps: Uint8Array[];
  slots: number[];
  logTimeMs?: number;
  hasExpiring?: boolean;
}

/** The encoded states of the requested slots, after the migration steps were applied. */
export interface StepMigrationReply {
  states: Uint8Array[];
}

export interface FlushShardRequest {
  database?: number;
  shardId: number;
  slots: SlotSpanMessage[];
}

export interface FlushShardReply {
  emptiedSlots: SlotSpanMessage[];
}

/** Asks all replicas of a group to hash their state at the same log index. */
export interface TakeHashRequest {
  groupId: number;
}

/** The log index at which the replicas hash their state. */
export interface TakeHashReply {
  index: number;
}

export interface ReplicaHashRequest {
  groupId: number;
  atIndex?: number;
}

export interface ReplicaHashReply {
  appliedIndex: number;
  hash: string;
  keys: number;
  pending: boolean;
  hashedBytes?: number;
}

export interface WatchRequest {
  fromVersion?: number;
  withDocument?: boolean;
  withChanges?: boolean;
  fromDigest?: number;
}

export interface WatchEvent {
  topology?: Optional<TopologyReply>;
  leaders?: ShardLeader[];
  version?: number;
  heartbeatMs?: number;
  changes?: TopologyChange[];
  patches?: string[];
  digest?: number;
}

export interface TopologyChange {
  fromVersion: number;
  changed?: Optional<TopologyReply>;
  removedNodes: number[];
  removedShards: number[];
  removedPins: number[];
}

export interface ShardLeader {
  shardId: number;
  nodeId: number;
  term: number;
}
