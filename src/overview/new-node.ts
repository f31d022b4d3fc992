/** Builds the command line that starts a new node, for `quorate node add` and the dashboard. */
import type { TopologyReply } from '../../proto/messages.js';
import { UsageError } from '../command-errors.js';
import { parseAddress } from '../config/address.js';

/** The maximum number of addresses printed after --join. One reachable node is enough to join. */
const joinAddressesMax = 3;

export const newNodeDefaults = { port: 7400, dataDirectory: '/var/lib/quorate' } as const;

export interface NewNodeOptions {
  readonly host: string;
  /** The client port. The next two ports are for peers and HTTP. */
  readonly port: number;
  readonly dataDirectory: string;
  readonly hasTls: boolean;
  readonly tlsName?: string | undefined;
  readonly labels?: string | undefined;
  readonly weight?: number | undefined;
}

/** Throws UsageError if an address is malformed or belongs to another node. */
export function buildServerArgv(
  topology: TopologyReply,
  options: NewNodeOptions,
): readonly string[] {
  const [client = '', peer = '', http = ''] = [0, 1, 2].map(
    (n) => `${options.host}:${options.port + n}`,
  );
  if (parseAddress(client) === undefined)
    throw new UsageError(`--host must be a name or an address, got '${options.host}'`);
  const present = topology.nodes.filter(({ state }) => state !== 'removed');
  for (const address of [client, peer, http]) rejectUsedAddress(present, address);
  const { hasTls, tlsName, labels, weight } = options;
  const join = present.filter(({ state }) => state === 'up').slice(0, joinAddressesMax);
  return [
    'npx',
    'quorate',
    'server',
    '--cluster-id',
    topology.clusterId,
    '--join',
    join.map(({ clientAddress }) => clientAddress).join(','),
    '--data-directory',
    options.dataDirectory,
    '--client-address',
    client,
    '--peer-address',
    peer,
    '--http-address',
    http,
    ...(hasTls ? ['--tls', 'node'] : []),
    ...(tlsName === undefined ? [] : ['--tls-name', tlsName]),
    ...(labels === undefined ? [] : ['--labels', labels]),
    ...(weight === undefined ? [] : ['--weight', String(weight)]),
  ];
}

function rejectUsedAddress(nodes: TopologyReply['nodes'], address: string): void {
  const owner = nodes.find(
    ({ clientAddress, peerAddress }) => clientAddress === address || peerAddress === address,
  );
  if (owner === undefined) return;
  throw new UsageError(
    `node ${owner.nodeId} already has the address ${address}: choose another --host or --port`,
  );
}
