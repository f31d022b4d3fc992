/** The messages of `KV.ShardView`, with which a node reads a shard of another node in key order. */
import type { KeyValueMessage } from './messages.js';

type Optional<T> = T | null | undefined;

export interface ShardViewRequest {
  viewId: string;
  open?: Optional<ShardViewQuery>;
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
  limit?: Optional<number>;
}

export interface ShardViewReply {
  position?: Optional<ShardViewPosition>;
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
