/** The messages of `Admin.ShardReplication`, with which WAIT counts replicas. */

export interface ShardReplicationRequest {
  shardId: number;
}

export interface ShardReplicationReply {
  commitIndex: number;
  followerIndexes: number[];
}
