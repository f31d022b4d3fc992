/**
 * Fixtures for transport tests: nodes on loopback sockets, raw peers that a test controls byte by
 * byte, and a proxy that can cut, blackhole or corrupt a connection.
 */
import { createServer, connect, type AddressInfo, type Server, type Socket } from 'node:net';
import type { Dial } from '../../src/runtime/network/dial.js';
import { groupId, nodeId, replicaId, type Message, type NodeId } from '../../raft/index.js';
import type { TlsPorts } from '../../src/auth/accept.js';
import { supportedClusterLevel } from '../../src/config/level.js';
import { systemClock, type Clock } from '../../src/runtime/clock.js';
import type { CallHandlers } from '../../src/transport/call-channel.js';
import { FrameKind, FrameParser, encodeFrame, type Frame } from '../../src/transport/frame.js';
import {
  helloCodec,
  helloReplyCodec,
  type ClusterCheck,
  type DirectoryRegistry,
  type Hello,
  type HelloReply,
} from '../../src/transport/handshake.js';
import type { ConnectionLimits, PeerAddress } from '../../src/transport/outgoing-connection.js';
import { TcpTransport } from '../../src/transport/tcp-transport.js';
import type {
  GroupMessage,
  IncomingSnapshot,
  TransportReceiver,
} from '../../src/transport/transport.js';
import type { ManualClock } from '../support/manual-clock.js';

export const host = '127.0.0.1';
export const clusterId = 'c1';
export const directoryOf = (node: number): Buffer => Buffer.alloc(16, node);

/**
 * Pings and reconnects are frequent, but no timeout expires within a test. A test of a timeout
 * passes a manual clock to its nodes.
 */
export const testLimits: ConnectionLimits = {
  queueBytesMax: 64 * 1024 * 1024,
  handshakeMsMax: 60_000,
  pingEveryMs: 25,
  silenceMsMax: 60_000,
  snapshotStallMsMax: 60_000,
  reconnectMsMin: 5,
  reconnectMsMax: 80,
};

/**
 * Waits up to 25 seconds for a condition, and otherwise fails with its description and the state.
 */
export async function until(
  what: string,
  condition: () => boolean,
  state: () => unknown = () => '',
): Promise<void> {
  const deadline = Date.now() + 25_000;
  while (!condition()) {
    if (Date.now() > deadline) throw new Error(`never: ${what} ${JSON.stringify(state())}`);
    await new Promise((resolve) => setTimeout(resolve, 2));
  }
}

/** Works like `until`, but advances the clock by one ping interval after each failed check. */
export function advanceUntil(
  clock: ManualClock,
  what: string,
  condition: () => boolean,
): Promise<void> {
  return until(what, () => {
    if (condition()) return true;
    clock.jump(testLimits.pingEveryMs);
    return false;
  });
}

/** Counts the open sockets of this process, including both ends of each connection. */
export const openSockets = (): number =>
  process.getActiveResourcesInfo().filter((name) => name === 'TCPSocketWrap').length;

export class TestReceiver implements TransportReceiver {
  readonly frames: (readonly GroupMessage[])[] = [];
  readonly connections: { readonly node: number; readonly connected: boolean }[] = [];
  readonly snapshots: IncomingSnapshot[] = [];
  readonly stallNotices: NodeId[] = [];
  onFrame: () => void = () => undefined;

  onMessages(_from: NodeId, messages: readonly GroupMessage[]): void {
    this.frames.push(messages);
    this.onFrame();
  }

  onStallNotice(from: NodeId): void {
    this.stallNotices.push(from);
  }

  onSnapshot(incoming: IncomingSnapshot): void {
    this.snapshots.push(incoming);
  }

  onConnection(node: NodeId, connected: boolean): void {
    this.connections.push({ node, connected });
  }

  get messages(): readonly GroupMessage[] {
    return this.frames.flat();
  }

  /** The number of lost connections, across all peers. */
  get breaks(): number {
    return this.connections.filter(({ connected }) => !connected).length;
  }
}

/** An in-memory registry of the directory id of each node. */
export class TestRegistry implements DirectoryRegistry {
  readonly directories = new Map<number, Uint8Array>();
  full = false;

  findDirectoryId(node: number): Uint8Array | undefined {
    return this.directories.get(node);
  }

  remember(node: number, directoryId: Uint8Array): void {
    if (this.full) throw new Error('ENOSPC');
    this.directories.set(node, Buffer.from(directoryId));
  }
}

export interface NodeOptions {
  readonly port?: number;
  readonly limits?: Partial<ConnectionLimits>;
  readonly clock?: Clock;
  readonly clusterId?: string;
  readonly cluster?: ClusterCheck;
  readonly directoryId?: Uint8Array;
  /** The highest cluster level that the node supports. */
  readonly level?: number;
  readonly registry?: TestRegistry;
  /**
   * The ports of the node's peers, which are its only known nodes. Port 1 means that a peer is not
   * running.
   */
  readonly peers?: Readonly<Record<number, number>>;
  /** The peer ports as given on the command line. */
  readonly startPeers?: Readonly<Record<number, number>>;
  readonly dial?: Dial;
  readonly tls?: TlsPorts;
  readonly callHandlers?: CallHandlers | undefined;
}

export class TestNode {
  readonly id: NodeId;
  readonly receiver = new TestReceiver();
  readonly registry: TestRegistry;
  readonly lines: { readonly level: string; readonly text: string }[] = [];
  readonly transport: TcpTransport;
  /** The addresses of the peers. A change takes effect with the next connection. */
  readonly addresses: Map<NodeId, PeerAddress>;

  constructor(id: number, options: NodeOptions) {
    this.id = nodeId(id);
    this.registry = options.registry ?? new TestRegistry();
    this.addresses = new Map(
      Object.entries(options.peers ?? {}).map(([node, port]) => [
        nodeId(Number(node)),
        { host, port },
      ]),
    );
    this.transport = new TcpTransport({
      own: {
        clusterId: options.clusterId ?? clusterId,
        nodeId: this.id,
        directoryId: options.directoryId ?? directoryOf(id),
        level: options.level ?? supportedClusterLevel,
      },
      listen: { host, port: options.port ?? 0 },
      peers: this.addresses,
      startPeers: new Map(
        Object.entries(options.startPeers ?? {}).map(([node, port]) => [
          nodeId(Number(node)),
          { host, port },
        ]),
      ),
      clock: options.clock ?? systemClock,
      log: (level, fields, message) => {
        this.lines.push({ level, text: `${message} ${JSON.stringify(fields)}` });
      },
      registry: this.registry,
      cluster: options.cluster,
      dial: options.dial,
      tls: options.tls,
      limits: { ...testLimits, ...options.limits },
    });
    this.transport.callHandlers = options.callHandlers;
  }

  get port(): number {
    return this.transport.port;
  }

  isConnected(to: number): boolean {
    return this.transport.peers().some(({ node, connected }) => node === to && connected);
  }

  figure(name: string): number {
    return this.transport.statistics()[name] ?? 0;
  }

  send(to: number, group: number, message: Message): void {
    this.transport.send(nodeId(to), { group: groupId(group), generation: 0, message });
  }
}

/** One end of a peer connection, controlled by the test. */
export class RawPeer {
  readonly frames: Frame[] = [];
  closed = false;
  readonly socket: Socket;
  private readonly parser = new FrameParser();

  constructor(socket: Socket, onFrame: (frame: Frame) => void = () => undefined) {
    this.socket = socket;
    socket.on('data', (piece) => {
      this.parser.push(piece, (frame) => {
        this.frames.push(frame);
        onFrame(frame);
      });
    });
    socket.on('error', () => undefined);
    socket.on('close', () => (this.closed = true));
  }

  send(kind: number, rest: Uint8Array = Buffer.alloc(0)): void {
    this.socket.write(encodeFrame(kind as FrameKind, rest));
  }

  hello(fields: Partial<Hello> = {}): void {
    const hello = {
      protocol: 3,
      clusterId,
      nodeId: 2,
      toNodeId: 1,
      directoryId: directoryOf(2),
      purpose: 'raft',
      level: supportedClusterLevel,
      clockMs: Date.now(),
      ...fields,
    };
    this.send(FrameKind.hello, helloCodec.encode(hello));
  }

  /** Waits for the first frame, and decodes it as a handshake reply. */
  async reply(): Promise<HelloReply> {
    await until('a reply to the hello', () => this.frames.length > 0 || this.closed);
    return helloReplyCodec.decode(this.frames[0]?.body ?? Buffer.alloc(0));
  }
}

/** A server that impersonates node 2 and misbehaves as the test directs. */
export class FakePeer {
  readonly server: Server;
  readonly peers: RawPeer[] = [];
  reply: Partial<HelloReply> = {};
  /** If true, the fake peer replies to hellos. The next flag does the same for pings. */
  greets = true;
  answers = true;

  constructor() {
    this.server = createServer((socket) => {
      const peer = new RawPeer(socket, (frame) => {
        this.onFrame(peer, frame);
      });
      this.peers.push(peer);
    });
  }

  get port(): number {
    return (this.server.address() as AddressInfo).port;
  }

  private onFrame(peer: RawPeer, { kind, body: rest }: Frame): void {
    const reply: HelloReply = {
      accepted: true,
      code: '',
      message: '',
      nodeId: 2,
      directoryId: directoryOf(2),
      clockMs: 0,
      level: supportedClusterLevel,
      ...this.reply,
    };
    if (kind === FrameKind.hello && this.greets)
      peer.send(FrameKind.hello, helloReplyCodec.encode(reply));
    // The zeros stand for the peer's clock, a disk that has room, and an empty Redis address.
    if (kind === FrameKind.ping && this.answers)
      peer.send(FrameKind.pong, Buffer.concat([rest, Buffer.alloc(8 + 1 + 2)]));
  }
}

/** A TCP proxy to a port. Data sent towards that port passes through `damage`. */
export class Wire {
  readonly server: Server;
  damage: (piece: Buffer) => Buffer = (piece) => piece;
  /** If true, the proxy forwards nothing in either direction but keeps its connections open. */
  silent = false;
  private readonly ends = new Set<Socket>();

  constructor(toPort: () => number) {
    this.server = createServer((near) => {
      const far = connect({ host, port: toPort() });
      this.join(near, far, (piece) => this.damage(piece));
      this.join(far, near, (piece) => piece);
    });
  }

  get port(): number {
    return (this.server.address() as AddressInfo).port;
  }

  /** Closes all connections through this proxy. */
  cut(): void {
    for (const end of this.ends) end.destroy();
  }

  private join(from: Socket, to: Socket, through: (piece: Buffer) => Buffer): void {
    this.ends.add(from);
    from.on('error', () => undefined);
    from.on('close', () => {
      this.ends.delete(from);
      if (!this.silent) to.destroy();
    });
    from.on('data', (piece) => {
      if (this.silent) return;
      // Propagate backpressure, so that the proxy buffers nothing.
      if (!to.write(through(piece))) {
        from.pause();
        to.once('drain', () => from.resume());
      }
    });
  }
}

/** Owns the nodes, peers and proxies of one test, and closes them together. */
export class Stage {
  private readonly closings: (() => Promise<unknown>)[] = [];

  async node(id: number, options: NodeOptions = {}): Promise<TestNode> {
    const node = new TestNode(id, options);
    this.closings.push(() => node.transport.close());
    await node.transport.start(node.receiver);
    return node;
  }

  /** Starts nodes 1 and 2, connected in both directions. */
  async pair(limits: Partial<ConnectionLimits> = {}): Promise<readonly [TestNode, TestNode]> {
    const one = await this.node(1, { limits, peers: { 2: 1 } });
    const two = await this.node(2, { limits, peers: { 1: one.port } });
    one.addresses.set(two.id, { host, port: two.port });
    await until('both are connected', () => one.isConnected(2) && two.isConnected(1));
    return [one, two];
  }

  async rawPeer(port: number): Promise<RawPeer> {
    const socket = connect({ host, port, noDelay: true });
    this.closings.push(() => Promise.resolve(socket.destroy()));
    const peer = new RawPeer(socket);
    await until('connected', () => !socket.connecting);
    return peer;
  }

  async fakePeer(): Promise<FakePeer> {
    const fake = new FakePeer();
    await this.listen(fake.server, () => {
      for (const { socket } of fake.peers) socket.destroy();
    });
    return fake;
  }

  async wire(toPort: () => number): Promise<Wire> {
    const wire = new Wire(toPort);
    await this.listen(wire.server, () => {
      wire.cut();
    });
    return wire;
  }

  async close(): Promise<void> {
    for (const closing of this.closings.reverse()) await closing();
  }

  private async listen(server: Server, cut: () => void): Promise<void> {
    await new Promise<void>((resolve) => server.listen(0, host, resolve));
    this.closings.push(async () => {
      cut();
      await new Promise((resolve) => server.close(resolve));
    });
  }
}

/** Creates a heartbeat that is identified by its commit index. */
export function numbered(commit: number): Message {
  const [from, to] = [replicaId(1), replicaId(2)];
  return { type: 'heartbeat', from, to, term: 1, commit, round: 0, quiet: false };
}

/** Creates an append with one entry of the given size. */
export function bulky(bytes: number, index = 1): Message {
  const entry = { index, term: 1, kind: 1, data: Buffer.alloc(bytes, index) } as const;
  const [from, to] = [replicaId(1), replicaId(2)];
  return {
    type: 'append',
    from,
    to,
    term: 1,
    prevIndex: index - 1,
    prevTerm: 1,
    commit: 0,
    entries: [entry],
  };
}

export const numberOf = ({ message }: GroupMessage): number =>
  message.type === 'heartbeat' ? message.commit : -1;

export const atEndOfTick = (): Promise<void> => new Promise((resolve) => setImmediate(resolve));
