/**
 * Serves the HTTP port: `/healthz` and `/readyz` for probes and load balancers, and the paths that
 * are mounted on it, such as `/metrics`. The port opens before the rest of the node, so that probes
 * can tell a node that waits or recovers from a dead one.
 */
import { createServer, type IncomingMessage, type Server, type ServerResponse } from 'node:http';
import type { AddressInfo, Server as NetServer, Socket } from 'node:net';
import { tlsRequiredMessage, type TlsPorts } from '../../auth/accept.js';
import type { ConnectionBudget } from '../../auth/connection-budget.js';
import type { Address } from '../../config/address.js';
import { formatAddress, toListenOptions } from '../../config/address.js';
import { messageOf } from '../../runtime/errors.js';
import type { Metrics } from '../../observe/metrics.js';

export type HttpHandler = (
  request: IncomingMessage,
  response: ServerResponse,
) => void | Promise<void>;

export interface HttpEndpointOptions {
  readonly address: Address;
  /** The TLS settings. Without them the port accepts only plaintext. */
  readonly tls?: TlsPorts | undefined;
  /**
   * The node's connection budget. HTTP connections always count as unauthenticated and can be
   * evicted, because scrapers and probes simply reconnect.
   */
  readonly budget?: ConnectionBudget;
}

const tlsRequiredResponse = `HTTP/1.1 400 Bad Request\r\nconnection: close\r\n\r\n${tlsRequiredMessage}: use https\n`;

/**
 * The maximum number of unanswered HTTP requests per connection. One socket read can deliver
 * thousands of pipelined requests, and each holds a few KiB until its response is read.
 */
const pipelinedRequestsMax = 16;

/** Closes any connection that has too many unanswered pipelined requests. */
function limitPipelining(server: Server): void {
  const unanswered = new WeakMap<Socket, number>();
  const count = (socket: Socket, change: number): number => {
    const requests = (unanswered.get(socket) ?? 0) + change;
    unanswered.set(socket, requests);
    return requests;
  };
  server.on('request', ({ socket }, response) => {
    response.once('close', () => count(socket, -1));
    if (count(socket, 1) > pipelinedRequestsMax) socket.destroy();
  });
}

export class HttpEndpoint {
  /**
   * Returns the reason why the node cannot serve requests now, or undefined if it is ready. The
   * node replaces this function as its start proceeds.
   */
  notReadyReason: () => string | undefined = () => 'the node is starting';
  /** The server that owns the listening socket: the HTTP server itself, or its TLS front end. */
  private readonly listeningServer: NetServer;
  private readonly sockets = new Set<Socket>();
  private readonly handlersByPath = new Map<string, HttpHandler>();

  private constructor(tls: TlsPorts | undefined) {
    const server = createServer((request, response) => {
      this.route(request, response).catch((error: unknown) => {
        if (response.headersSent) response.destroy();
        else sendText(response, 500, messageOf(error));
      });
    });
    this.listeningServer =
      tls?.createListener(server, {
        sockets: { noDelay: true },
        callers: 'browsers',
        refusal: tlsRequiredResponse,
      }) ?? server;
    limitPipelining(server);
    server.on('connection', (socket: Socket) => {
      this.sockets.add(socket);
      socket.once('close', () => this.sockets.delete(socket));
    });
  }

  /**
   * Starts the HTTP server. If the port is in use, rejects with a message that names the address
   * and the remedy.
   */
  static async open({ address, tls, budget }: HttpEndpointOptions): Promise<HttpEndpoint> {
    const endpoint = new HttpEndpoint(tls);
    budget?.watch(endpoint.listeningServer);
    await new Promise<void>((resolve, reject) => {
      // Keep this listener attached, so that a later accept error, such as running out of file
      // descriptors, does not crash the process.
      endpoint.listeningServer.on('error', (error: NodeJS.ErrnoException) => {
        const problem =
          error.code === 'EADDRINUSE'
            ? 'is in use by another process: stop it, or choose another port with --http-address'
            : `cannot be opened (${error.message}): use an address of this machine, or --advertise-host with --listen-host`;
        reject(new Error(`HTTP address ${formatAddress(address)} ${problem}`, { cause: error }));
      });
      endpoint.listeningServer.listen(toListenOptions(address), resolve);
    });
    return endpoint;
  }

  /** Routes a path such as `/ui`, and all paths below it, to `handler`, replacing an earlier one. */
  mount(path: string, handler: HttpHandler): void {
    this.handlersByPath.set(path, handler);
  }

  get port(): number {
    // The cast is safe, because a listening TCP server always has an AddressInfo.
    return (this.listeningServer.address() as AddressInfo).port;
  }

  close(): Promise<void> {
    return new Promise((resolve) => {
      this.listeningServer.close(() => {
        resolve();
      });
      for (const socket of this.sockets) socket.destroy();
    });
  }

  private async route(request: IncomingMessage, response: ServerResponse): Promise<void> {
    // Scrapers and probes may add a query string, which is ignored.
    const path = (request.url ?? '/').replace(/\?.*$/s, '');
    const handler = this.handlersByPath.get(path.split('/', 2).join('/'));
    if (handler !== undefined) await handler(request, response);
    else if (path === '/healthz') sendText(response, 200, 'ok');
    else if (path === '/readyz' || path === '/metrics') {
      // Until `/metrics` is mounted, it fails for the same reason as `/readyz`.
      const reason = this.notReadyReason();
      sendText(response, reason === undefined ? 200 : 503, reason ?? 'ready');
    } else {
      const paths = [...this.handlersByPath.keys(), '/healthz', '/readyz'];
      sendText(response, 404, `see ${paths.join(', ')}`);
    }
  }
}

/**
 * Creates the handler of `/metrics`. `authenticate` throws if the sender of a request may not read
 * the metrics.
 */
export function createMetricsHandler(
  metrics: Metrics,
  authenticate: (request: IncomingMessage) => void,
): HttpHandler {
  return async (request, response) => {
    try {
      authenticate(request);
    } catch (error) {
      // This header makes browsers prompt for credentials; the password is the token.
      response.setHeader('www-authenticate', 'Basic realm="quorate"');
      sendText(response, 401, messageOf(error));
      return;
    }
    const text = await metrics.text();
    response.writeHead(200, { 'content-type': metrics.contentType }).end(text);
  };
}

function sendText(response: ServerResponse, status: number, text: string): void {
  // The text may quote a peer, so browsers must not guess another content type.
  const headers = { 'content-type': 'text/plain', 'x-content-type-options': 'nosniff' };
  response.writeHead(status, headers).end(`${text}\n`);
}
