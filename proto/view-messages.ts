/** The messages of `KV.ShardView`, with which a node reads a shard of another node in key order. */
import type { KeyValueMessage } from './messages.js';

export interface ShardViewRequest {
  viewId: string;
  open?: ShardViewQuery | null | undefined;
  pageBytes?: number;
  close?: boolean;
}

export interface ShardViewQuery {
  shardId: number;
  start: Uint8Array;
  end: Uint8Array;
  reverse?: boolean;
  keysOnly?: boolean;
  collections?: boolean;
  limit?: number | null | undefined;
}

export interface ShardViewReply {
  position?: ShardViewPosition | null | undefined;
  kvs: KeyValueMessage[];
  done: boolean;
}

export interface ShardViewPosition {
  generation: number;
  index: number;
  slots: ShardViewSpan[];
  pins: number[];
  isComplete: boolean;
  successors: number[];
}

export interface ShardViewSpan {
  first: number;
  last: number;
}
