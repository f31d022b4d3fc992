/**
 * Redis Cluster redirection: replies MOVED or ASK to send a client to the node that leads a
 * command's slot.
 *
 * While a slot has no leader, this node waits for an election instead of returning an error,
 * because client libraries pass such errors to the application or give up too soon.
 */
import { sleep } from '../../runtime/waits.js';
import { isPin } from '../../slots/pins.js';
import { slotOf, type Slot } from '../../slots/slot.js';
import type { ClusterTopology } from '../cluster/cluster-topology.js';
import { extractKeys, type Command, type CommandContext } from '../definition/command.js';
import { error, type Reply } from '../protocol/reply.js';
import { leaderWaitMs } from '../store/store.js';

const leaderPollIntervalMs = 15;

/**
 * A redirect reply, `here` if this node serves the command, or `nowhere` if the slot has no leader.
 */
type Route = Reply | 'here' | 'nowhere';

type Redirection = Reply | Promise<Reply | undefined> | undefined;

const crossSlotError = error("CROSSSLOT Keys in request don't hash to the same slot");
const noLeaderError = error(
  'CLUSTERDOWN Hash slot not served: its shard has no leader, and nothing was applied',
);

/**
 * Returns the error reply that redirects the client, or undefined if the command executes on this
 * node. The result is a promise only if the node must wait for a leader, because commands without
 * keys must execute synchronously.
 */
export function findRedirect(
  command: Command,
  argv: readonly Buffer[],
  context: CommandContext,
): Redirection {
  return context.cluster && findClusterRedirect(command, argv, context.cluster, context);
}

function findClusterRedirect(
  command: Command,
  argv: readonly Buffer[],
  cluster: ClusterTopology,
  { store, client }: CommandContext,
): Redirection {
  const keys = extractKeys(command, argv);
  const [first] = keys;
  if (first === undefined) return undefined;
  const hashSlot = slotOf(first);
  if (keys.some((key) => slotOf(key) !== hashSlot)) return crossSlotError;
  const allowsReplicas = client.readsReplicas || client.staleLevel !== undefined;
  const isReplicaRead = allowsReplicas && command.flags.includes('readonly');
  const findRoute = (): Route => {
    // The slot is looked up on every attempt, because a pin (a dedicated slot for one key or
    // prefix) can be created or removed during the wait. A command is routed to a pin only if that
    // pin holds all of its keys.
    const firstKeySlot = store.slotOf(first);
    const slot = keys.every((key) => key === first || store.slotOf(key) === firstKeySlot)
      ? firstKeySlot
      : hashSlot;
    return isReplicaRead && cluster.hasLocalReplica(slot)
      ? 'here'
      : routeToSlot(cluster, hashSlot, slot);
  };
  const route = findRoute();
  if (route === 'nowhere') return waitForLeader(findRoute, cluster.clock, client);
  return route === 'here' ? undefined : route;
}

async function waitForLeader(
  findRoute: () => Route,
  clock: ClusterTopology['clock'],
  caller: CommandContext['client'],
): Promise<Reply | undefined> {
  const deadlineMs = clock.monotonicMs() + leaderWaitMs;
  while (clock.monotonicMs() < deadlineMs) {
    await sleep(clock, leaderPollIntervalMs);
    // A client that has disconnected may already have resent the command to another node.
    if (caller.isDisconnected) break;
    const route = findRoute();
    if (route !== 'nowhere') return route === 'here' ? undefined : route;
  }
  return noLeaderError;
}

/**
 * Finds the route for keys that hash to `hashSlot` and are stored in `slot`. The two differ if the
 * keys are pinned, which gives them a dedicated slot.
 */
function routeToSlot(cluster: ClusterTopology, hashSlot: Slot, slot: Slot): Route {
  const server = cluster.findServingNode(slot);
  if (server === 'here') return 'here';
  const master = isPin(slot) ? cluster.findServingNode(hashSlot) : server;
  if (server === undefined || master === undefined) return 'nowhere';
  // If this node leads the hash slot but not the pinned key, it replies ASK. Unlike MOVED, ASK
  // redirects only one command, so the client keeps its route for the hash slot's other keys.
  const [errorCode, { host, port }] = master === 'here' ? ['ASK', server] : ['MOVED', master];
  return error(`${errorCode} ${hashSlot} ${host}:${port}`);
}
