/**
 * Serves the HTTP port: `/metrics` for Prometheus, and `/healthz` and `/readyz` for load balancers.
 */
import { createServer, type Server } from 'node:http';
import type { AddressInfo, Server as NetServer, Socket } from 'node:net';
import { tlsRequiredMessage, type TlsPorts } from '../../auth/accept.js';
import type { ConnectionBudget } from '../../auth/connection-budget.js';
import type { Address } from '../../config/address.js';
import { formatAddress } from '../../config/address.js';
import { messageOf } from '../../errors.js';
import type { Metrics } from '../../observe/metrics.js';

export interface HttpEndpointOptions {
  readonly address: Address;
  readonly metrics: Metrics;
  /** Returns the reason why the node cannot serve requests now, or undefined if it is ready. */
  readonly notReadyReason: () => string | undefined;
  /**
   * Checks the `authorization` header of a metrics request. Throws KvError if permissions are
   * enabled and the user is unknown.
   */
  readonly authenticate: (authorization: string | undefined) => void;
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
  /** The server that owns the listening socket: the HTTP server itself, or its TLS front end. */
  private readonly listeningServer: NetServer;
  private readonly sockets = new Set<Socket>();

  private constructor(server: Server, tls: TlsPorts | undefined) {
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
  static async open({
    address,
    metrics,
    notReadyReason,
    authenticate,
    tls,
    budget,
  }: HttpEndpointOptions): Promise<HttpEndpoint> {
    const handleRequest = async (
      path: string,
      authorization: string | undefined,
    ): Promise<{ status: number; type: string; body: string }> => {
      const plain = (status: number, body: string) => ({
        status,
        type: 'text/plain',
        body: `${body}\n`,
      });
      if (path === '/metrics') {
        try {
          authenticate(authorization);
        } catch (error) {
          return plain(401, messageOf(error));
        }
        return { status: 200, type: metrics.contentType, body: await metrics.text() };
      }
      // /healthz reports that the process responds. /readyz reports that the node can serve reads
      // and writes, locally or by forwarding.
      if (path === '/healthz') return plain(200, 'ok');
      if (path === '/readyz') {
        const reason = notReadyReason();
        return reason === undefined ? plain(200, 'ready') : plain(503, reason);
      }
      return plain(404, 'see /metrics, /healthz, /readyz');
    };
    const server = createServer((request, response) => {
      handleRequest(stripQuery(request.url), request.headers.authorization).then(
        ({ status, type, body }) => {
          // This header makes browsers prompt for credentials; the password is the token.
          if (status === 401) response.setHeader('www-authenticate', 'Basic realm="quorate"');
          response.writeHead(status, { 'content-type': type }).end(body);
        },
        (error: unknown) => response.writeHead(500).end(`${String(error)}\n`),
      );
    });
    const endpoint = new HttpEndpoint(server, tls);
    budget?.watch(endpoint.listeningServer);
    await new Promise<void>((resolve, reject) => {
      // Keep this listener attached, so that a later accept error, such as running out of file
      // descriptors, does not crash the process.
      endpoint.listeningServer.on('error', (error: NodeJS.ErrnoException) => {
        reject(
          error.code === 'EADDRINUSE'
            ? new Error(
                `HTTP address ${formatAddress(address)} is in use by another process: ` +
                  'stop it, or choose another port with --http-address',
                { cause: error },
              )
            : error,
        );
      });
      endpoint.listeningServer.listen({ host: address.host, port: address.port }, resolve);
    });
    return endpoint;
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
}

/** Removes the query string from a URL. Scrapers and probes may add one, and it is ignored. */
function stripQuery(target = '/'): string {
  return target.replace(/\?.*$/s, '');
}
