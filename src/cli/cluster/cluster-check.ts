/**
 * Implements `quorate cluster check`, which verifies that all replicas of every Raft group are
 * identical. Each group logs a command that makes its replicas hash their state at the same log
 * index, so the hashes are comparable while writes continue. With `--deep`, deep-check.ts follows.
 */
import { createHash } from 'node:crypto';
import type { QuorateClient } from '../../client/index.js';
import { decodeClusterLevel, hasFeature } from '../../config/level.js';
import { compareHashTrees, waitForStateHash } from '../../overview/replica-comparison.js';
import { describeLocation } from '../../overview/verification.js';
import { processClock } from '../../runtime/clock.js';
import { rpc } from '../../wire/rpc.js';
import { sumBy } from '../../runtime/collections.js';
import { KvError } from '../../runtime/errors.js';
import { fetchClusterOverview } from './cluster-overview.js';
import {
  DeepCheck,
  describeFinding,
  formatFindingJson,
  requireDeepCheckSupport,
  type DeepCheckResult,
} from './deep-check.js';
import type { GroupOverview, NodeStatus, ClusterOverview } from '../../overview/overview.js';
import { listLockProblems, unservedSlotsRemedy } from '../../overview/problems.js';
import { runWorkers } from '../../runtime/parallel.js';
import type { ClientFlags } from '../options.js';
import { countNoun, ExitCode, formatBytes, formatCount, printJson } from '../output.js';
import { paint } from '../terminal.js';

/**
 * The number of groups that are hashed concurrently. Hashing makes every replica of a group read
 * all its data.
 */
const concurrentGroupsMax = 4;
const progressEveryMs = 500;
const noProgressMessage =
  'did not reach the index in time, or stopped hashing: raise --within, or check its lag';
/**
 * The maximum attempts per group. A replica that skips the log index by installing a snapshot has
 * no hash for it, so the check is retried.
 */
const attemptsPerGroupMax = 3;

interface ReplicaResult {
  readonly node: number;
  /** The replica's state hash. It is empty if `error` is set. */
  readonly hash: string;
  readonly keys: number;
  readonly error: string;
}

interface GroupResult {
  readonly id: number;
  readonly name: string;
  /** The log index of the hashes, or 0 if no leader accepted the command. */
  readonly index: number;
  readonly error: string;
  readonly replicas: readonly ReplicaResult[];
}

export interface CheckFlags extends ClientFlags {
  /** The value of `--within`: how long to wait for a replica that makes no progress. */
  readonly within: string;
  readonly deep?: boolean;
  readonly repair?: boolean;
}

export async function runClusterCheck(
  client: QuorateClient,
  flags: CheckFlags,
  withinMs: number,
): Promise<void> {
  const overview = await fetchClusterOverview(client);
  if (flags.deep === true) requireDeepCheckSupport(overview.nodes);
  const check = new ReplicaCheck(client, overview, withinMs);
  const results = await showProgress(check, check.checkAllGroups());
  const deep =
    flags.deep === true ? await runDeepCheck(client, flags, withinMs, results) : undefined;
  const findings = deep?.findings ?? [];
  const replicaProblems = [
    ...results.flatMap(listProblems),
    ...listRunningReplacements(overview),
    ...(await findUnservedSlots(client, overview)),
  ];
  const problems = [
    ...replicaProblems,
    ...findings.filter(({ state }) => state !== 'repaired').map(describeFinding),
    ...(deep?.error ? [deep.error] : []),
  ];
  const warnings = [
    ...findings.filter(({ state }) => state === 'repaired').map(describeFinding),
    ...overview.groups.flatMap(listLockProblems).map(({ text }) => text),
    ...(await locateDifferences(client, overview, results, withinMs)),
    ...findRedisPortWarnings(overview),
    ...findPlainPortWarnings(overview),
  ];
  if (problems.length > 0) process.exitCode = ExitCode.unhealthy;
  if (flags.output === 'json') {
    const { clusterId, version } = overview.topology;
    const ok = problems.length === 0;
    const hash = combineHashes(results);
    const report = {
      ok,
      clusterId,
      mapVersion: version,
      hash,
      problems,
      warnings,
      groups: results,
    };
    const damage = deep && {
      collections: deep.collections,
      findings: findings.map(formatFindingJson),
    };
    printJson({ ...report, ...damage });
    return;
  }
  for (const problem of problems) console.log(`${paint.red('!')} ${problem}`);
  for (const warning of warnings) console.log(`${paint.yellow('!')} ${warning}`);
  console.log(formatSummary(overview, results, replicaProblems.length === 0));
  if (deep !== undefined) console.log(formatDeepSummary(deep));
}

/** Compares the hash trees of the shards that differ, and names their slots and keys. */
async function locateDifferences(
  client: QuorateClient,
  { topology }: ClusterOverview,
  results: readonly GroupResult[],
  stallMsMax: number,
): Promise<readonly string[]> {
  if (!hasFeature(decodeClusterLevel(topology.level), 'verification')) return [];
  const addresses = new Map(topology.nodes.map((node) => [node.nodeId, node.clientAddress]));
  const lines: string[] = [];
  for (const { id, name, replicas } of results.filter(
    (each) => each.id > 0 && hasDivergentReplicas(each),
  ))
    try {
      const { index: atIndex } = await client.takeHash({ groupId: id, asTree: true });
      const comparison = await compareHashTrees({
        clock: processClock,
        stallMsMax,
        shardId: id,
        atIndex,
        nodes: replicas.filter(({ hash }) => hash !== '').map(({ node }) => node),
        checkReplica: (node, request) =>
          client.at(addresses.get(node) ?? '', rpc.checkReplica, request, {}),
        pace: () => Promise.resolve(),
      });
      lines.push(
        `${name}: ${[...describeLocation(comparison), `run quorate shard repair ${id}`].join('; ')}`,
      );
    } catch (error) {
      lines.push(`${name}: the differing keys were not found: ${describeError(error)}`);
    }
  return lines;
}

/**
 * Runs the deep check. It repairs nothing while replicas differ, because the leader's records may
 * be the wrong ones.
 */
function runDeepCheck(
  client: QuorateClient,
  { repair = false }: CheckFlags,
  withinMs: number,
  results: readonly GroupResult[],
): Promise<DeepCheckResult> {
  if (repair && results.some(hasDivergentReplicas)) {
    const error =
      'no collection was checked or repaired, because replicas differ: replace the wrong ones first';
    return Promise.resolve({ collections: 0, findings: [], error });
  }
  const check = new DeepCheck(client, repair, withinMs);
  return showProgress(check, check.checkAllSlots());
}

function formatDeepSummary({ collections, findings, error }: DeepCheckResult): string {
  const repaired = findings.filter(({ state }) => state === 'repaired').length;
  const damaged = findings.length - repaired;
  const counts =
    `${countNoun(collections, 'large collection')} checked, ${formatCount(damaged)} damaged` +
    (repaired > 0 ? `, ${formatCount(repaired)} repaired` : '');
  if (damaged > 0) return paint.red(`DAMAGED: ${counts}`);
  return error === '' ? `${paint.green('ok')}: ${counts}` : paint.red(`incomplete: ${counts}`);
}

/** Shows the progress of a running check only on a terminal, because it would clutter a pipe or a log. */
async function showProgress<T>(
  check: { readonly progressText: string },
  result: Promise<T>,
): Promise<T> {
  if (!process.stderr.isTTY) return result;
  const show = (text: string): boolean => process.stderr.write(`\r${text}\x1b[K`);
  const timer = setInterval(() => show(check.progressText), progressEveryMs);
  try {
    return await result;
  } finally {
    clearInterval(timer);
    show('');
  }
}

/**
 * Reports each running replica replacement as a problem, because the old replica still counts as a
 * member until the replacement ends.
 */
function listRunningReplacements({ topology }: ClusterOverview): readonly string[] {
  return topology.operations
    .filter(({ kind, state }) => kind === 'replaceReplica' && state === 'running')
    .map(({ operationId, what }) => `${what}: is still running (operation ${operationId})`);
}

/**
 * Reports slots that no shard serves, although the replicas may agree. Restarted replicas may not
 * have applied their logs before the check, so the overview from then is only a suspicion.
 */
async function findUnservedSlots(
  client: QuorateClient,
  before: ClusterOverview,
): Promise<readonly string[]> {
  const count = ({ groups }: ClusterOverview): number =>
    sumBy(groups, ({ unservedSlots }) => unservedSlots);
  const slots = count(before) === 0 ? 0 : count(await fetchClusterOverview(client));
  if (slots === 0) return [];
  return [`no shard serves ${countNoun(slots, 'slot')}. ${unservedSlotsRemedy}`];
}

/** The options that all plain ports should share, each with the consequence of a difference. */
const plainPortOptions = [
  ['redisPlainDatabase', '--redis-plain-database', 'see other keys on each'],
  ['redisPlainOrder', '--redis-plain-order', 'get ordered pipelines only on some'],
] as const;

/** Reports plain ports that differ, because what a client gets then depends on its node. */
function findPlainPortWarnings({ nodes }: ClusterOverview): readonly string[] {
  return plainPortOptions.flatMap(([field, option, consequence]) => {
    const ports = nodes.flatMap(({ node, reply }) =>
      reply?.[field] ? [{ id: node.nodeId, value: reply[field] }] : [],
    );
    if (new Set(ports.map(({ value }) => value)).size < 2) return [];
    const values = ports.map(({ id, value }) => `${value} on node ${id}`).join(', ');
    return [
      `${option} is ${values}: Redis clients ${consequence}, so set the same value on all nodes`,
    ];
  });
}

/** Returns a warning for each node without a Redis port, if other nodes have one. */
function findRedisPortWarnings({ nodes }: ClusterOverview): readonly string[] {
  const answering = nodes.filter(({ reply }) => reply !== undefined);
  const without = answering.filter(({ reply }) => !reply?.redisAddress);
  if (without.length === 0 || without.length === answering.length) return [];
  return without.map(
    ({ node }) =>
      `node ${node.nodeId} has no port for Redis clients, and others have: each command for a shard that it leads ` +
      'must be forwarded; give it a free --redis-address, or set off on all nodes',
  );
}

export class ReplicaCheck {
  private readonly client: Pick<QuorateClient, 'takeHash' | 'replicaHash'>;
  private readonly overview: Pick<ClusterOverview, 'groups' | 'nodes'>;
  private readonly stallTimeoutMs: number;
  private readonly results: GroupResult[] = [];
  private hashedBytes = 0;

  /**
   * `withinMs` limits only the time during which a replica neither applies entries nor hashes
   * data.
   */
  constructor(
    client: ReplicaCheck['client'],
    overview: ReplicaCheck['overview'],
    withinMs: number,
  ) {
    this.client = client;
    this.overview = overview;
    this.stallTimeoutMs = withinMs;
  }

  get progressText(): string {
    const groups = `${this.results.length} of ${countNoun(this.overview.groups.length, 'group')}`;
    return `${groups} checked, ${formatBytes(this.hashedBytes)} hashed`;
  }

  async checkAllGroups(): Promise<readonly GroupResult[]> {
    const { results } = this;
    await runWorkers(concurrentGroupsMax, this.overview.groups, async (ownGroups) => {
      for (const group of ownGroups) results.push(await this.checkGroup(group));
    });
    return results.sort((a, b) => a.id - b.id);
  }

  private async checkGroup(group: GroupOverview): Promise<GroupResult> {
    const { id, name } = group;
    let result: GroupResult = { id, name, index: 0, error: '', replicas: [] };
    for (let round = 0; round < attemptsPerGroupMax; round++) {
      try {
        const { index } = await this.client.takeHash({ groupId: id });
        const { voters = group.nodes, readers = [] } = group.leader?.status ?? {};
        // A read replica that is absent or being rebuilt does not make the check incomplete.
        const members = [
          ...voters,
          ...readers.filter((node) => group.replicas.get(node)?.restoring === false),
        ];
        const replicas = await Promise.all(
          members.map((node) => this.waitForReplicaHash(id, index, node)),
        );
        result = { id, name, index, error: '', replicas };
      } catch (error) {
        const why = group.leader === undefined ? 'no leader: ' : '';
        return { ...result, error: `${why}${describeError(error)}` };
      }
      const shouldRetry = result.replicas.some(
        ({ node, error }) => error !== '' && this.findNode(node)?.reply !== undefined,
      );
      if (!shouldRetry || result.replicas.some(({ error }) => error === noProgressMessage)) break;
    }
    return result;
  }

  private findNode(id: number): NodeStatus | undefined {
    return this.overview.nodes.find(({ node }) => node.nodeId === id);
  }

  private async waitForReplicaHash(
    groupId: number,
    atIndex: number,
    node: number,
  ): Promise<ReplicaResult> {
    const none = { node, hash: '', keys: 0 };
    const found = this.findNode(node);
    if (found?.reply === undefined)
      return { ...none, error: found?.error ?? 'was removed from the cluster' };
    try {
      const reply = await waitForStateHash(
        { clock: processClock, stallMsMax: this.stallTimeoutMs },
        () => this.client.replicaHash(found.node.clientAddress, { groupId, atIndex }),
        (bytes) => (this.hashedBytes += bytes),
      );
      if (reply === undefined) return { ...none, error: noProgressMessage };
      return { node, hash: reply.hash, keys: reply.keys, error: '' };
    } catch (error) {
      return { ...none, error: describeError(error) };
    }
  }
}

function listProblems({ name, index, error, replicas }: GroupResult): readonly string[] {
  if (error !== '') return [`${name} could not be checked: ${error}`];
  const missing = replicas
    .filter((replica) => replica.error !== '')
    .map((replica) => `${name} on node ${replica.node} was not compared: ${replica.error}`);
  const hashed = replicas.filter(({ hash }) => hash !== '');
  if (new Set(hashed.map(({ hash }) => hash)).size <= 1) return missing;
  const each = hashed.map(
    ({ node, hash, keys }) => `node ${node} ${shortenHash(hash)} (${formatCount(keys)} keys)`,
  );
  return [`${name} DIFFERS at index ${index}: ${each.join(', ')}`, ...missing];
}

/** Formats the one-line summary that ends the output. */
function formatSummary(
  { topology, groups }: ClusterOverview,
  results: readonly GroupResult[],
  isComplete: boolean,
): string {
  const shards = results.filter(({ id }) => id > 0);
  const replicas = shards.flatMap((result) => result.replicas);
  // A group that did not accept the hash command reports no replicas, so its assigned nodes are
  // counted instead.
  const all = sumBy(
    shards,
    ({ id, replicas: named }) =>
      named.length || (groups.find((group) => group.id === id)?.nodes.length ?? 0),
  );
  const compared = replicas.filter(({ hash }) => hash !== '').length;
  const keys = sumBy(shards, (shard) => shard.replicas[0]?.keys ?? 0);
  const differing = results
    .filter(hasDivergentReplicas)
    .map(({ name, index }) => `${name} at index ${index}`);
  const at = `at map version ${topology.version}`;
  if (differing.length > 0)
    return paint.red(
      `DIFFERENT: ${differing.join(', ')}, of ${countNoun(shards.length, 'shard')} ${at}`,
    );
  const counts = `${countNoun(shards.length, 'shard')}, ${compared} of ${all} replicas`;
  if (!isComplete) return paint.red(`incomplete: ${counts} compared and equal ${at}`);
  return (
    `${paint.green('ok')}: ${countNoun(shards.length, 'shard')}, ${countNoun(replicas.length, 'replica')}, ` +
    `${countNoun(keys, 'key')}, hash ${shortenHash(combineHashes(results))} ${at}`
  );
}

function hasDivergentReplicas({ replicas }: GroupResult): boolean {
  return new Set(replicas.map(({ hash }) => hash).filter((hash) => hash !== '')).size > 1;
}

/** Combines the state hashes of all groups into one hash for the cluster. */
function combineHashes(results: readonly GroupResult[]): string {
  const hash = createHash('sha256');
  for (const { id, replicas } of results) hash.update(`${id} ${replicas[0]?.hash ?? ''}\n`);
  return hash.digest('hex');
}

function shortenHash(hash: string): string {
  return hash.slice(0, 16);
}

function describeError(error: unknown): string {
  return error instanceof KvError ? `${error.message} [${error.code}]` : String(error);
}
