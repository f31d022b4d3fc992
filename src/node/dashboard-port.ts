/** Mounts the dashboard on the HTTP port, and connects it to the node's services. */
import type { RpcMethod } from '../../proto/definitions.js';
import type { ChangeClusterReply, PreviewChangeReply } from '../../proto/messages.js';
import type { HttpEndpoint } from '../api/grpc/http-endpoint.js';
import type { AdminMethods } from '../api/grpc/method-table.js';
import { deadlineError } from '../api/grpc/unary-call.js';
import { toMethodLabel } from '../api/grpc/method-labels.js';
import { previewChange } from '../api/services/change-preview.js';
import type { UserPermissions } from '../auth/access.js';
import { formatAddress, isWildcardHost } from '../config/address.js';
import type { ClusterSource } from '../dashboard/cluster-source.js';
import { Dashboard } from '../dashboard/dashboard.js';
import { parseJsonCommand } from '../router/admin/metadata-calls.js';
import { runTimedCall } from '../router/calls/timed-call.js';
import { rpc } from '../wire/rpc.js';
import type { ClientServices } from './client-services.js';
import type { NodeComponents } from './components.js';
import type { InfrastructureOptions } from './infrastructure.js';

/** Returns undefined with `--dashboard off`. */
export function mountDashboard(
  http: HttpEndpoint,
  { config, clock, log }: InfrastructureOptions,
): Dashboard | undefined {
  const {
    dashboard: mode,
    httpAddress,
    clientAddress,
    advertiseHost = clientAddress.host,
  } = config;
  if (mode === 'off') return undefined;
  const own = [httpAddress.host, clientAddress.host, advertiseHost].map((host) =>
    host.toLowerCase(),
  );
  const dashboard = new Dashboard({
    config,
    clock,
    log,
    mode,
    hosts: { own, listed: config.httpAllowedHosts },
    notReadyReason: () => http.notReadyReason(),
  });
  for (const path of ['/', '/ui'])
    http.mount(path, (request, response) => dashboard.handle(request, response));
  const host = isWildcardHost(httpAddress.host) ? advertiseHost : httpAddress.host;
  const scheme = config.tls === undefined ? 'http' : 'https';
  log('info', { url: `${scheme}://${formatAddress({ host, port: http.port })}/ui/` }, 'dashboard');
  return dashboard;
}

/** Previews a metadata command, given as JSON, with the checks that the leader would make. */
export function previewJsonCommand(
  { view, metadata, permissions, clock }: NodeComponents,
  text: string,
): PreviewChangeReply {
  const proposal = { command: parseJsonCommand(text, clock), ifVersion: 0 };
  const { command } = metadata.prepare(proposal, view.topology);
  return previewChange(view.topology, command, permissions.known);
}

export function createClusterSource(
  components: NodeComponents,
  services: ClientServices,
  adminMethods: AdminMethods,
): ClusterSource {
  const { view, accessControl, locateNode, infrastructure } = components;
  const { node: own, link } = infrastructure;
  const callNode: ClusterSource['callNode'] = (node, method, request) => {
    const local = adminMethods[toMethodLabel(method.path)];
    if (node !== own || local === undefined) return link.call(locateNode(node), method, request);
    // The cast is safe, because a handler resolves with the reply of its own method.
    return local(request, false) as Promise<ReturnType<typeof method.reply.decode>>;
  };
  return {
    node: own,
    accessControl,
    topology: () => view.topology,
    locateKey: (key) => {
      const slot = view.findKeySlot(key);
      return { slot, shard: view.findOwningShard(slot)?.id ?? 0 };
    },
    locateScan: ({ slot, from }) => view.findOwningShard(view.findScanSlot(slot, from))?.id ?? 0,
    callNode,
    read: (method, request, access, timeoutMs) =>
      readLocally(components, services, { method, request, access, timeoutMs }),
    watch: (request, sink) => services.watches.open(request, sink),
    previewChange: (command) => previewJsonCommand(components, JSON.stringify(command)),
    changeCluster: (command, ifVersion): Promise<ChangeClusterReply> =>
      callNode(own, rpc.changeCluster, { command: JSON.stringify(command), ifVersion }),
  };
}

interface LocalRead<Q extends object, R extends object> {
  readonly method: RpcMethod<Q, R>;
  readonly request: Q;
  readonly access: UserPermissions | undefined;
  readonly timeoutMs: number;
}

/** Calls the handler that serves the client port, which checks permissions and forwards. */
async function readLocally<Q extends object, R extends object>(
  { clock }: NodeComponents,
  { unaryMethods }: ClientServices,
  { method, request, access, timeoutMs }: LocalRead<Q, R>,
): Promise<R> {
  const timeout = { timeoutMs, createError: () => deadlineError(false) };
  const bytes = await runTimedCall<Uint8Array>(clock, timeout, (call, done) => {
    call.access = access;
    unaryMethods.get(method.path)?.(method.request.encode(request), call, (error, reply) => {
      done(error, Buffer.from(reply ?? []));
    });
  });
  return method.reply.decode(bytes);
}
