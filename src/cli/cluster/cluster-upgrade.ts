/**
 * Implements `quorate cluster upgrade`, which raises the cluster level once every node runs a
 * version that supports it.
 */
import type { QuorateClient } from '../../client/index.js';
import { decodeClusterLevel } from '../../config/level.js';
import { readOverview, type NodeStatus } from './cluster-overview.js';
import { change } from './metadata-change.js';
import type { ClientFlags } from '../options.js';
import { printJson, printTable, Unhealthy } from '../output.js';

export interface UpgradeFlags extends ClientFlags {
  readonly dryRun?: boolean;
}

interface Candidate {
  readonly node: number;
  readonly version: string | null;
  readonly level: number | null;
  /** The reason why this node blocks the upgrade, or '' if it does not. */
  readonly problem: string;
}

/**
 * Raises the cluster level. Rejects with Unhealthy if nodes block the upgrade. The metadata leader
 * repeats this check.
 */
export async function upgrade(client: QuorateClient, flags: UpgradeFlags): Promise<void> {
  const { topology, nodes } = await readOverview(client);
  const has = decodeClusterLevel(topology.level);
  const wanted = Math.max(has, ...nodes.map(({ reply }) => decodeClusterLevel(reply?.level)));
  const candidates = nodes.map((node) => candidateOf(node, wanted));
  const inTheWay = candidates.filter(({ problem }) => problem !== '');
  if (inTheWay.length > 0 || flags.dryRun === true) {
    if (flags.output === 'json') printJson({ level: has, wanted, nodes: candidates });
    else printCandidates(candidates);
  }
  if (inTheWay.length > 0)
    throw new Unhealthy(
      `the cluster stays at level ${has}: ` +
        inTheWay.map(({ node, problem }) => `node ${node} ${problem}`).join('; '),
    );
  if (flags.dryRun !== true) await change(client, flags, { kind: 'setLevel', level: wanted });
  else if (flags.output !== 'json') console.log(`\n${forecast(has, wanted)}`);
}

function candidateOf({ node, reply, error }: NodeStatus, wanted: number): Candidate {
  if (reply === undefined)
    return {
      node: node.nodeId,
      version: null,
      level: null,
      problem: `${error}: start it, or remove it (quorate node remove ${node.nodeId})`,
    };
  const level = decodeClusterLevel(reply.level);
  const problem =
    level < wanted
      ? `runs ${reply.version}, which supports level ${level}: install the new version`
      : '';
  return { node: node.nodeId, version: reply.version, level, problem };
}

function printCandidates(candidates: readonly Candidate[]): void {
  printTable(
    ['node', 'program', 'max level', 'problem'],
    candidates.map(({ node, version, level, problem }) => [
      String(node),
      version ?? '',
      level === null ? '' : String(level),
      problem,
    ]),
  );
}

function forecast(has: number, wanted: number): string {
  return wanted === has
    ? `the cluster already has level ${has}: nothing to do`
    : `the cluster can go from level ${has} to ${wanted}: run this without --dry-run; afterwards no node can ` +
        'return to the previous version';
}
