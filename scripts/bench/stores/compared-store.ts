/** The systems that the comparisons measure. */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { QuorateClient } from '../../../src/client/index.js';
import type { LoopDelayReport } from '../loop-delay.js';

/** The local processes of a store, with fsync on. */
export interface ComparedSystem {
  readonly pids: readonly number[];
  /** Returns the event loop delay since the previous call. Only Quorate has this method. */
  takeLoopDelay?(): Promise<LoopDelayReport>;
  /** Returns the totals of log entries, peer bytes and other work, by name. */
  readWorkCounts?(): Promise<Readonly<Record<string, number>>>;
  /** True for a native program that reaches its speed within a second. */
  readonly startsWarm?: boolean;
  stop(): Promise<void>;
}

export interface Follower {
  readonly address: string;
  /** Returns true if another node leads the Raft group that stores the key. */
  readonly forwardsKey: (key: Uint8Array) => boolean;
}

/** A cluster of three nodes that serves gRPC. */
export interface ComparedStore extends ComparedSystem {
  /** Client addresses. The leader of the first shard comes first. */
  readonly addresses: readonly string[];
  /** Quorate's client library, in the version of the nodes. It is absent for etcd. */
  readonly library?: QuorateClient;
  /** The gRPC path of the put method, as /package.Service/Method. */
  readonly putPath: string;
  readonly getPath: string;
  /** Encodes the protobuf body of a put request. */
  readonly encodePutRequest: (key: Uint8Array, value: Uint8Array) => Uint8Array;
  /** Encodes the protobuf body of a linearizable get request. */
  readonly encodeGetRequest: (key: Uint8Array) => Uint8Array;
  /** Writes the keys whose numbers are below `count`, in batches. */
  loadKeys(count: number): Promise<void>;
  findFollower(): Promise<Follower>;
  /** Returns a counter that increases by exactly one for each applied put of a new key. */
  countInserts(): Promise<number>;
}

/** Runs a system in a temporary directory, which is removed afterwards. */
export async function withSystem<System extends Pick<ComparedSystem, 'stop'>, Result>(
  start: (directory: string) => Promise<System>,
  use: (system: System) => Promise<Result>,
): Promise<Result> {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-bench-'));
  try {
    const system = await start(directory);
    try {
      return await use(system);
    } finally {
      await system.stop();
    }
  } finally {
    rmSync(directory, { recursive: true, force: true });
  }
}
