/**
 * Opens the gRPC port in one of its two configurations, which serve the same `method-table.ts`:
 *
 * - `lean`, the default. The listener in `lean/` speaks HTTP/2 itself and serves the data RPCs. It
 *   relays administration, topology watches, health and reflection to grpc-js (`lean/relay/`).
 * - `grpc-js`. The library serves every RPC, behind the guard in `grpc-js/grpc-js-listener.ts`.
 *
 * The files in this directory are common to both. Above all, `unary-call.ts` and
 * `streaming-call.ts` enforce deadlines and memory limits, whichever server carries a call.
 */
import type { AddressInfo } from 'node:net';
import type { Config } from '../../config/config.js';
import { withTimeout } from '../../runtime/waits.js';
import { GrpcJsListener } from './grpc-js/grpc-js-listener.js';
import { GrpcJsServer } from './grpc-js/grpc-js-server.js';
import type { Health } from './grpc-js/health.js';
import { LeanListener } from './lean/lean-listener.js';
import { listen, type Listener, type ListenerOptions } from './listener.js';
import type { ServerKind } from './method-table.js';
import { RequestBudget } from './request-budget.js';
import { UnaryCall } from './unary-call.js';

export interface GrpcPortOptions extends Omit<ListenerOptions, 'requestBudget'> {
  readonly server: ServerKind;
  readonly host: string;
  /** The port to listen on. 0 selects any free port. */
  readonly port: number;
}

/** Returns the server that `--http2` selects. */
export function chooseServer({ http2 }: Pick<Config, 'http2'>): ServerKind {
  return http2 === 'node' ? 'grpc-js' : 'lean';
}

export class GrpcPort {
  readonly requestBudget: RequestBudget;
  private readonly options: GrpcPortOptions;
  private readonly grpcJs: GrpcJsServer;
  private readonly listener: Listener;

  private constructor(options: GrpcPortOptions) {
    this.options = options;
    this.requestBudget = new RequestBudget(options.terms);
    const shared = { ...options, requestBudget: this.requestBudget };
    this.grpcJs = new GrpcJsServer(shared);
    this.listener = new (options.server === 'lean' ? LeanListener : GrpcJsListener)(
      shared,
      this.grpcJs,
    );
  }

  /**
   * Binds the port. If it is in use, rejects with a message that names the address and the remedy.
   */
  static async open(options: GrpcPortOptions): Promise<GrpcPort> {
    const port = new GrpcPort(options);
    try {
      await listen(port.listener.server, options);
    } catch (error) {
      await port.close(0);
      throw error;
    }
    return port;
  }

  get port(): number {
    // The cast is safe, because a listening TCP server always has an AddressInfo.
    return (this.listener.server.address() as AddressInfo).port;
  }

  get connections(): number {
    return this.listener.connections;
  }

  get health(): Health {
    return this.grpcJs.health;
  }

  /** The number of health watches beyond the first of each connection. */
  get extraHealthWatches(): number {
    return this.grpcJs.healthWatches.extraCount;
  }

  /**
   * Ends the unary calls of the connections that watch the node's health. Called when the
   * node has become unhealthy, because gRPC then avoids it for new calls, but lets the open ones wait.
   * Other clients may have no other node to try, so their calls keep waiting for a leader.
   */
  abandonCalls(message: string): void {
    for (const call of this.options.terms.deadlines.listWaiters())
      if (call instanceof UnaryCall && this.grpcJs.healthWatches.hasWatch(call.replyFlow))
        call.abandon(message);
  }

  /**
   * Stops listening, lets the calls in flight finish for up to `graceMs`, and then closes the
   * remaining connections.
   */
  async close(graceMs: number): Promise<void> {
    const { listener } = this;
    const closed = new Promise((resolve) => listener.server.close(resolve));
    listener.sendGoaway();
    await withTimeout(this.options.terms.clock, graceMs, closed, () => {
      listener.destroyConnections();
      return closed;
    });
    listener.release?.();
    this.grpcJs.close();
  }
}
