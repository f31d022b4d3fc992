/**
 * Implements `quorate cluster upgrade`, which raises the cluster level (the feature version that
 * all nodes use) once every node's software supports the new level.
 */
import type { QuorateClient } from '../../client/index.js';
import { decodeClusterLevel } from '../../config/level.js';
import { fetchClusterOverview } from './cluster-overview.js';
import type { NodeStatus } from '../../overview/overview.js';
import { isReadReplica } from '../../overview/readers.js';
import { applyMetadataChange } from './metadata-change.js';
import type { ClientFlags } from '../options.js';
import { printJson, printTable, Unhealthy } from '../output.js';

export interface UpgradeFlags extends ClientFlags {
  readonly dryRun?: boolean;
}

interface NodeReadiness {
  readonly node: number;
  readonly version: string | null;
  /** The highest feature level that the node supports, or null if it did not reply. */
  readonly level: number | null;
  /** The reason why this node blocks the upgrade, or '' if it does not. */
  readonly problem: string;
}

/**
 * Raises the cluster's feature level. Rejects with Unhealthy if a node is unreachable or too old.
 * The leader of the metadata group checks the nodes again.
 */
export async function runUpgrade(client: QuorateClient, flags: UpgradeFlags): Promise<void> {
  const { topology, nodes } = await fetchClusterOverview(client);
  const currentLevel = decodeClusterLevel(topology.level);
  const wanted = Math.max(
    currentLevel,
    ...nodes.map(({ reply }) => decodeClusterLevel(reply?.level)),
  );
  // An absent read replica does not delay the upgrade.
  const readiness = nodes
    .filter(({ node, reply }) => reply !== undefined || !isReadReplica(node))
    .map((node) => assessUpgradeReadiness(node, wanted));
  const blockers = readiness.filter(({ problem }) => problem !== '');
  if (blockers.length > 0 || flags.dryRun === true) {
    if (flags.output === 'json') printJson({ level: currentLevel, wanted, nodes: readiness });
    else printReadiness(readiness);
  }
  if (blockers.length > 0)
    throw new Unhealthy(
      `the cluster stays at level ${currentLevel}: ` +
        blockers.map(({ node, problem }) => `node ${node} ${problem}`).join('; '),
    );
  if (flags.dryRun !== true)
    await applyMetadataChange(client, flags, { kind: 'setLevel', level: wanted });
  else if (flags.output !== 'json') console.log(`\n${describeDryRun(currentLevel, wanted)}`);
}

function assessUpgradeReadiness({ node, reply, error }: NodeStatus, wanted: number): NodeReadiness {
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

function printReadiness(readiness: readonly NodeReadiness[]): void {
  printTable(
    ['node', 'program', 'max level', 'problem'],
    readiness.map(({ node, version, level, problem }) => [
      String(node),
      version ?? '',
      level === null ? '' : String(level),
      problem,
    ]),
  );
}

function describeDryRun(currentLevel: number, wanted: number): string {
  return wanted === currentLevel
    ? `the cluster already has level ${currentLevel}: nothing to do`
    : `the cluster can go from level ${currentLevel} to ${wanted}: run this without --dry-run; afterwards no node can ` +
        'return to the previous version';
}
