/**
 * The table of RPCs that clients and nodes send, each with its path and its request and reply
 * codecs.
 */
import { callOf } from '../../proto/definitions.js';
import type * as backup from '../../proto/backup-messages.js';
import type * as message from '../../proto/messages.js';

export const rpc = {
  get: callOf<message.GetRequest, message.GetReply>('KV/Get'),
  put: callOf<message.PutRequest, message.PutReply>('KV/Put'),
  delete: callOf<message.DeleteRequest, message.DeleteReply>('KV/Delete'),
  increment: callOf<message.IncrementRequest, message.IncrementReply>('KV/Increment'),
  txn: callOf<message.TxnRequest, message.TxnReply>('KV/Txn'),
  batch: callOf<message.BatchRequest, message.BatchReply>('KV/Batch'),
  pipeline: callOf<message.BatchRequest, message.BatchReply>('KV/Pipeline'),
  command: callOf<message.CommandRequest, message.CommandReply>('KV/Command'),
  scanPage: callOf<message.ScanRequest, message.ScanReply>('KV/ScanPage'),

  status: callOf<message.StatusRequest, message.StatusReply>('Admin/Status'),
  join: callOf<message.JoinRequest, message.JoinReply>('Admin/Join'),
  initCluster: callOf<message.InitClusterRequest, message.TopologyReply>('Admin/InitCluster'),
  getTopology: callOf<message.GetTopologyRequest, message.TopologyReply>('Admin/GetTopology'),
  getRights: callOf<message.GetRightsRequest, message.GetRightsReply>('Admin/GetRights'),
  changeCluster: callOf<message.ChangeClusterRequest, message.ChangeClusterReply>(
    'Admin/ChangeCluster',
  ),
  planRebalance: callOf<message.PlanRebalanceRequest, message.PlanRebalanceReply>(
    'Admin/PlanRebalance',
  ),
  transferLeader: callOf<message.TransferLeaderRequest, message.TransferLeaderReply>(
    'Admin/TransferLeader',
  ),
  takeHash: callOf<message.TakeHashRequest, message.TakeHashReply>('Admin/TakeHash'),
  replicaHash: callOf<message.ReplicaHashRequest, message.ReplicaHashReply>('Admin/ReplicaHash'),
  shardFigures: callOf<message.ShardFiguresRequest, message.ShardFiguresReply>(
    'Admin/ShardFigures',
  ),
  stepMigration: callOf<message.StepMigrationRequest, message.StepMigrationReply>(
    'Admin/StepMigration',
  ),

  openView: callOf<backup.OpenViewRequest, backup.OpenViewReply>('Backup/Open'),
  releaseView: callOf<backup.ViewRequest, backup.ReleaseViewReply>('Backup/Release'),
  readView: callOf<backup.ReadViewRequest, backup.ReadViewReply>('Backup/Read'),
  closeView: callOf<backup.ViewRequest, backup.CloseViewReply>('Backup/Close'),
} as const;
