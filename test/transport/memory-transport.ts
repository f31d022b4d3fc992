/**
 * An in-memory transport for tests and simulation. It uses the same frames and codec as TCP, on a network
 * that tests can partition, delay and inspect.
 */
import type { NodeId } from '../../raft/index.js';
import { supportedClusterLevel } from '../../src/config/level.js';
import type { Clock } from '../../src/runtime/clock.js';
import { computeDistanceMs } from '../../src/transport/distance.js';
import { incomingSnapshotsMax } from '../../src/transport/tcp-transport.js';
import {
  SnapshotInterrupted,
  type GroupMessage,
  type PeerState,
  type SnapshotHeader,
  type Transport,
  type TransportReceiver,
} from '../../src/transport/transport.js';
import { SimRandom } from '../sim/random.js';
import { SimulatedWire } from './simulated-wire.js';

/** Decides, when a message is sent, whether the network delivers or loses it. */
export type LinkFilter = (from: NodeId, to: NodeId, message: GroupMessage) => 'pass' | 'lose';

interface SnapshotTransfer {
  readonly from: NodeId;
  readonly to: NodeId;
  /** Completes the transfer with the given result. */
  readonly end: (result: TransferResult) => void;
}

type TransferResult = { readonly ok: boolean; readonly reason: string };

const connectionBroken: TransferResult = { ok: false, reason: 'the connection broke' };

export interface MemoryNetworkOptions {
  readonly clock: Clock;
  /** The delay of every frame. With 0, frames arrive at the end of the event-loop tick. */
  readonly delayMs?: number;
  /** The seed from which frames are cut and appends overtaken. */
  readonly seed?: number;
}

export class MemoryNetwork {
  /** Called for every message that is sent over a link which is up. */
  filter: LinkFilter = () => 'pass';
  /** Called with every snapshot chunk. It may delay or change the chunk, or throw to break the transfer. */
  onChunk: (chunk: Uint8Array, to: NodeId) => Promise<Uint8Array> = (chunk) =>
    Promise.resolve(chunk);
  /** Returns the round trip between two nodes. A frame takes half of it, in addition to `delayMs`. */
  findRoundTripMs: (from: NodeId, to: NodeId) => number = () => 0;
  /** The number of frames delivered so far. */
  frames = 0;
  readonly wire: SimulatedWire;
  private readonly options: MemoryNetworkOptions;
  private readonly transports = new Map<NodeId, MemoryTransport>();
  private readonly transfers = new Set<SnapshotTransfer>();
  /** The directed links that are currently cut. */
  private readonly cutLinks = new Set<string>();

  constructor(options: MemoryNetworkOptions) {
    this.options = options;
    this.wire = new SimulatedWire(new SimRandom(options.seed ?? 1));
  }

  /** Creates the transport for a starting node. An earlier transport with the same id receives nothing more. */
  attach(node: NodeId): MemoryTransport {
    const end = new MemoryTransport(this, node, this.options.clock);
    this.transports.set(node, end);
    return end;
  }

  /** Cuts or restores the link from one node to another. The reverse direction is not affected. */
  setLink(from: NodeId, to: NodeId, up: boolean): void {
    if (up) {
      if (this.cutLinks.delete(linkName(from, to)) && this.isUp(from, to))
        this.transports.get(from)?.connectionChanged(to, true);
    } else if (!this.cutLinks.has(linkName(from, to))) {
      this.cutLinks.add(linkName(from, to));
      this.transports.get(from)?.connectionChanged(to, false);
      this.breakTransfers();
    }
  }

  /** Isolates a node from all others, or reconnects it. */
  setNode(node: NodeId, up: boolean): void {
    for (const other of this.transports.keys()) {
      if (other === node) continue;
      this.setLink(node, other, up);
      this.setLink(other, node, up);
    }
  }

  isUp(from: NodeId, to: NodeId): boolean {
    return this.transports.get(to)?.isOpen === true && !this.cutLinks.has(linkName(from, to));
  }

  nodes(): readonly NodeId[] {
    return [...this.transports.keys()];
  }

  /** Delivers a frame after the delay, unless the link or its destination is down by then. */
  deliverFrame(from: NodeId, to: NodeId, frame: Buffer): void {
    const { clock } = this.options;
    const delayMs = (this.options.delayMs ?? 0) + this.findRoundTripMs(from, to) / 2;
    const arrive = (): void => {
      if (!this.isUp(from, to)) return;
      this.frames++;
      this.transports.get(to)?.onFrame(from, frame);
    };
    if (delayMs > 0) clock.after(delayMs, arrive);
    else clock.atEndOfTick(arrive);
  }

  deliverSnapshot(
    from: NodeId,
    to: NodeId,
    header: SnapshotHeader,
    chunks: AsyncIterable<Uint8Array>,
  ): Promise<TransferResult> {
    const receiver = this.isUp(from, to) ? this.transports.get(to)?.receiver : undefined;
    if (receiver === undefined) return Promise.resolve({ ok: false, reason: 'no connection' });
    if ([...this.transfers].filter((each) => each.to === to).length >= incomingSnapshotsMax)
      return Promise.resolve({ ok: false, reason: 'too many incoming snapshots at once' });
    return new Promise((resolve, reject) => {
      const transfer: SnapshotTransfer = {
        from,
        to,
        end: (result) => {
          this.transfers.delete(transfer);
          resolve(result);
        },
      };
      this.transfers.add(transfer);
      const relayed = this.wire.relayChunks(chunks, (error) => {
        this.transfers.delete(transfer);
        reject(error);
      });
      receiver.onSnapshot({
        header,
        node: from,
        chunks: this.forwardChunks(from, to, relayed),
        finish: ({ ok, reason = '' }) => {
          transfer.end({ ok, reason });
        },
      });
    });
  }

  /** Fails the snapshot transfers whose link was cut or whose node has stopped. */
  breakTransfers(): void {
    for (const { from, to, end } of Array.from(this.transfers)) {
      if (!this.isUp(from, to) || !this.isUp(to, from)) end(connectionBroken);
    }
  }

  private async *forwardChunks(
    from: NodeId,
    to: NodeId,
    chunks: AsyncIterable<Uint8Array>,
  ): AsyncGenerator<Uint8Array> {
    for await (const chunk of chunks) {
      const arrived = await this.onChunk(chunk, to);
      if (!this.isUp(from, to)) throw new SnapshotInterrupted(connectionBroken.reason);
      yield arrived;
    }
  }
}

const linkName = (from: NodeId, to: NodeId): string => `${from}>${to}`;

export class MemoryTransport implements Transport {
  receiver: TransportReceiver | undefined;
  private readonly network: MemoryNetwork;
  private readonly node: NodeId;
  private readonly clock: Clock;
  /** The messages of this tick for each peer. */
  private readonly pendingMessages = new Map<NodeId, GroupMessage[]>();
  private readonly counts = { framesOut: 0, messagesOut: 0, messagesIn: 0, messagesDropped: 0 };
  private flushScheduled = false;

  constructor(network: MemoryNetwork, node: NodeId, clock: Clock) {
    this.network = network;
    this.node = node;
    this.clock = clock;
  }

  get distanceMs(): number {
    const { network, node } = this;
    const peers = network.nodes().filter((peer) => peer !== node);
    return computeDistanceMs(peers.map((peer) => network.findRoundTripMs(node, peer)));
  }

  get isOpen(): boolean {
    return this.receiver !== undefined;
  }

  async start(receiver: TransportReceiver): Promise<void> {
    this.receiver = receiver;
    return Promise.resolve();
  }

  send(to: NodeId, message: GroupMessage): void {
    if (!this.isOpen || !this.network.isUp(this.node, to)) {
      this.counts.messagesDropped++;
    } else if (this.network.filter(this.node, to, message) === 'pass') {
      if (this.pendingMessages.get(to)?.push(message) === undefined)
        this.pendingMessages.set(to, [message]);
      this.scheduleFlush();
      this.counts.messagesOut++;
    }
  }

  sendSnapshot(
    to: NodeId,
    header: SnapshotHeader,
    chunks: AsyncIterable<Uint8Array>,
  ): Promise<TransferResult> {
    return this.network.deliverSnapshot(this.node, to, header, chunks);
  }

  peers(): readonly PeerState[] {
    return this.network
      .nodes()
      .filter((node) => node !== this.node)
      .map((node) => ({
        node,
        connected: this.network.isUp(this.node, node),
        roundTripUs: 0,
        wallMs: this.network.isUp(this.node, node) ? this.clock.wallMs() : undefined,
        level: this.network.isUp(this.node, node) ? supportedClusterLevel : undefined,
        redisAddress: undefined,
        ledShards: [],
      }));
  }

  statistics(): Readonly<Record<string, number>> {
    return { ...this.counts };
  }

  /** Stops sending and receiving, as if the process had exited. */
  async close(): Promise<void> {
    this.receiver = undefined;
    this.pendingMessages.clear();
    this.network.breakTransfers();
    return Promise.resolve();
  }

  /** Decodes a frame from the network and delivers its messages. */
  onFrame(from: NodeId, bytes: Buffer): void {
    const messages = this.network.wire.receiveMessages(bytes);
    this.counts.messagesIn += messages.length;
    this.receiver?.onMessages(from, messages);
  }

  connectionChanged(to: NodeId, connected: boolean): void {
    this.receiver?.onConnection(to, connected);
  }

  private scheduleFlush(): void {
    if (this.flushScheduled) return;
    this.flushScheduled = true;
    this.clock.atEndOfTick(() => {
      this.flushScheduled = false;
      const pending = [...this.pendingMessages];
      this.pendingMessages.clear();
      for (const [to, messages] of pending)
        for (const frame of this.network.wire.encodeFrames(messages)) {
          this.counts.framesOut++;
          this.network.deliverFrame(this.node, to, frame);
        }
    });
  }
}
