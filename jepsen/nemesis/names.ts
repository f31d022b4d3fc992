/** Makes the DNS names of nodes slow, dead or stale, and checks that the cluster still serves. */
import type { NodeNames } from '../node-names.js';
import type { Random } from '../random.js';
import { describeMissingPrograms, pollUntil } from '../shell.js';
import {
  checkMessages,
  checkWrites,
  findVotersByGroup,
  hasLivingMajority,
  metadataGroup,
  progressTimeoutMs,
} from './name-checks.js';
import {
  formatNodeNames,
  listVotingNodes,
  releaseNodes,
  reserveNodes,
  type Fault,
  type Nemesis,
  type NemesisContext,
} from './nemesis.js';

/** A write of this size is forwarded to the leader's client port, and not over a Raft connection. */
const largeValueBytes = 2_000_000;
const pollIntervalMs = 250;

type NameContext = NemesisContext & { readonly names: NodeNames };

function defineNameNemesis(
  timing: Pick<Nemesis, 'name' | 'holdMs' | 'gapMs'>,
  inject: (context: NameContext, random: Random) => Promise<Fault | undefined>,
): Nemesis {
  return {
    ...timing,
    needsNames: true,
    probe: ({ names }) =>
      Promise.resolve(
        typeof names === 'string' ? names : describeMissingPrograms(['ss', 'iproute2']),
      ),
    inject: (context, random) => {
      const { names } = context;
      if (typeof names === 'string') throw new Error(names);
      return inject({ ...context, names }, random);
    },
  };
}

export const slowNameNemesis = defineNameNemesis(
  { name: 'slow-name', holdMs: [8000, 15_000], gapMs: [5000, 15_000] },
  injectSlowName,
);

/** The fault is held long enough for the lookups of the dead names to queue up before the restart. */
export const deadNameNemesis = defineNameNemesis(
  { name: 'dead-name', holdMs: [10_000, 15_000], gapMs: [10_000, 50_000] },
  injectDeadNames,
);

export const staleNameNemesis = defineNameNemesis(
  { name: 'stale-name', holdMs: [4000, 8000], gapMs: [10_000, 40_000] },
  injectStaleNames,
);

/** A name answers late and its connections break. Other nodes must connect while it is still slow. */
async function injectSlowName(context: NameContext, random: Random): Promise<Fault | undefined> {
  const { names } = context;
  const [node] = reserveNodes(context, random.shuffled(context.nodes), 1);
  if (node === undefined) return undefined;
  const delayMs = random.integer(4000, 8000);
  const queriesBefore = names.countQueries([node]);
  const oldConnections = await names.listPeerConnections(node);
  names.publishAddress(node, delayMs);
  await names.resetConnections(node);
  // A kernel without CONFIG_INET_DIAG_DESTROY resets nothing, and `ss` does not report that.
  const remaining = await names.listPeerConnections(node);
  const wasReset = !remaining.some((remote) => oldConnections.includes(remote));
  let wasLookedUp = false;
  return {
    what: `connections reset, and answers ${delayMs} ms late for`,
    target: formatNodeNames([node]),
    heal: async () => {
      const isConnected = async (): Promise<boolean> =>
        (await names.listPeerConnections(node)).length > 0;
      if (!(await pollUntil(progressTimeoutMs, isConnected, pollIntervalMs)))
        context.violations.push(
          `slow-name: no node connected to node ${node} within ${progressTimeoutMs} ms`,
        );
      wasLookedUp = names.countQueries([node]) > queriesBefore;
      names.publishAddress(node);
      releaseNodes(context, [node]);
    },
    verifyEffect: () => Promise.resolve(wasReset && wasLookedUp),
  };
}

/**
 * A minority dies and its names get no answer. A healthy node then restarts, and the survivors must
 * accept writes before the names answer again.
 */
async function injectDeadNames(context: NameContext, random: Random): Promise<Fault | undefined> {
  const { cluster, names } = context;
  const metadataVoters = findVotersByGroup(await cluster.statuses()).get(metadataGroup) ?? [];
  const voting = random.shuffled(listVotingNodes(context));
  const [restarted, ...candidates] = voting.filter((node) => !context.taken.has(node));
  const dead: number[] = [];
  for (const node of candidates)
    if ([voting, metadataVoters].every((voters) => hasLivingMajority(voters, [...dead, node])))
      dead.push(node);
  if (restarted === undefined || dead.length === 0) return undefined;
  const reserved = reserveNodes(context, [restarted, ...dead], dead.length + 1);
  const queriesBefore = names.countQueries(dead);
  for (const node of dead) names.silenceName(node);
  await Promise.all(dead.map((node) => cluster.kill(node)));
  let hadEffect = false;
  return {
    what: `node ${restarted} restarts while no answer comes for the killed`,
    target: formatNodeNames(dead),
    heal: async () => {
      await cluster.kill(restarted);
      cluster.startNode(restarted);
      const { problems, checked } = await checkWrites(context, names, 1);
      const situation = `dead-name: with ${formatNodeNames(dead)} dead and node ${restarted} restarted`;
      context.violations.push(...problems.map((problem) => `${situation}, ${problem}`));
      hadEffect = checked + problems.length > 0 && names.countQueries(dead) > queriesBefore;
      for (const node of dead) {
        names.publishAddress(node);
        cluster.startNode(node);
      }
      releaseNodes(context, reserved);
    },
    verifyEffect: () => Promise.resolve(hadEffect),
  };
}

/**
 * Two nodes restart, and one gets the other's address, while the name server keeps the old records.
 * Once the name server has caught up, all calls must reach the right nodes.
 */
async function injectStaleNames(context: NameContext, random: Random): Promise<Fault | undefined> {
  const { cluster, names } = context;
  const moved = reserveNodes(context, random.shuffled(context.nodes), 2);
  const [giver, taker] = moved;
  if (giver === undefined || taker === undefined) {
    releaseNodes(context, moved);
    return undefined;
  }
  const isExchange = random.chance(0.5);
  await Promise.all(moved.map((node) => cluster.kill(node)));
  await names.assignAddresses(
    new Map([
      [giver, isExchange ? names.getAddress(taker) : names.findFreeAddress()],
      [taker, names.getAddress(giver)],
    ]),
  );
  const queriesBefore = names.countQueries([giver]);
  for (const node of moved) cluster.startNode(node);
  // A stale name misleads a caller only once the wrong node listens at its address.
  const isListening = async (): Promise<boolean> => (await cluster.status(taker)) !== undefined;
  const hasListened = await pollUntil(progressTimeoutMs, isListening, pollIntervalMs);
  const what = isExchange ? 'addresses exchanged' : 'an address taken over';
  let wasLookedUp = false;
  return {
    what: `stale names, ${what}:`,
    target: formatNodeNames(moved),
    heal: async () => {
      wasLookedUp = names.countQueries([giver]) > queriesBefore;
      for (const node of moved) names.publishAddress(node);
      const results = await Promise.all([
        checkMessages(context, names),
        checkWrites(context, names, largeValueBytes),
      ]);
      const situation = `stale-name: after ${formatNodeNames(moved)} moved`;
      for (const { problems } of results)
        context.violations.push(...problems.map((problem) => `${situation}, ${problem}`));
      releaseNodes(context, moved);
    },
    verifyEffect: () => Promise.resolve(hasListened && wasLookedUp),
  };
}
