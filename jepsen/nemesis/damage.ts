/**
 * Corrupts a file of one stopped node by flipping a bit or truncating it. The node must then refuse
 * to start, exit when it reads the damage, or recover from its peers. It must never return wrong
 * data.
 *
 * No other fault runs at the same time. A truncated log looks like a write torn by a power cut, so
 * the entries that this node had acknowledged must survive on the other nodes.
 */
import {
  cpSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  truncateSync,
  writeFileSync,
} from 'node:fs';
import { join } from 'node:path';
import {
  readAllReplicas,
  releaseNodes,
  reserveNodes,
  tryRequest,
  type Fault,
  type NemesisContext,
  type Nemesis,
} from './nemesis.js';
import type { Random } from '../random.js';
import { sleep, pollUntil } from '../shell.js';

const corruptionKinds = ['log flip', 'log tail', 'state flip', 'state flip', 'state tail'] as const;
type CorruptionKind = (typeof corruptionKinds)[number];
/**
 * The wait after killing a node, in which other nodes replace it as leader. No election then needs
 * the vote of the node, which is about to lose part of its log.
 */
const leaderFailoverWaitMs = 3000;
const nodeStartTimeoutMs = 20_000;
const leaderTimeoutMs = 30_000;

interface Damage {
  readonly node: number;
  readonly kind: CorruptionKind;
  /** The copy of the node's directory from before the damage. */
  readonly kept: string;
}

export const corruptionNemesis: Nemesis = {
  name: 'damage',
  holdMs: [500, 2000],
  gapMs: [6000, 12_000],
  isAlone: true,
  probe: () => Promise.resolve(undefined),
  inject: injectCorruption,
};

async function injectCorruption(
  context: NemesisContext,
  random: Random,
): Promise<Fault | undefined> {
  const { cluster } = context;
  if (!(await pollUntil(20_000, () => cluster.isAvailable(), 250))) return undefined;
  const kind = random.pick(corruptionKinds);
  const [node] = reserveNodes(context, random.shuffled(context.nodes), 1);
  if (node === undefined) return undefined;
  await cluster.kill(node);
  await sleep(leaderFailoverWaitMs);
  const kept = join(context.folder, `undamaged-${node}`);
  cpSync(cluster.node(node).directory, kept, { recursive: true });
  const file = corruptFile(cluster.node(node).directory, kind, random);
  cluster.allowExit(node, true);
  cluster.startNode(node);
  const served = await pollUntil(nodeStartTimeoutMs, async () => {
    return !cluster.isRunning(node) || (await cluster.status(node)) !== undefined;
  });
  if (served && cluster.isRunning(node)) await readAllReplicas(context, node);
  return {
    what: `${kind} in ${file ?? 'no file'}`,
    target: `node ${node}, which ${cluster.isRunning(node) ? 'continues' : 'has stopped'}`,
    heal: async () => {
      await recoverNode(context, { node, kind, kept });
      cluster.allowExit(node, false);
      releaseNodes(context, [node]);
    },
    verifyEffect: () => Promise.resolve(file !== undefined),
  };
}

/**
 * Restores the undamaged files of a node that has exited, and checks that the node catches up. A
 * node that still runs with damaged engine files is restored too, because a compaction would hit
 * the damage minutes later.
 */
async function recoverNode(context: NemesisContext, damage: Damage): Promise<void> {
  const { cluster, violations } = context;
  const { node, kind, kept } = damage;
  if (cluster.isRunning(node) && kind.startsWith('state')) await cluster.kill(node);
  // A node may notice that its log is too short only when a leader's next message arrives.
  let hasSettled = await waitUntilCaughtUpOrStopped(context, node);
  if (!cluster.isRunning(node)) {
    await restoreFiles(context, damage);
    cluster.startNode(node);
    hasSettled = await waitUntilCaughtUpOrStopped(context, node);
  }
  rmSync(kept, { recursive: true, force: true });
  if (!hasSettled || !cluster.isRunning(node))
    violations.push(`node ${node} did not catch up with the others after ${kind}`);
}

async function waitUntilCaughtUpOrStopped(context: NemesisContext, node: number): Promise<boolean> {
  const wanted = await readCommitIndexes(context);
  return pollUntil(
    60_000,
    async () => !context.cluster.isRunning(node) || (await hasCaughtUp(context, node, wanted)),
    250,
  );
}

/**
 * Puts back the files from before the damage. If only the engine's files were damaged, the log keeps
 * its newer entries, and the state is rebuilt from it. If the log was damaged, the node may have
 * acknowledged and applied further entries before it stopped. The old log lacks them, so the state
 * is restored too, and the leaders that remember those acknowledgements are replaced.
 */
async function restoreFiles(context: NemesisContext, { node, kind, kept }: Damage): Promise<void> {
  const isLogDamaged = kind.startsWith('log');
  if (isLogDamaged) await replaceAllLeaders(context);
  // The node may have changed its identity file after it found the damage.
  for (const part of ['state', 'identity.json', ...(isLogDamaged ? ['raft-log'] : [])]) {
    const place = join(context.cluster.node(node).directory, part);
    rmSync(place, { recursive: true, force: true });
    cpSync(join(kept, part), place, { recursive: true });
  }
}

/**
 * Makes every group elect a leader in a higher term. Unlike the old leader, the new one does not
 * assume that the stopped node still has the entries that it has acknowledged.
 */
async function replaceAllLeaders({ cluster, violations }: NemesisContext): Promise<void> {
  const listReplicas = async () => (await cluster.statuses()).flatMap(({ groups }) => groups);
  const rising = (await listReplicas()).toSorted((a, b) => a.term - b.term);
  const highestTerms = new Map(rising.map(({ groupId, term }) => [groupId, term]));
  for (const [groupId, oldTerm] of highestTerms) {
    const tryToReplace = async (): Promise<boolean> => {
      const replicas = (await listReplicas()).filter((replica) => replica.groupId === groupId);
      if (replicas.some(({ role, term }) => role === 'leader' && term > oldTerm)) return true;
      await tryRequest(() => cluster.admin.transferLeader({ groupId }, { timeoutMs: 5000 }));
      return false;
    };
    if (!(await pollUntil(leaderTimeoutMs, tryToReplace, 250)))
      violations.push(`group ${groupId} got no new leader while a damaged node was stopped`);
  }
}

/**
 * Returns each group's highest commit index. All replicas are asked, because a group may have no
 * leader now.
 */
async function readCommitIndexes({
  cluster,
}: NemesisContext): Promise<ReadonlyMap<number, number>> {
  const groups = (await cluster.statuses()).flatMap((reply) => reply.groups);
  const rising = groups.toSorted((a, b) => a.commitIndex - b.commitIndex);
  return new Map(rising.map(({ groupId, commitIndex }) => [groupId, commitIndex]));
}

/** The node must also know each leader, because only a leader's message reveals a log that is too short. */
async function hasCaughtUp(
  { cluster }: NemesisContext,
  node: number,
  wanted: ReadonlyMap<number, number>,
): Promise<boolean> {
  const own = (await cluster.status(node))?.groups ?? [];
  return (
    own.length > 0 &&
    own.every(
      ({ groupId, appliedIndex, leaderNode }) =>
        leaderNode !== 0 && appliedIndex >= (wanted.get(groupId) ?? Infinity),
    )
  );
}

/** Damages one file and returns a description of it, or undefined if there is no suitable file. */
function corruptFile(directory: string, kind: CorruptionKind, random: Random): string | undefined {
  const folder = kind.startsWith('log') ? 'raft-log' : 'state';
  const wanted = kind.startsWith('log') ? /./ : /\.(sst|log)$|^MANIFEST/;
  const files = readdirSync(join(directory, folder), { recursive: true, encoding: 'utf8' })
    .filter((name) => wanted.test(name.split('/').at(-1) ?? ''))
    .map((name) => ({ name: join(folder, name), path: join(directory, folder, name) }))
    .filter(({ path }) => statSync(path).isFile() && statSync(path).size > 0);
  if (files.length === 0) return undefined;
  const { name, path } = random.pick(files);
  const content = readFileSync(path);
  // Skip the trailing zeros, which are preallocated space that was never written.
  const end = content.findLastIndex((byte) => byte !== 0) + 1;
  if (end === 0) return undefined;
  if (kind.endsWith('tail')) {
    truncateSync(path, Math.max(0, end - random.integer(1, Math.min(end, 4096))));
    return name;
  }
  const at = random.integer(0, end - 1);
  content[at] = (content[at] ?? 0) ^ (1 << random.integer(0, 7));
  writeFileSync(path, content);
  return `${name} at ${at}`;
}
