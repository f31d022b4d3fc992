/**
 * Serves `/ui/` on the HTTP port: the files of the page, and the JSON API of protocol.ts. It works
 * from the moment the port opens, and reports why the node waits until there is a cluster.
 */
import type { IncomingMessage, ServerResponse } from 'node:http';
import { join } from 'node:path';
import type { Config } from '../config/config.js';
import { authorizeRpc } from '../router/admission/rpc-permissions.js';
import { ApiError, toApiError } from './api-error.js';
import type { ClusterSource } from './cluster-source.js';
import {
  checkHost,
  checkSameOrigin,
  describeSession,
  identifyViewer,
  requireMode,
  securityHeaders,
  type HostNames,
  type Viewer,
} from './guards.js';
import { encodeJson, encodeText, loadAssets, readJson, type Body } from './http-body.js';
import type { ErrorReply, Waiting } from './protocol.js';
import { busyError } from './request-limit.js';
import { createRoutes, type Route, type RouteOptions } from './routes.js';
import { readSocketHost } from '../config/address.js';

/** The limit for API requests whose reply has not been sent completely. */
export const openRequestsMax = 256;
/** A request that takes longer, for example because its sender stalls, loses its connection. */
export const requestMsMax = 30_000;

export interface DashboardOptions extends RouteOptions {
  readonly config: RouteOptions['config'] & Pick<Config, 'clusterId'>;
  /** The value of --dashboard. By default the mode depends on whether permissions are enabled. */
  readonly mode: Viewer['mode'] | undefined;
  readonly hosts: HostNames;
  /** Returns the reason why the node is not ready. */
  readonly notReadyReason: () => string | undefined;
}

export class Dashboard {
  private readonly options: DashboardOptions;
  private source: ClusterSource | undefined;
  private routes: ReadonlyMap<string, Route> = new Map();
  private assets: Promise<ReadonlyMap<string, Body>> | undefined;
  private readonly openResponses = new Set<ServerResponse>();

  constructor(options: DashboardOptions) {
    this.options = options;
  }

  /** Called when the node has started. */
  attach(source: ClusterSource): void {
    this.source = source;
    this.routes = new Map(Object.entries(createRoutes(source, this.options)));
  }

  /** Handles `/`, `/ui` and all paths below `/ui/`. */
  async handle(request: IncomingMessage, response: ServerResponse): Promise<void> {
    for (const [name, value] of Object.entries(securityHeaders)) response.setHeader(name, value);
    const [path = '', query = ''] = (request.url ?? '').split('?', 2);
    const name = path.slice('/ui/'.length);
    const isApi = name.startsWith('api/');
    try {
      checkHost(request.headers, this.options.hosts);
      // The redirect is relative, so that it works below the path of a reverse proxy.
      if (!path.startsWith('/ui/')) response.writeHead(302, { location: 'ui/' }).end();
      else if (!isApi) await (await this.findAsset(request, name)).send(response, 200);
      else {
        const route = `${request.method} ${name}`;
        const reply = await this.answer(route, new URLSearchParams(query), response);
        await encodeJson(reply).send(response, 200);
      }
    } catch (cause) {
      const { kind, message, status } = toApiError(cause);
      if (kind === 'internal') this.options.log('error', { path, message }, 'the dashboard failed');
      const reply: ErrorReply = { error: { kind, message } };
      await (isApi ? encodeJson(reply) : encodeText(message)).send(response, status);
    }
  }

  private async findAsset({ method }: IncomingMessage, name: string): Promise<Body> {
    this.assets ??= loadAssets(join(import.meta.dirname, 'assets')).catch((error: unknown) => {
      this.assets = undefined;
      throw error;
    });
    const asset = (await this.assets).get(name === '' ? 'index.html' : name);
    if (asset !== undefined && (method === 'GET' || method === 'HEAD')) return asset;
    throw new ApiError('notFound', 'the dashboard has no such file');
  }

  private async answer(
    name: string,
    query: URLSearchParams,
    response: ServerResponse,
  ): Promise<object> {
    const { req: request } = response;
    checkSameOrigin(request, this.options.hosts);
    if (name === 'GET api/session') return describeSession(this.identify(request));
    // A node without a topology does not know yet whether the cluster has permissions.
    if ((this.source?.topology().version ?? 0) === 0) return this.answerWithoutCluster(name);
    const route = this.routes.get(name);
    if (route === undefined) throw new ApiError('notFound', 'the dashboard has no such route');
    const authorize = (): Viewer => this.authorize(request, route);
    const viewer = authorize();
    const signal = this.admit(response);
    const context = { authorize, signal, query, address: readSocketHost(request.socket) };
    if (request.method === 'GET') return route.answer({ ...context, viewer, body: undefined });
    const body = await readJson(request);
    // The token may have been revoked while the body arrived.
    return route.answer({ ...context, viewer: authorize(), body });
  }

  /** The reason is no secret, because `/readyz` tells it to everyone. */
  private answerWithoutCluster(name: string): Waiting {
    const { config, notReadyReason } = this.options;
    const reason = notReadyReason() ?? 'the node is starting';
    if (name !== 'GET api/overview') throw new ApiError('unavailable', reason);
    return { kind: 'waiting', clusterId: config.clusterId, reason };
  }

  private identify(request: IncomingMessage): Viewer {
    return identifyViewer(request, this.source?.accessControl, this.options.mode);
  }

  private authorize(request: IncomingMessage, { mode, like }: Route): Viewer {
    const viewer = this.identify(request);
    requireMode(viewer, mode);
    if (viewer.access !== undefined) authorizeRpc(viewer.access, like.path);
    return viewer;
  }

  /** Counts a request until its response ends, and limits its duration. The signal reports the end. */
  private admit(response: ServerResponse): AbortSignal {
    if (this.openResponses.size >= openRequestsMax) throw busyError(openRequestsMax);
    this.openResponses.add(response);
    const { socket } = response.req;
    const ended = new AbortController();
    const cancel = this.options.clock.after(requestMsMax, () => socket.destroy());
    // A pipelined response that still waits for its turn does not report that its socket closed.
    const release = (): void => {
      socket.off('close', release);
      cancel();
      ended.abort();
      this.openResponses.delete(response);
    };
    response.on('close', release);
    // Each pipelined request adds a listener, which Node would report as a leak from the tenth on.
    socket.setMaxListeners(2 * openRequestsMax).on('close', release);
    return ended.signal;
  }
}
