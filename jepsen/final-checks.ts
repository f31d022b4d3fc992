/**
 * Checks the cluster after the last fault has healed. It must recover by itself and still hold
 * every acknowledged write.
 */
import { slotOf, type TopologyReply } from '../src/client/index.js';
import type { LocalCluster } from '../src/testing/local-cluster.js';
import type { Verdict } from '../src/testing/history/history.js';
import { runCommand, pollUntil } from './shell.js';
import { encodeUtf8, type Actor, type Workload } from './workloads/workload.js';

/**
 * After the last fault has healed, all groups must have leaders and all shards must accept writes
 * within this time.
 */
const livenessTimeoutMs = 60_000;
const migrationTimeoutMs = 90_000;
const readConcurrency = 16;
const keySearchAttemptsMax = 20_000;

/** Appends the problems that it finds, and resolves with the number of items that it checked. */
type FinalCheck = (problems: string[]) => Promise<number>;

/**
 * Returns one verdict each for liveness, operator commands, migrations, final reads, locks,
 * replica equality and process exits.
 */
export async function runFinalChecks(options: {
  readonly cluster: LocalCluster;
  readonly workload: Workload;
  readonly actors: readonly Actor[];
  readonly program: string;
  readonly violations: readonly string[];
}): Promise<readonly Verdict[]> {
  const { cluster, workload, actors, program, violations } = options;
  return [
    await runFinalCheck('liveness', (problems) => checkLiveness(cluster, problems)),
    await runFinalCheck('operators', (problems) => undoOperatorCommands(cluster, problems)),
    await runFinalCheck('migrations', (problems) => checkMigrationsFinish(cluster, problems)),
    await runFinalCheck('final reads', (problems) => runFinalReads(workload, actors, problems)),
    await runFinalCheck('locks', (problems) => checkTransactionsFinish(cluster, problems)),
    await runFinalCheck('replicas', (problems) =>
      checkReplicasAreEqual(cluster, program, problems),
    ),
    await runFinalCheck('processes', (problems) => {
      problems.push(...violations);
      return checkNoUnexpectedExits(cluster, problems);
    }),
  ];
}

export async function runFinalCheck(checker: string, step: FinalCheck): Promise<Verdict> {
  const begunAt = performance.now();
  const details: string[] = [];
  const checked = await step(details).catch((error: unknown) => {
    details.push(String(error));
    return 0;
  });
  const ms = Math.round(performance.now() - begunAt);
  return { checker, valid: details.length === 0, checked, ms, details };
}

/** Checks that every node answers, every group has a leader, and every shard accepts a write. */
async function checkLiveness(cluster: LocalCluster, problems: string[]): Promise<number> {
  const deadline = performance.now() + livenessTimeoutMs;
  const left = (): number => Math.max(1, deadline - performance.now());
  if (!(await pollUntil(livenessTimeoutMs, () => cluster.isAvailable(), 250))) {
    problems.push(
      `the cluster has not recovered within ${livenessTimeoutMs} ms:\n${await cluster.describe()}`,
    );
    return 0;
  }
  const topology = await cluster.admin.topology({ timeoutMs: Math.min(45_000, left()) });
  const keys = findKeyPerShard(topology, 'alive');
  for (const [shard, key] of keys) {
    try {
      const timeoutMs = Math.min(45_000, left());
      await cluster.admin.put({ key: encodeUtf8(key), value: encodeUtf8('alive') }, { timeoutMs });
    } catch (error) {
      problems.push(`shard ${shard} accepts no write: ${String(error)}`);
    }
  }
  return keys.size;
}

/** Finds one key with this prefix for each shard that owns slots. */
export function findKeyPerShard(
  { slots }: TopologyReply,
  prefix: string,
): ReadonlyMap<number, string> {
  const wanted = new Set(slots.map(({ shardId }) => shardId));
  const found = new Map<number, string>();
  for (let n = 0; n < keySearchAttemptsMax && found.size < wanted.size; n++) {
    const slot = slotOf(encodeUtf8(`${prefix}-${n}`));
    const owner = slots.find(({ first, last }) => slot >= first && slot <= last)?.shardId;
    if (owner !== undefined && !found.has(owner)) found.set(owner, `${prefix}-${n}`);
  }
  return found;
}

/**
 * Cancels every node drain and resumes every paused migration. The fault that started one could not
 * undo it if the cluster was unavailable at the time.
 */
async function undoOperatorCommands({ admin }: LocalCluster, problems: string[]): Promise<number> {
  const { nodes, migrations: all } = await admin.topology();
  const commands = [
    ...nodes
      .filter(({ state }) => state === 'draining')
      .map(({ nodeId }) => ({ kind: 'undrain', node: nodeId })),
    ...all
      .filter(({ state }) => state === 'paused')
      .map(({ migrationId: id }) => ({ kind: 'setMigration', id, action: 'resume', reason: '' })),
  ];
  for (const command of commands) {
    await admin.changeCluster(command, { timeoutMs: 45_000 }).catch((error: unknown) => {
      problems.push(`${JSON.stringify(command)}: ${String(error)}`);
    });
  }
  return commands.length;
}

/** Checks that every slot migration finishes, even if faults interrupted it. */
async function checkMigrationsFinish(cluster: LocalCluster, problems: string[]): Promise<number> {
  let all: TopologyReply['migrations'] = [];
  const ended = await pollUntil(migrationTimeoutMs, async () => {
    all = (await cluster.admin.topology()).migrations;
    return all.every(({ endedMs }) => endedMs > 0);
  });
  if (ended) return all.length;
  const open = all.filter(({ endedMs }) => endedMs === 0);
  problems.push(
    `migrations have not ended within ${migrationTimeoutMs} ms: ${JSON.stringify(open)}`,
  );
  return all.length;
}

/** Checks that no lock or decision record of a transaction remains. Only leaders report them. */
async function checkTransactionsFinish(cluster: LocalCluster, problems: string[]): Promise<number> {
  let shardCount = 0;
  let unfinished: readonly string[] = [];
  await pollUntil(livenessTimeoutMs, async () => {
    const { shards } = await cluster.admin.topology();
    const groups = (await cluster.statuses()).flatMap((status) => status.groups);
    shardCount = shards.length;
    unfinished = shards.flatMap(({ shardId }) => {
      const leader = groups.find(({ groupId, role }) => groupId === shardId && role === 'leader');
      if (leader === undefined) return [`shard ${shardId} has no leader`];
      return leader.locks ? [`shard ${shardId} has ${JSON.stringify(leader.locks)}`] : [];
    });
    return unfinished.length === 0;
  });
  problems.push(...unfinished);
  return shardCount;
}

async function runFinalReads(
  workload: Workload,
  actors: readonly Actor[],
  problems: string[],
): Promise<number> {
  if (actors[0] !== undefined) await workload.finish?.(actors[0]);
  const waiting = [...workload.keys];
  const read = async (actor: Actor): Promise<void> => {
    for (let key = waiting.shift(); key !== undefined; key = waiting.shift())
      if (!(await workload.readBack(actor, key))) problems.push(`${key} cannot be read`);
  };
  await Promise.all(actors.slice(0, readConcurrency).map(read));
  return workload.keys.length;
}

/**
 * Runs `quorate cluster check`, which compares the hashes of all replicas at the same log index.
 */
async function checkReplicasAreEqual(
  cluster: LocalCluster,
  program: string,
  problems: string[],
): Promise<number> {
  const out = await runCommand(
    process.execPath,
    [program, 'cluster', 'check', '-o', 'json', '-e', cluster.endpoints.join(',')],
    { timeoutMs: 120_000, codes: [0, 3] },
  );
  const check = JSON.parse(out) as { problems?: string[]; groups?: { replicas: unknown[] }[] };
  // If the metadata group has no majority, the command prints only an error.
  problems.push(...(check.problems ?? [`could not be compared: ${out.trim()}`]));
  return (check.groups ?? []).reduce((sum, group) => sum + group.replicas.length, 0);
}

function checkNoUnexpectedExits(cluster: LocalCluster, problems: string[]): Promise<number> {
  for (const { node, signal, exitCode } of cluster.unexpectedExits)
    problems.push(
      `node ${node} stopped unexpectedly with ${signal ?? `exit code ${exitCode}`}: see its log`,
    );
  return Promise.resolve(cluster.ids.length);
}
