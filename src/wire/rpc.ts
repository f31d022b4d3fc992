/**
 * The table of RPCs that clients and nodes send, each with its path and its request and reply
 * codecs.
 */
import { lookupRpcMethod } from '../../proto/definitions.js';
import type * as backup from '../../proto/backup-messages.js';
import type * as command from '../../proto/command-messages.js';
import type * as coordination from '../../proto/coordination-messages.js';
import type * as dashboard from '../../proto/dashboard-messages.js';
import type * as discovery from '../../proto/discover-messages.js';
import type * as message from '../../proto/messages.js';
import type * as replication from '../../proto/replication-messages.js';
import type * as view from '../../proto/view-messages.js';
import type * as shardCall from '../../proto/shard-call-messages.js';
import type * as watch from '../../proto/watch-messages.js';

export const rpc = {
  get: lookupRpcMethod<message.GetRequest, message.GetReply>('KV/Get'),
  put: lookupRpcMethod<message.PutRequest, message.PutReply>('KV/Put'),
  delete: lookupRpcMethod<message.DeleteRequest, message.DeleteReply>('KV/Delete'),
  increment: lookupRpcMethod<message.IncrementRequest, message.IncrementReply>('KV/Increment'),
  txn: lookupRpcMethod<message.TxnRequest, message.TxnReply>('KV/Txn'),
  batch: lookupRpcMethod<message.BatchRequest, message.BatchReply>('KV/Batch'),
  pipeline: lookupRpcMethod<message.BatchRequest, message.BatchReply>('KV/Pipeline'),
  command: lookupRpcMethod<command.CommandRequest, command.CommandReply>('KV/Command'),
  scanPage: lookupRpcMethod<message.ScanRequest, message.ScanReply>('KV/ScanPage'),

  range: lookupRpcMethod<coordination.RangeRequest, coordination.RangeReply>('KV/Range'),
  shardView: lookupRpcMethod<view.ShardViewRequest, view.ShardViewReply>('KV/ShardView'),
  watch: lookupRpcMethod<coordination.KeyWatchRequest, coordination.KeyWatchReply>('KV/Watch'),
  readEvents: lookupRpcMethod<watch.ReadEventsRequest, watch.ReadEventsReply>('KV/ReadEvents'),
  grant: lookupRpcMethod<coordination.GrantRequest, coordination.GrantReply>('KV/Grant'),
  renew: lookupRpcMethod<coordination.RenewRequest, coordination.RenewReply>('KV/Renew'),
  revoke: lookupRpcMethod<coordination.RevokeRequest, coordination.RevokeReply>('KV/Revoke'),
  showLease: lookupRpcMethod<coordination.ShowLeaseRequest, coordination.ShowLeaseReply>(
    'KV/ShowLease',
  ),

  status: lookupRpcMethod<message.StatusRequest, message.StatusReply>('Admin/Status'),
  discover: lookupRpcMethod<discovery.DiscoverRequest, discovery.DiscoverReply>('Admin/Discover'),
  join: lookupRpcMethod<message.JoinRequest, message.JoinReply>('Admin/Join'),
  initCluster: lookupRpcMethod<message.InitClusterRequest, message.TopologyReply>(
    'Admin/InitCluster',
  ),
  getTopology: lookupRpcMethod<message.GetTopologyRequest, message.TopologyReply>(
    'Admin/GetTopology',
  ),
  getRights: lookupRpcMethod<message.GetRightsRequest, message.GetRightsReply>('Admin/GetRights'),
  changeCluster: lookupRpcMethod<message.ChangeClusterRequest, message.ChangeClusterReply>(
    'Admin/ChangeCluster',
  ),
  previewChange: lookupRpcMethod<dashboard.PreviewChangeRequest, dashboard.PreviewChangeReply>(
    'Admin/PreviewChange',
  ),
  stats: lookupRpcMethod<dashboard.StatsRequest, dashboard.StatsReply>('Admin/Stats'),
  planRebalance: lookupRpcMethod<message.PlanRebalanceRequest, message.PlanRebalanceReply>(
    'Admin/PlanRebalance',
  ),
  transferLeader: lookupRpcMethod<message.TransferLeaderRequest, message.TransferLeaderReply>(
    'Admin/TransferLeader',
  ),
  takeHash: lookupRpcMethod<message.TakeHashRequest, message.TakeHashReply>('Admin/TakeHash'),
  replicaHash: lookupRpcMethod<message.ReplicaHashRequest, message.ReplicaHashReply>(
    'Admin/ReplicaHash',
  ),
  shardFigures: lookupRpcMethod<message.ShardFiguresRequest, message.ShardFiguresReply>(
    'Admin/ShardFigures',
  ),
  flushShard: lookupRpcMethod<message.FlushShardRequest, message.FlushShardReply>(
    'Admin/FlushShard',
  ),
  advanceRevisions: lookupRpcMethod<
    shardCall.AdvanceRevisionsRequest,
    shardCall.AdvanceRevisionsReply
  >('Admin/AdvanceRevisions'),
  shardReplication: lookupRpcMethod<
    replication.ShardReplicationRequest,
    replication.ShardReplicationReply
  >('Admin/ShardReplication'),
  stepMigration: lookupRpcMethod<message.StepMigrationRequest, message.StepMigrationReply>(
    'Admin/StepMigration',
  ),

  openView: lookupRpcMethod<backup.OpenViewRequest, backup.OpenViewReply>('Backup/Open'),
  releaseView: lookupRpcMethod<backup.ViewRequest, backup.ReleaseViewReply>('Backup/Release'),
  readView: lookupRpcMethod<backup.ReadViewRequest, backup.ReadViewReply>('Backup/Read'),
  readChanges: lookupRpcMethod<backup.ReadChangesRequest, backup.ReadViewReply>(
    'Backup/ReadChanges',
  ),
  closeView: lookupRpcMethod<backup.ViewRequest, backup.CloseViewReply>('Backup/Close'),
} as const;
