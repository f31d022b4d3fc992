/**
 * Implements `quorate node add`. A node joins the cluster when it starts, so this command only
 * prints the command line that starts it.
 */
import type { Command } from 'commander';
import type { TopologyReply } from '../../../proto/messages.js';
import { parseAddress } from '../../config/address.js';
import { fetchTopology } from './cluster-overview.js';
import {
  readCredentials,
  parseInteger,
  withClient,
  withClientFlags,
  type ClientFlags,
} from '../options.js';
import { printJson, UsageError } from '../output.js';
import { shellQuote } from '../../config/shell-quote.js';

/** The maximum number of addresses printed after --join. One reachable node is enough to join. */
const joinAddressesMax = 3;

interface NodeAddFlags extends ClientFlags {
  readonly host: string;
  readonly port: string;
  readonly dataDirectory: string;
  readonly labels?: string;
  readonly weight?: string;
}

export function registerNodeAddCommand(node: Command): void {
  withClientFlags(
    node.command('add').description('print the command that starts a new node of this cluster'),
  )
    .option('--host <address>', 'address at which nodes and clients reach it', '127.0.0.1')
    .option('--port <n>', 'client port; the next two are for peers and HTTP', '7400')
    .option('--data-directory <path>', 'empty directory for its data', '/var/lib/quorate')
    .option('--labels <list>', 'labels that define failure domains, e.g. host=d,zone=2')
    .option('--weight <n>', 'weight for its share of replicas, 1 to 1000')
    .addHelpText(
      'after',
      `
Start the node with the printed command. It joins, gets its id, and keeps it as long as it has its data
directory. It gets replicas when the cluster spreads them, or when nodes are drained, replaced or lost.
If the cluster uses TLS, create the node's certificate first: quorate cert node`,
    )
    .action((flags: NodeAddFlags) =>
      withClient(flags, async (client) => {
        const argv = buildServerArgv(await fetchTopology(client), flags);
        if (flags.output === 'json') printJson({ command: argv });
        else console.log(argv.map(shellQuote).join(' '));
      }),
    );
}

function buildServerArgv(topology: TopologyReply, flags: NodeAddFlags): readonly string[] {
  const first = parseInteger('--port', flags.port, 1, 65_533);
  const [client = '', peer = '', http = ''] = [0, 1, 2].map((n) => `${flags.host}:${first + n}`);
  if (parseAddress(client) === undefined)
    throw new UsageError(`--host must be a name or an address, got '${flags.host}'`);
  const present = topology.nodes.filter(({ state }) => state !== 'removed');
  for (const address of [client, peer, http]) rejectUsedAddress(present, address);
  const { tls, tlsName } = readCredentials(flags);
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
    flags.dataDirectory,
    '--client-address',
    client,
    '--peer-address',
    peer,
    '--http-address',
    http,
    ...(tls === undefined ? [] : ['--tls', 'node']),
    ...(tlsName === undefined ? [] : ['--tls-name', tlsName]),
    ...(flags.labels === undefined ? [] : ['--labels', flags.labels]),
    ...(flags.weight === undefined
      ? []
      : ['--weight', String(parseInteger('--weight', flags.weight, 1, 1000))]),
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
