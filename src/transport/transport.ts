/**
 * The interface for sending Raft messages and snapshots between nodes. It is implemented over TCP, and in
 * memory for tests and simulation.
 *
 * Delivery is at most once, and messages may be reordered across connections; Raft retransmits. The messages
 * for one node in one event-loop tick usually share a frame. On a congested connection, other messages overtake
 * appends, and only the appends of one group keep their order.
 */
import type {
  Generation,
  GroupId,
  Message,
  NodeId,
  ReplicaId,
  SnapshotMeta,
  Term,
} from '../../raft/index.js';
import type { Address } from '../config/address.js';

export interface GroupMessage {
  readonly group: GroupId;
  /** The sending replica's generation, which increases with each forced recovery of the group. */
  readonly generation: Generation;
  readonly message: Message;
}

/** The metadata that precedes the data of a snapshot. */
export interface SnapshotHeader {
  readonly group: GroupId;
  /** The sending replica's generation, which increases with each forced recovery of the group. */
  readonly generation: Generation;
  readonly from: ReplicaId;
  readonly to: ReplicaId;
  readonly term: Term;
  readonly snapshot: SnapshotMeta;
}

/** A snapshot being received. Iterating over `chunks` throws if the transfer breaks. */
export interface IncomingSnapshot {
  readonly header: SnapshotHeader;
  /** The node that sends the snapshot. */
  readonly node: NodeId;
  /**
   * The snapshot's chunks without the empty ones.
   * Each may be a view of a larger buffer. The sender is slowed to the pace at which they are read.
   */
  readonly chunks: AsyncIterable<Uint8Array>;
  /** Reports the result to the sender, and must be called exactly once. `reason` is for logs. */
  finish(result: { readonly ok: boolean; readonly reason?: string }): void;
}

/** Thrown while iterating over `IncomingSnapshot.chunks` if the connection breaks. */
export class SnapshotInterrupted extends Error {
  override readonly name = 'SnapshotInterrupted';
}

export interface TransportReceiver {
  /** Receives all messages of one frame, in the order in which they were sent. It must not throw. */
  onMessages(from: NodeId, messages: readonly GroupMessage[]): void;
  onSnapshot(incoming: IncomingSnapshot): void;
  /** Called when a peer reports that its event loop has stalled. */
  onStallNotice?(from: NodeId): void;
  /** Called when the connection to a node is established or lost. */
  onConnection(node: NodeId, connected: boolean): void;
}

export interface PeerState {
  readonly node: NodeId;
  readonly connected: boolean;
  /** Why the peer refused this node's latest handshake, if it did. */
  readonly rejection?: { readonly code: string; readonly message: string } | undefined;
  /** True until the first attempt to connect has ended, and while a release below the serving level answers. */
  readonly mayRunOldRelease?: boolean;
  /** The round-trip time of the last ping, in microseconds. */
  readonly roundTripUs: number;
  /** The round trip without any queueing (distance.ts). It is 0 or absent while that is unknown. */
  readonly baseRoundTripMs?: number;
  /** The peer's current wall-clock time, estimated from the last ping. It is undefined while disconnected. */
  readonly wallMs: number | undefined;
  /**
   * The highest cluster level (data format version) that the peer's binary supports. It is
   * undefined while disconnected.
   */
  readonly level: number | undefined;
  /** The peer's address for Redis clients, or undefined if it has none or has not reported it yet. */
  readonly redisAddress: Address | undefined;
  /** The peer's address for Redis Sentinel clients, if it has one. It is kept while disconnected. */
  readonly sentinelAddress?: Address | undefined;
  /** The shards that the peer leads. Only peers that serve Redis clients report them. */
  readonly ledShards: readonly number[];
}

export interface Transport {
  /** The round trip to the farthest node that may vote, or 0 on a local network (distance.ts). */
  readonly distanceMs: number;
  /** Starts listening and connecting to peers. Rejects if the port is in use. */
  start(receiver: TransportReceiver): Promise<void>;
  /**
   * Queues a message for another node, to be sent after the current synchronous code. The message is dropped
   * and counted if the queue is full or there is no connection; Raft retransmits.
   */
  send(to: NodeId, message: GroupMessage): void;
  /**
   * Sends a snapshot, reading chunks only as fast as the receiver accepts them. Resolves with the receiver's
   * result, or with `ok: false` if the connection breaks or the receiver has too many transfers. Rejects
   * with the error of `chunks`, if that throws. Each chunk must end with the CRC-32 of its other
   * bytes, and the receiver must verify that (frame.ts).
   */
  sendSnapshot(
    to: NodeId,
    header: SnapshotHeader,
    chunks: AsyncIterable<Uint8Array>,
  ): Promise<{ readonly ok: boolean; readonly reason: string }>;
  /** Tells all connected peers that this node's event loop has stalled. */
  sendStallNotice?(): void;
  peers(): readonly PeerState[];
  /** Returns counters for metrics: frames, messages and bytes in and out, drops, and queued bytes. */
  statistics(): Readonly<Record<string, number>>;
  close(): Promise<void>;
}
