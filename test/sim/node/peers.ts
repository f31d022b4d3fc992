/**
 * The transport between simulated nodes. It uses the real frames and codec over links that lose,
 * delay and reorder. As with TCP, a broken connection is noticed only after a while.
 */
import type { NodeId } from '../../../raft/index.js';
import { supportedClusterLevel } from '../../../src/config/level.js';
import type { PeerTransport } from '../../../src/node/platform.js';
import type { CallHandlers } from '../../../src/transport/call-channel.js';
import {
  incomingSnapshotsMax,
  type TcpTransportOptions,
} from '../../../src/transport/tcp-transport.js';
import {
  SnapshotInterrupted,
  type GroupMessage,
  type PeerState,
  type SnapshotHeader,
  type TransportReceiver,
} from '../../../src/transport/transport.js';
import type { Timeline } from '../timeline.js';
import { CallConnection } from './call-connection.js';
import type { Life } from './process-lifetime.js';
import type { Links } from './links.js';

type Verdict = { readonly ok: boolean; readonly reason: string };

const broken: Verdict = { ok: false, reason: 'the connection broke' };
const lookEveryMs = 50;

export interface PeersOptions {
  readonly timeline: Timeline;
  readonly links: Links;
  /** A connection is closed after this long without data. */
  readonly silenceMs: number;
  /** Called for every message that a node sends. */
  readonly onSend: (from: NodeId, message: GroupMessage) => void;
  readonly count: (
    what: 'snapshot sent' | 'snapshot broken' | 'calls on a peer connection',
  ) => void;
}

/** Tracks the open transports of all simulated nodes. */
export class Peers {
  readonly options: PeersOptions;
  readonly open = new Map<NodeId, SimTransport>();
  /** The highest cluster level that the nodes report to each other. */
  level = supportedClusterLevel;

  constructor(options: PeersOptions) {
    this.options = options;
    this.look();
  }

  transport(options: TcpTransportOptions, life: Life): PeerTransport {
    const transport = new SimTransport(this, options, life);
    life.onEnd(() => {
      if (this.open.get(options.own.nodeId) === transport) this.open.delete(options.own.nodeId);
      for (const each of this.open.values()) each.lost(options.own.nodeId);
    });
    return transport;
  }

  /**
   * Connects the nodes that can reach each other, and disconnects those that have been silent too
   * long.
   */
  private look(): void {
    const { timeline } = this.options;
    for (const each of this.open.values()) each.look(timeline.now);
    timeline.after(lookEveryMs, () => {
      this.look();
    });
  }

  countSnapshotsTo(node: NodeId): number {
    const receivers = [...this.open.values()].flatMap(({ transfers }) => [...transfers.values()]);
    return receivers.filter((to) => to === node).length;
  }

  canTalk(from: NodeId, to: NodeId): boolean {
    const { links } = this.options;
    // The handshake refuses a connection that a stale name has led to another node.
    if (links.staleNames.has(to)) return false;
    return this.open.has(to) && !links.isCut(from, to) && !links.isCut(to, from);
  }
}

class SimTransport implements PeerTransport {
  receiver: TransportReceiver | undefined;
  isDiskFull = false;
  readonly distanceMs = 0;
  isReadReplica = (): boolean => false;
  redisAddress = '';
  sentinelAddress = '';
  ledShards = (): readonly number[] => [];
  callHandlers: CallHandlers | undefined;
  readonly life: Life;
  private readonly peersOf: Peers;
  private readonly own: NodeId;
  private readonly onFrame: (bytes: number) => void;
  private addresses: ReadonlyMap<NodeId, unknown>;
  private readonly pendingMessages = new Map<NodeId, GroupMessage[]>();
  /** The time at which each connected node was last heard from. */
  private readonly heardMs = new Map<NodeId, number>();
  readonly transfers = new Map<(verdict: Verdict) => void, NodeId>();
  private readonly callConnections = new Map<NodeId, CallConnection>();
  private flushScheduled = false;

  constructor(peers: Peers, { own, peers: addresses, onFrame }: TcpTransportOptions, life: Life) {
    this.peersOf = peers;
    this.own = own.nodeId;
    this.addresses = addresses;
    this.life = life;
    this.onFrame = onFrame ?? ((): void => undefined);
  }

  start(receiver: TransportReceiver): Promise<void> {
    this.receiver = receiver;
    this.peersOf.open.set(this.own, this);
    return Promise.resolve();
  }

  updatePeers(addresses: ReadonlyMap<NodeId, unknown>): void {
    this.addresses = addresses;
  }

  look(now: number): void {
    const { silenceMs, links } = this.peersOf.options;
    for (const node of this.addresses.keys()) {
      if (node === this.own) continue;
      const known = this.heardMs.get(node);
      // Raft messages share the connection of the calls, so a reset may also disconnect the peer.
      if (
        known !== undefined &&
        this.callConnections.get(node)?.isBroken === true &&
        links.reconnectsSlowly()
      ) {
        this.lost(node);
        continue;
      }
      const talks = this.peersOf.canTalk(this.own, node);
      if (talks) this.heardMs.set(node, now);
      if (talks && known === undefined) this.tell(node, true);
      if (talks && this.callConnections.get(node)?.isBroken !== false) this.connectCalls(node);
      if (!talks && known !== undefined && now - known > silenceMs) this.lost(node);
    }
    for (const node of this.heardMs.keys()) if (!this.addresses.has(node)) this.lost(node);
  }

  private connectCalls(node: NodeId): void {
    const target = this.peersOf.open.get(node);
    if (this.callHandlers === undefined || target?.callHandlers === undefined) return;
    const { links, count } = this.peersOf.options;
    const caller = { node: this.own, life: this.life, handlers: this.callHandlers };
    const server = { node, life: target.life, handlers: target.callHandlers };
    const connection = new CallConnection(links, caller, server, () => {
      count('calls on a peer connection');
    });
    this.callConnections.set(node, connection);
  }

  /** Marks a node as disconnected, because it has died or was silent for too long. */
  lost(node: NodeId): void {
    if (!this.heardMs.delete(node)) return;
    this.callConnections.get(node)?.break();
    for (const [end, to] of Array.from(this.transfers)) if (to === node) end(broken);
    this.tell(node, false);
  }

  isConnected(node: NodeId): boolean {
    return this.heardMs.has(node);
  }

  send(to: NodeId, message: GroupMessage): void {
    if (!this.heardMs.has(to)) return;
    this.peersOf.options.onSend(this.own, message);
    if (this.pendingMessages.get(to)?.push(message) === undefined)
      this.pendingMessages.set(to, [message]);
    if (this.flushScheduled) return;
    this.flushScheduled = true;
    this.life.atEndOfTick(() => {
      this.flush();
    });
  }

  sendSnapshot(
    to: NodeId,
    header: SnapshotHeader,
    chunks: AsyncIterable<Uint8Array>,
  ): Promise<Verdict> {
    const target = this.peersOf.open.get(to);
    if (target?.receiver === undefined || !this.heardMs.has(to))
      return Promise.resolve({ ok: false, reason: 'no connection' });
    if (this.peersOf.countSnapshotsTo(to) >= incomingSnapshotsMax)
      return Promise.resolve({ ok: false, reason: 'too many incoming snapshots at once' });
    this.peersOf.options.count('snapshot sent');
    const { links } = this.peersOf.options;
    const broke = this.breakage(target);
    return new Promise((resolve, reject) => {
      const end = (verdict: Verdict): void => {
        if (!this.transfers.delete(end)) return;
        broke.happens();
        if (verdict === broken) this.peersOf.options.count('snapshot broken');
        resolve(verdict);
      };
      this.transfers.set(end, to);
      const relayed = links.wire.relayChunks(chunks, (error) => {
        this.life.enter(() => {
          if (this.transfers.delete(end)) reject(error);
        });
      });
      const coming = target.chunksFrom(this, relayed, broke.promise);
      const finish = ({ ok, reason = '' }: { ok: boolean; reason?: string }): void => {
        links.carrySurely(to, this.own, () => {
          this.life.enter(() => {
            end({ ok, reason });
          });
        });
      };
      links.carrySurely(this.own, to, () => {
        target.life.enter(() => {
          target.receiver?.onSnapshot({ header, node: this.own, chunks: coming, finish });
        });
      });
    });
  }

  /** Returns a promise that rejects when the connection for a snapshot breaks. */
  private breakage(target: SimTransport): {
    readonly promise: Promise<never>;
    readonly happens: () => void;
  } {
    const { timeline } = this.peersOf.options;
    let reject: (error: Error) => void = () => undefined;
    const promise = new Promise<never>((_, fail) => {
      reject = fail;
    });
    // Avoid an unhandled rejection if the receiver is not reading.
    promise.catch(() => undefined);
    const happens = (): void => {
      timeline.after(1, () => {
        target.life.enter(() => {
          reject(new SnapshotInterrupted(broken.reason));
        });
      });
    };
    this.life.onEnd(happens);
    return { promise, happens };
  }

  isDiskFullAt(node: NodeId): boolean {
    return this.heardMs.has(node) && this.peersOf.open.get(node)?.isDiskFull === true;
  }

  peers(): readonly PeerState[] {
    return [...this.addresses.keys()]
      .filter((node) => node !== this.own)
      .map((node) => {
        const connected = this.heardMs.has(node);
        const theirs = this.peersOf.open.get(node)?.life.wallMs();
        const wallMs = connected ? theirs : undefined;
        const level = connected ? this.peersOf.level : undefined;
        return {
          node,
          connected,
          roundTripUs: 0,
          wallMs,
          level,
          redisAddress: undefined,
          ledShards: [],
        };
      });
  }

  queues(): readonly { queue: string; length: number; limit: number }[] {
    return [];
  }

  statistics(): Readonly<Record<string, number>> {
    return {};
  }

  close(): Promise<void> {
    this.receiver = undefined;
    return Promise.resolve();
  }

  private tell(node: NodeId, connected: boolean): void {
    this.life.enter(() => {
      this.receiver?.onConnection(node, connected);
    });
  }

  private flush(): void {
    this.flushScheduled = false;
    const pending = [...this.pendingMessages];
    this.pendingMessages.clear();
    const { links } = this.peersOf.options;
    for (const [to, messages] of pending)
      for (const frame of links.wire.encodeFrames(messages)) {
        this.onFrame(frame.byteLength);
        // Bind the frame to the current connection, so that a restarted node does not receive it.
        const target = this.peersOf.open.get(to);
        if (target === undefined) continue;
        links.carry(this.own, to, () => {
          target.life.enter(() => {
            target.receiver?.onMessages(this.own, links.wire.receiveMessages(frame));
          });
        });
      }
  }

  /** Yields the snapshot chunks as they arrive, each after its network delay. */
  private async *chunksFrom(
    sender: SimTransport,
    chunks: AsyncIterable<Uint8Array>,
    broke: Promise<never>,
  ): AsyncGenerator<Uint8Array> {
    const { links } = this.peersOf.options;
    const iterator = chunks[Symbol.asyncIterator]();
    for (;;) {
      const next = await Promise.race([iterator.next(), broke]);
      if (next.done === true) return;
      const arrived = new Promise<void>((resolve) => {
        links.carryChunk(sender.own, this.own, () => {
          this.life.enter(resolve);
        });
      });
      await Promise.race([arrived, broke]);
      yield next.value;
    }
  }
}
