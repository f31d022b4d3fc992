/**
 * The worker thread that runs the TCP proxies of `LoopbackNetwork`. In the main thread, any
 * synchronous call in a test (`execFileSync`, a history check) would stall all Raft traffic.
 */
import { once } from 'node:events';
import { createServer, type AddressInfo, type ListenOptions, type Socket } from 'node:net';
import { Transform, type Duplex, type TransformCallback } from 'node:stream';
import { parentPort } from 'node:worker_threads';
import { processClock } from '../../runtime/clock.js';
import { DelayLine, type Wire } from './delay-line.js';
import type { Link, LinkShape } from './network.js';
import { findSocketOwner } from './socket-owner.js';
import { relayConnection } from './relay.js';

export type ProxyRequest =
  | {
      readonly kind: 'listen';
      readonly node: number;
      readonly target: string;
      readonly at: ListenOptions;
    }
  | { readonly kind: 'register'; readonly node: number; readonly pid: number }
  | { readonly kind: 'cut'; readonly links: readonly Link[] }
  | {
      readonly kind: 'throttle';
      readonly nodes: readonly number[];
      readonly kilobitsPerSecond: number;
    }
  | { readonly kind: 'shape'; readonly links: readonly LinkShape[] }
  | { readonly kind: 'count' };

/**
 * The node id that stands for a process outside the cluster. Faults never affect its connections.
 */
const externalClientId = 0;

const nodesByPid = new Map<number, number>();
const streams = new Set<LinkStream>();
const delayLines = new Map<DelayLine, Link>();
let wires: readonly (Wire & Link)[] = [];
let cutLinks: readonly Link[] = [];
let throttled = { nodes: [] as readonly number[], kilobitsPerSecond: 0 };
let delayedChunks = 0;

/** Carries one direction of a connection, and delays its chunks while the link is cut or throttled. */
class LinkStream extends Transform {
  private readonly link: Link;
  /** At most one chunk is held, because backpressure stops the sender until that one is forwarded. */
  private held: { readonly chunk: Buffer; readonly done: TransformCallback } | undefined;
  private timer: NodeJS.Timeout | undefined;

  constructor(link: Link) {
    super();
    this.link = link;
    streams.add(this);
  }

  override _transform(chunk: Buffer, _encoding: BufferEncoding, done: TransformCallback): void {
    this.held = { chunk, done };
    if (this.isCut() || this.isThrottled()) delayedChunks++;
    this.scheduleHeldChunk();
  }

  override _destroy(error: Error | null, done: (error: Error | null) => void): void {
    clearTimeout(this.timer);
    streams.delete(this);
    done(error);
  }

  /** Decides when the held chunk is forwarded. Called again whenever the faults change. */
  scheduleHeldChunk(): void {
    clearTimeout(this.timer);
    const { held } = this;
    if (held === undefined || this.isCut()) return;
    const forward = (): void => {
      this.held = undefined;
      held.done(null, held.chunk);
    };
    if (this.isThrottled())
      this.timer = setTimeout(forward, (held.chunk.byteLength * 8) / throttled.kilobitsPerSecond);
    else forward();
  }

  private isCut(): boolean {
    return cutLinks.some(({ from, to }) => from === this.link.from && to === this.link.to);
  }

  private isThrottled(): boolean {
    return this.link.to !== externalClientId && throttled.nodes.includes(this.link.from);
  }
}

function findWire(link: Link): Wire | undefined {
  return wires.find(({ from, to }) => from === link.from && to === link.to);
}

/** Creates one direction of a connection. The delay comes first, so that a cut also stops the bytes in transit. */
function createStages(link: Link): readonly Duplex[] {
  const line = new DelayLine(processClock, Math.random);
  line.setWire(findWire(link));
  delayLines.set(line, link);
  line.on('close', () => delayLines.delete(line));
  return [line, new LinkStream(link)];
}

function findCallingNode({ remotePort = 0, localPort = 0 }: Socket): number {
  if (nodesByPid.size === 0) return externalClientId;
  const pid = findSocketOwner([...nodesByPid.keys()], remotePort, localPort);
  return pid === undefined ? externalClientId : (nodesByPid.get(pid) ?? externalClientId);
}

/** Returns the port of the new proxy. */
async function startProxy(node: number, target: string, at: ListenOptions): Promise<number> {
  const server = createServer((incoming) => {
    const caller = findCallingNode(incoming);
    const requests = createStages({ from: caller, to: node });
    const replies = createStages({ from: node, to: caller });
    relayConnection(incoming, target, { requests, replies });
  });
  await once(server.listen(at), 'listening');
  return (server.address() as AddressInfo).port;
}

/** Returns the proxy's port for `listen`, and the number of delayed chunks for every other request. */
async function handleRequest(request: ProxyRequest): Promise<number> {
  switch (request.kind) {
    case 'listen':
      return startProxy(request.node, request.target, request.at);
    case 'register':
      for (const [pid, node] of nodesByPid) if (node === request.node) nodesByPid.delete(pid);
      nodesByPid.set(request.pid, request.node);
      return delayedChunks;
    case 'count':
      return delayedChunks;
    case 'shape':
      wires = request.links.map((link) => ({ ...link, freeAtMs: 0 }));
      for (const [line, link] of delayLines) line.setWire(findWire(link));
      return delayedChunks;
    case 'cut':
      cutLinks = request.links;
      break;
    case 'throttle':
      throttled = request;
      break;
  }
  for (const stream of streams) stream.scheduleHeldChunk();
  return delayedChunks;
}

// A rejection terminates the worker, and `LoopbackNetwork` then fails every request with that error.
parentPort?.on('message', ({ id, request }: { id: number; request: ProxyRequest }) => {
  void handleRequest(request).then((result) => parentPort?.postMessage({ id, result }));
});
