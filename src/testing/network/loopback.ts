/**
 * Injects network faults without root, with TCP proxies on loopback. Each node advertises two proxies
 * in place of its client and peer ports, and /proc tells a proxy which node has connected to it.
 *
 * A cut link buffers its bytes and delivers them when it is healed, as TCP retransmission would. For
 * example, cutting 1 -> 2 stalls what node 1 sends to node 2, while 2 -> 1 and all clients still work.
 */
import { existsSync } from 'node:fs';
import { extname, join } from 'node:path';
import { Worker } from 'node:worker_threads';
import { host, parsePort } from '../ports.js';
import {
  FaultUnavailableError,
  type Link,
  type LinkShape,
  type ListenAddresses,
  type NodeAddresses,
  type ShapedNetwork,
} from './network.js';
import type { ProxyRequest } from './proxy-worker.js';

const workerPath = join(import.meta.dirname, `proxy-worker${extname(import.meta.filename)}`);

/** The proxies of a joining node listen on this second loopback address, with the node's own ports. */
const joiningProxyHost = '127.0.0.2';

interface PendingRequest {
  readonly resolve: (result: number) => void;
  readonly reject: (error: Error) => void;
}

export class LoopbackNetwork implements ShapedNetwork {
  readonly kind = 'loopback';
  /** The reason why this machine cannot cut links, or undefined if it can. */
  readonly cannotCut: string | undefined;
  /** The reason why this machine cannot limit bandwidth, or undefined if it can. */
  readonly cannotSlow: string | undefined;
  /** The reason why this network can never simulate packet loss. */
  readonly cannotLose = 'a proxy cannot drop packets: that needs namespaces (root, or unshare -Ur)';
  /** The worker must not inherit Node.js options: `--input-type`, for example, would make it fail. */
  private readonly worker = new Worker(workerPath, { execArgv: [] });
  private readonly pending = new Map<number, PendingRequest>();
  private nextId = 0;
  private failure: Error | undefined;

  constructor(hasProc = existsSync('/proc/net/tcp')) {
    this.cannotCut = hasProc ? undefined : 'network faults need /proc, which only Linux has';
    this.cannotSlow = this.cannotCut;
    this.worker.on('message', ({ id, result }: { id: number; result: number }) => {
      this.pending.get(id)?.resolve(result);
      this.pending.delete(id);
    });
    this.worker.on('error', (error) => {
      this.failRequests(new Error('the network proxies have failed', { cause: error }));
    });
  }

  async attachNode(node: number, proposed: ListenAddresses, joins = false): Promise<NodeAddresses> {
    const openProxy = async (target: string): Promise<string> => {
      const at = joins ? { host: joiningProxyHost, port: parsePort(target) } : { host, port: 0 };
      return `${at.host}:${await this.request({ kind: 'listen', node, target, at })}`;
    };
    return {
      ...proposed,
      advertisedClientAddress: await openProxy(proposed.clientAddress),
      advertisedPeerAddress: await openProxy(proposed.peerAddress),
    };
  }

  /** Returns no wrapper command, because nodes on loopback run directly. */
  commandPrefix(): readonly string[] {
    return [];
  }

  registerProcess(node: number, pid: number): void {
    // Without registered processes, the proxies treat every connection as a client's and skip /proc.
    if (this.cannotCut === undefined) this.send({ kind: 'register', node, pid });
  }

  async cut(links: readonly Link[]): Promise<void> {
    if (links.length > 0 && this.cannotCut !== undefined)
      throw new FaultUnavailableError(this.cannotCut);
    await this.request({ kind: 'cut', links });
  }

  dropPackets(): Promise<void> {
    return Promise.reject(new FaultUnavailableError(this.cannotLose));
  }

  async throttle(nodes: readonly number[], kilobitsPerSecond: number): Promise<void> {
    if (nodes.length > 0 && this.cannotSlow !== undefined)
      throw new FaultUnavailableError(this.cannotSlow);
    await this.request({ kind: 'throttle', nodes, kilobitsPerSecond });
  }

  async shape(links: readonly LinkShape[]): Promise<void> {
    if (links.length > 0 && this.cannotSlow !== undefined)
      throw new FaultUnavailableError(this.cannotSlow);
    await this.request({ kind: 'shape', links });
  }

  /** Counts the stream chunks that faults have delayed so far. */
  countAffected(): Promise<number> {
    return this.request({ kind: 'count' });
  }

  async close(): Promise<void> {
    this.failRequests(new Error('the network is closed'));
    await this.worker.terminate();
  }

  private send(request: ProxyRequest): number {
    const id = this.nextId++;
    this.worker.postMessage({ id, request });
    return id;
  }

  private request(request: ProxyRequest): Promise<number> {
    return new Promise((resolve, reject) => {
      if (this.failure === undefined) this.pending.set(this.send(request), { resolve, reject });
      else reject(this.failure);
    });
  }

  private failRequests(error: Error): void {
    this.failure ??= error;
    for (const { reject } of this.pending.values()) reject(this.failure);
    this.pending.clear();
  }
}
