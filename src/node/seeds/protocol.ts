/**
 * The bootstrap protocol: unanimous agreement on the founders of a cluster. A node without an id
 * asks every seed for its report, and `nextSeedStep` decides what it does. The module is pure.
 *
 * 1. If all seeds are empty and have equal options, the first one proposes the list of their data
 *    directories, by accepting it.
 * 2. A seed that sees a list accepts it durably, and never accepts another one.
 * 3. Once every seed has accepted the list, the listed directories start Raft.
 *
 * Two clusters would need two lists that every seed has accepted, which is impossible while one
 * seed keeps its disk. A majority would not do, because a wiped seed forgets what it has accepted.
 * No step withdraws an acceptance, so a delayed report is as good as a fresh one.
 *
 * A seed that is wiped midway accepts the list again, so that the others can go on. Its new
 * directory is not listed, so it gets no vote, and later joins as a new node.
 */
import type { Config } from '../../config/config.js';
import { resolveBootstrapOptions, type SeedOptions } from '../../config/seed-options.js';
import { applyInit } from '../../meta/commands/init-command.js';
import { describeReaderSeed } from '../../config/reader-options.js';
import { emptyTopology } from '../../meta/topology/topology.js';
import { buildInitCommand, type NodeDescription, type NodeReport } from './report.js';

/** What a node last heard from the seed at `address`. */
export type SeedAnswer =
  | { readonly kind: 'report'; readonly address: string; readonly report: NodeReport }
  | { readonly kind: 'silent'; readonly address: string; readonly reason: string };

export type SeedStep =
  /** Store the list durably, and only then report it to others. */
  | { readonly kind: 'accept'; readonly founders: readonly NodeDescription[] }
  /** Become a founder with this id, and start the metadata group. */
  | { readonly kind: 'start'; readonly nodeId: number }
  /** Ask the members at these addresses for a new node id. */
  | { readonly kind: 'join'; readonly addresses: readonly string[] }
  | { readonly kind: 'wait'; readonly reason: string };

export interface SeedFacts {
  readonly config: SeedOptions & Pick<Config, 'clusterId'>;
  readonly own: NodeReport;
  /** One answer for each seed, in the order of `--seeds`. A seed's own report is among them. */
  readonly answers: readonly SeedAnswer[];
}

const wait = (reason: string): SeedStep => ({ kind: 'wait', reason });

const startOverRemedy = 'stop all seeds, move their data directories away, and start them again';

export function nextSeedStep(facts: SeedFacts): SeedStep {
  const { config, own } = facts;
  const answers = listUsableAnswers(facts);
  const nodeId = findFounderId(own);
  if (nodeId !== undefined && (own.hasStarted || isAgreed(own.founders, answers)))
    return { kind: 'start', nodeId };
  const reader = answers.find(({ report }) => report.role === 'reader');
  if (reader !== undefined) return wait(describeReaderSeed(reader.address));
  const members = answers.filter(({ report }) => report.identity !== '');
  const identities = [...new Set(members.map(({ report }) => report.identity))];
  if (identities.length > 1)
    return wait(
      `the seeds belong to different clusters, ${identities.join(' and ')}: correct --seeds, or choose one with --expect-cluster`,
    );
  if (members.length > 0) return { kind: 'join', addresses: members.map(({ address }) => address) };
  if (config.expectCluster !== undefined)
    return wait(
      explainMissingCluster(
        `no seed belongs to cluster ${config.expectCluster} (--expect-cluster)`,
        facts,
      ),
    );
  if (!config.seeds.includes(own.node.clientAddress))
    return wait(
      explainMissingCluster(
        `no seed belongs to a cluster yet, and this node (${own.node.clientAddress}) is not in --seeds`,
        facts,
      ),
    );
  if (own.founders.length > 0) return wait(explainPendingList(facts));
  const proposal = answers.find(({ report }) => listsSeeds(report.founders, config.seeds));
  if (proposal !== undefined) return { kind: 'accept', founders: proposal.report.founders };
  return proposeFounders(facts);
}

/** Returns the node id that the accepted list gives to this data directory, if it lists it. */
export function findFounderId({
  founders,
  node,
}: Pick<NodeReport, 'founders' | 'node'>): number | undefined {
  const at = founders.findIndex(({ directoryId }) => directoryId === node.directoryId);
  return at < 0 ? undefined : at + 1;
}

/** Explains why the accepted list can never become a cluster, if that is certain. */
export function explainLostBootstrap({ own, answers }: SeedFacts): string | undefined {
  const reports = answers.flatMap((answer) => (answer.kind === 'report' ? answer.report : []));
  // A seed that is silent, or that knows a cluster, may hold data.
  if (reports.length < answers.length || reports.some(({ identity }) => identity !== ''))
    return undefined;
  const listLost = (founders: readonly NodeDescription[]): readonly string[] =>
    founders
      .filter(({ directoryId }) => !reports.some(({ node }) => node.directoryId === directoryId))
      .map(({ clientAddress }) => clientAddress);
  const hasMajority = (founders: readonly NodeDescription[]): boolean =>
    2 * listLost(founders).length < founders.length;
  if (own.founders.length === 0) return undefined;
  if (reports.some(({ hasStarted, founders }) => hasStarted && hasMajority(founders)))
    return undefined;
  if (!hasMajority(own.founders))
    return `the disks of ${listLost(own.founders).join(', ')} were lost during the bootstrap, and the rest are no majority: ${startOverRemedy}`;
  if (reports.some(({ founders }) => founders.length > 0 && !isSameList(founders, own.founders)))
    return `a disk was lost during the bootstrap, and the seeds have accepted different lists of founders: ${startOverRemedy}`;
  return undefined;
}

type Reported = Extract<SeedAnswer, { kind: 'report' }>;

/** Leaves out the seeds of other clusters. With `--expect-cluster`, only its members count. */
function listUsableAnswers({ config, answers }: SeedFacts): readonly Reported[] {
  const { clusterId, expectCluster } = config;
  return answers
    .filter((answer) => answer.kind === 'report')
    .filter(({ report }) => report.clusterId === clusterId)
    .filter(({ report }) => expectCluster === undefined || report.identity === expectCluster);
}

/** Returns true if every seed has accepted the list. A founder that has started has seen that. */
function isAgreed(founders: readonly NodeDescription[], answers: readonly Reported[]): boolean {
  const accepting = answers.filter(({ report }) => isSameList(report.founders, founders));
  if (accepting.some(({ report }) => report.hasStarted)) return true;
  return founders.every(({ clientAddress }) =>
    accepting.some(({ report }) => report.node.clientAddress === clientAddress),
  );
}

function isSameList(one: readonly NodeDescription[], other: readonly NodeDescription[]): boolean {
  const join = (list: readonly NodeDescription[]): string =>
    list.map(({ directoryId }) => directoryId).join();
  return join(one) === join(other);
}

function listsSeeds(founders: readonly NodeDescription[], seeds: readonly string[]): boolean {
  return founders.map(({ clientAddress }) => clientAddress).join() === seeds.join();
}

function proposeFounders(facts: SeedFacts): SeedStep {
  const { config, own } = facts;
  const obstacle = findObstacle(facts);
  if (obstacle !== undefined) return wait(`a new cluster needs all seeds, but ${obstacle}`);
  const founders = listUsableAnswers(facts).map(({ report }) => report.node);
  // The list cannot be withdrawn, so check first that it can become a cluster. Without --bootstrap
  // the shards are not known yet, and the smallest cluster is tried.
  const options = resolveBootstrapOptions(config) ?? { shards: 1, replicas: 1 };
  const nodes = founders.map((node, at) => ({ ...node, id: at + 1 }));
  const command = buildInitCommand(config.clusterId, nodes, options);
  const effect = applyInit(emptyTopology, { ...command, nowMs: 0 });
  if (effect.kind === 'refused') return wait(`the seeds cannot form a cluster: ${effect.message}`);
  if (config.seeds[0] === own.node.clientAddress) return { kind: 'accept', founders };
  return wait(`waiting for the first seed, ${config.seeds[0]}, to reach all seeds`);
}

function explainPendingList(facts: SeedFacts): string {
  const { config, own, answers } = facts;
  if (!listsSeeds(own.founders, config.seeds)) {
    const seeds = own.founders.map(({ clientAddress }) => clientAddress).join();
    return `the bootstrap began with --seeds ${seeds}: use that list again, or ${startOverRemedy}`;
  }
  const lost = explainLostBootstrap(facts);
  if (lost !== undefined) return lost;
  for (const answer of answers) {
    const problem = describeUnusableSeed(answer, own);
    if (problem !== undefined) return `the bootstrap has begun and needs all seeds, but ${problem}`;
  }
  return findFounderId(own) === undefined
    ? 'this seed lost its disk during the bootstrap: it joins once the other seeds have created the cluster'
    : 'waiting for all seeds to accept the list of founders';
}

function explainMissingCluster(reason: string, { own, answers }: SeedFacts): string {
  const problem = answers.map((answer) => describeUnusableSeed(answer, own)).find(Boolean);
  const remedy = 'if the seeds have left a running cluster, list its current nodes in --seeds';
  return [reason, ...(problem === undefined ? [] : [problem]), remedy].join('; ');
}

/** Describes the first seed that is not empty, or that differs from this one. */
function findObstacle({ own, answers }: SeedFacts): string | undefined {
  for (const answer of answers) {
    const problem = describeUnusableSeed(answer, own);
    if (problem !== undefined || answer.kind === 'silent') return problem;
    const { address, report } = answer;
    if (report.options !== own.options)
      return `${address} runs with '${report.options}', and this node with '${own.options}': make them equal`;
    if (report.nodeId > 0 || report.founders.length > 0)
      return `${address} is not empty, and knows no cluster yet: finish its cluster with its earlier options, or move its data directory away`;
  }
  return undefined;
}

function describeUnusableSeed(answer: SeedAnswer, own: NodeReport): string | undefined {
  const { address } = answer;
  if (answer.kind === 'silent') return `${address} does not answer: ${answer.reason}`;
  const { clusterId, node } = answer.report;
  if (clusterId !== own.clusterId)
    return `${address} has cluster id '${clusterId}', not '${own.clusterId}': correct --cluster-id or --seeds`;
  // A name that leads to several nodes, such as a load balancer, could give each its own cluster.
  if (node.clientAddress !== address)
    return `${address} advertises ${node.clientAddress}: list each seed by its advertised address`;
  return undefined;
}
