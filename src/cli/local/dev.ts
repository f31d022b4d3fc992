/** `quorate dev`: a local cluster in one command; its data stays for the next time. */
import { mkdirSync, statfsSync } from 'node:fs';
import { once } from 'node:events';
import { resolve } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { Command } from 'commander';
import {
  LocalCluster,
  NodeStopped,
  type LocalClusterOptions,
  type LocalNode,
} from '../../testing/local-cluster.js';
import { commandsFor, enableRights, isSecure, makeCertificates } from './secure.js';
import { parseInteger } from '../options.js';
import { formatBytes } from '../output.js';
import { messageOf } from '../../errors.js';

const watchMs = 500;
/** As the nodes' option disk-reserve-mib has it. */
const diskReserveBytes = 256 * 2 ** 20;

interface DevFlags {
  readonly nodes: string;
  readonly shards: string;
  readonly data: string;
  readonly port: string;
  readonly secure?: boolean;
}

export function devCommand(): Command {
  return new Command('dev')
    .description('run a local cluster until Ctrl-C')
    .option('--nodes <n>', 'number of nodes', '3')
    .option('--shards <n>', 'number of shards of a new cluster', '4')
    .option('--data <directory>', 'directory for the data of the nodes', 'quorate-data')
    .option('--port <n>', 'first client port; each further node adds 10', '7400')
    .option('--secure', 'TLS and rights, with certificates made here; stays on for this data')
    .action(runDev);
}

async function runDev(flags: DevFlags): Promise<void> {
  const directory = resolve(flags.data);
  mkdirSync(directory, { recursive: true });
  const certificates =
    flags.secure === true || isSecure(directory) ? await makeCertificates(directory) : undefined;
  let isInterrupted = false;
  const interrupted = Promise.race([once(process, 'SIGINT'), once(process, 'SIGTERM')]).then(() => {
    isInterrupted = true;
  });
  const cluster = await LocalCluster.start({
    nodes: parseInteger('--nodes', flags.nodes, 1, 9),
    shards: parseInteger('--shards', flags.shards, 1, 1024),
    directory,
    basePort: parseInteger('--port', flags.port, 1024, 65_000),
    redis: true,
    firstRedis: readRedisAddresses(process.env),
    flags: { 'redis-flush': 'true', ...(certificates && { tls: certificates.node }) },
  }).catch((error: unknown) => {
    // Ctrl-C reaches the nodes, too.
    if (isInterrupted) throw new Error('interrupted before the cluster was ready');
    const { bavail, bsize } = statfsSync(directory);
    const hint = hintOf(error, { directory, freeBytes: bavail * bsize });
    if (hint !== undefined) throw new Error(`${messageOf(error)}\n${hint}`, { cause: error });
    throw error;
  });
  await cluster.upgrade().catch((error: unknown) => {
    // A node that was added by hand may not run: everything else works as before.
    console.log(`the cluster was not upgraded: ${messageOf(error)}`);
  });
  const token =
    certificates &&
    (await enableRights(cluster, certificates).catch(async (error: unknown) => {
      await cluster.stop();
      throw error;
    }));
  for (const node of cluster.nodes) console.log(describeNode(node));
  if (token !== undefined)
    console.log(`the user admin may do everything; its token, shown only now: ${token}`);
  const [first = '', ...others] = commandsFor(cluster, certificates);
  console.log(`try: ${first}`);
  for (const command of others) console.log(`     ${command}`);
  console.log('serving until Ctrl-C');
  const watching = new AbortController();
  try {
    await Promise.race([interrupted, tellOfStopped(cluster, watching.signal)]);
  } finally {
    watching.abort();
    await cluster.stop();
  }
}

/** One address can serve only one node, so the variables of `quorate server` apply to node 1. */
function readRedisAddresses(
  environment: NodeJS.ProcessEnv,
): NonNullable<LocalClusterOptions['firstRedis']> {
  const cluster = environment['QUORATE_REDIS_ADDRESS']?.trim();
  const plain = environment['QUORATE_REDIS_PLAIN_ADDRESS']?.trim();
  return {
    ...(cluster && { redisAddress: cluster === 'off' ? undefined : cluster }),
    ...(plain && { redisPlainAddress: plain }),
  };
}

function describeNode(node: LocalNode): string {
  const facts = Object.entries({
    clients: node.clientAddress,
    http: node.httpAddress,
    redis: node.redisAddress,
    'redis without cluster mode': node.redisPlainAddress,
    log: node.logFile,
  }).flatMap(([name, value]) => (value === undefined ? [] : [`${name} ${value}`]));
  return `node ${node.node}: ${facts.join(', ')}`;
}

/** What to do about a cluster that did not start; undefined when the error says all. */
export function hintOf(
  error: unknown,
  { directory, freeBytes }: { readonly directory: string; readonly freeBytes: number },
): string | undefined {
  if (error instanceof NodeStopped && error.message.includes('in use by another process'))
    return (
      'Perhaps `quorate dev` already runs here: use that one, or start a second one with ' +
      '--data and --port'
    );
  return freeBytes < diskReserveBytes
    ? `Only ${formatBytes(freeBytes)} are free in ${directory}, and nodes refuse writes below ` +
        `${formatBytes(diskReserveBytes)}: make room, or name another folder with --data`
    : undefined;
}

/** Tells of each node that stops while the others serve. Rejects when none is left. */
async function tellOfStopped(cluster: LocalCluster, signal: AbortSignal): Promise<void> {
  const told = new Set<string>();
  while (!signal.aborted) {
    for (const { message } of cluster.stoppedNodes()) {
      if (!told.has(message)) console.error(message);
      told.add(message);
    }
    if (told.size === cluster.nodes.length)
      throw new Error('all nodes have stopped: start the cluster again');
    await sleep(watchMs);
  }
}
