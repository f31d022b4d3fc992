/** The HTTP port: metrics for machines, health for load balancers. */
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
  /** Reason why the node cannot serve now; undefined if it can. */
  readonly notReady: () => string | undefined;
  /** Throws KvError for an unknown user, where users need rights. `authorization`: the header. */
  readonly admit: (authorization: string | undefined) => void;
  /** Left out: the port takes no TLS. */
  readonly tls?: TlsPorts | undefined;
  /** Connections to this port stay anonymous there: a scraper or probe connects again. */
  readonly budget?: ConnectionBudget;
}

const refusal = `HTTP/1.1 400 Bad Request\r\nconnection: close\r\n\r\n${tlsRequiredMessage}: use https\n`;

/** One read can bring thousands of pipelined requests, and each holds some KiB until its client takes the answer. */
const pipelinedMax = 16;

/** Closes a connection that has too many requests without an answer. */
function limitPipelining(server: Server): void {
  const unanswered = new WeakMap<Socket, number>();
  const count = (socket: Socket, change: number): number => {
    const requests = (unanswered.get(socket) ?? 0) + change;
    unanswered.set(socket, requests);
    return requests;
  };
  server.on('request', ({ socket }, response) => {
    response.once('close', () => count(socket, -1));
    if (count(socket, 1) > pipelinedMax) socket.destroy();
  });
}

export class HttpEndpoint {
  /** Listens. */
  private readonly front: NetServer;
  private readonly sockets = new Set<Socket>();

  private constructor(server: Server, tls: TlsPorts | undefined) {
    this.front =
      tls?.createListener(server, { sockets: { noDelay: true }, callers: 'browsers', refusal }) ??
      server;
    limitPipelining(server);
    server.on('connection', (socket: Socket) => {
      this.sockets.add(socket);
      socket.once('close', () => this.sockets.delete(socket));
    });
  }

  /** Rejects when the port is taken, with the address and the remedy in the message. */
  static async open({
    address,
    metrics,
    notReady,
    admit,
    tls,
    budget,
  }: HttpEndpointOptions): Promise<HttpEndpoint> {
    const answer = async (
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
          admit(authorization);
        } catch (error) {
          return plain(401, messageOf(error));
        }
        return { status: 200, type: metrics.contentType, body: await metrics.text() };
      }
      // Alive: the process answers. Ready: it can serve reads and writes, here or by forwarding.
      if (path === '/healthz') return plain(200, 'ok');
      if (path === '/readyz') {
        const reason = notReady();
        return reason === undefined ? plain(200, 'ready') : plain(503, reason);
      }
      return plain(404, 'see /metrics, /healthz, /readyz');
    };
    const server = createServer((request, response) => {
      answer(pathOf(request.url), request.headers.authorization).then(
        ({ status, type, body }) => {
          // Browsers then ask for a name and a password: the token.
          if (status === 401) response.setHeader('www-authenticate', 'Basic realm="quorate"');
          response.writeHead(status, { 'content-type': type }).end(body);
        },
        (error: unknown) => response.writeHead(500).end(`${String(error)}\n`),
      );
    });
    const endpoint = new HttpEndpoint(server, tls);
    budget?.watch(endpoint.front);
    await new Promise<void>((resolve, reject) => {
      // Stays: a connection that cannot be accepted (no file descriptors) must not end the process.
      endpoint.front.on('error', (error: NodeJS.ErrnoException) => {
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
      endpoint.front.listen({ host: address.host, port: address.port }, resolve);
    });
    return endpoint;
  }

  get port(): number {
    // A TCP server that listens has an AddressInfo, never a path.
    return (this.front.address() as AddressInfo).port;
  }

  close(): Promise<void> {
    return new Promise((resolve) => {
      this.front.close(() => {
        resolve();
      });
      for (const socket of this.sockets) socket.destroy();
    });
  }
}

/** Scrapers and probes may add a query, which says nothing here. */
function pathOf(target = '/'): string {
  return target.replace(/\?.*$/s, '');
}
