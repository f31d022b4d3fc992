/** A stand-in for a stopped node of a recording. It only shakes hands, and announces an old cluster level. */
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { connect, createServer, type Socket } from 'node:net';
import { join } from 'node:path';
import type { Topology } from '../../src/meta/topology/topology.js';
import type { LocalCluster, LocalNode } from '../../src/testing/local-cluster.js';
import { parsePort } from '../../src/testing/ports.js';
import { encodeFrame, FrameKind, FrameParser, type Frame } from '../../src/transport/frame.js';
import {
  helloCodec,
  helloReplyCodec,
  peerProtocolVersion,
  type Hello,
  type HelloReply,
} from '../../src/transport/handshake.js';

const host = '127.0.0.1';

function readFrames(socket: Socket, onFrame: (frame: Frame) => void): void {
  const parser = new FrameParser();
  socket.on('data', (chunk: Buffer) => parser.push(chunk, onFrame));
}

export class OldPeer {
  /** The kinds of the frames that each connection has brought before it ended. */
  readonly endedConnections: (readonly number[])[] = [];
  private readonly node: LocalNode;
  private readonly identity: Pick<Hello, 'clusterId' | 'nodeId' | 'directoryId' | 'level'>;
  private readonly server = createServer((socket) => this.accept(socket));

  constructor(cluster: LocalCluster, nodeId: number, level: number) {
    this.node = cluster.node(nodeId);
    const file = join(this.node.directory, 'topology.json');
    const { clusterId, nodes } = JSON.parse(readFileSync(file, 'utf8')) as Topology;
    const directoryId = nodes.find(({ id }) => id === nodeId)?.directoryId ?? '';
    this.identity = { clusterId, nodeId, directoryId: Buffer.from(directoryId, 'hex'), level };
  }

  /** Accepts every node that connects to the peer address. */
  async listen(): Promise<void> {
    await once(this.server.listen(parsePort(this.node.peerAddress), host), 'listening');
  }

  close(): void {
    this.server.close();
  }

  /** Connects to a running node, and returns its answer. */
  greet({ node: toNodeId, peerAddress }: LocalNode): Promise<HelloReply> {
    const hello = { ...this.identity, protocol: peerProtocolVersion, purpose: 'raft', toNodeId };
    const socket = connect(parsePort(peerAddress), host);
    socket.write(
      encodeFrame(FrameKind.hello, helloCodec.encode({ ...hello, clockMs: Date.now() })),
    );
    return new Promise<HelloReply>((resolve, reject) => {
      socket.on('error', reject).on('close', () => reject(new Error('the node has not answered')));
      readFrames(socket, ({ body }) => resolve(helloReplyCodec.decode(Buffer.from(body))));
    }).finally(() => socket.destroy());
  }

  private accept(socket: Socket): void {
    const kinds: number[] = [];
    // A node that rejects the reply may reset the connection, which then ends like any other.
    socket.on('error', () => socket.destroy());
    socket.on('close', () => this.endedConnections.push(kinds));
    readFrames(socket, ({ kind, body }) => {
      kinds.push(kind);
      if (kind !== FrameKind.hello) return;
      const { clockMs } = helloCodec.decode(body);
      const reply = { ...this.identity, accepted: true, code: '', message: '', clockMs };
      socket.write(encodeFrame(FrameKind.hello, helloReplyCodec.encode(reply)));
    });
  }
}
