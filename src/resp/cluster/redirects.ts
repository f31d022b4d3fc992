/**
 * Redis Cluster redirection: replies MOVED or ASK to send a client to the node that leads a
 * command's slot.
 *
 * While a slot has no leader, this node waits for an election instead of returning an error,
 * because client libraries pass such errors to the application or give up too soon.
 */
import { isPin } from '../../slots/pins.js';
import { slotOf, type Slot } from '../../slots/slot.js';
import type { ClusterTopology } from './cluster-topology.js';
import { keysOf, type Command, type CommandContext } from '../command.js';
import { error, type Reply } from '../protocol/reply.js';
import { patienceMs } from '../execution/store.js';

const lookEveryMs = 15;

/**
 * A redirect reply, `here` if this node serves the command, or `nowhere` if the slot has no leader.
 */
type Way = Reply | 'here' | 'nowhere';

const crossSlot = error("CROSSSLOT Keys in request don't hash to the same slot");
const noLeader = error(
  'CLUSTERDOWN Hash slot not served: its shard has no leader, and nothing was applied',
);

/**
 * Returns the error reply that redirects the client, or undefined if the command executes on this
 * node. The result is a promise only if the node must wait for a leader, because commands without
 * keys must execute synchronously.
 */
export function redirect(
  command: Command,
  words: readonly Buffer[],
  { cluster, store, caller }: CommandContext,
): Reply | Promise<Reply | undefined> | undefined {
  const keys = cluster === undefined ? [] : keysOf(command, words);
  const [first] = keys;
  if (cluster === undefined || first === undefined) return undefined;
  const home = slotOf(first);
  if (keys.some((key) => slotOf(key) !== home)) return crossSlot;
  const isFollowed = caller.readsReplicas && command.flags.includes('readonly');
  const look = (): Way => {
    // The slot is looked up on every attempt, because pins can change during the wait. A command
    // goes to a pin only if that pin holds all of its keys.
    const ofFirst = store.slotOf(first);
    const slot = keys.every((key) => key === first || store.slotOf(key) === ofFirst)
      ? ofFirst
      : home;
    return isFollowed && cluster.hasReplicaOf(slot) ? 'here' : wayTo(cluster, home, slot);
  };
  const way = look();
  if (way === 'nowhere') return waitFor(look, cluster.clock, caller);
  return way === 'here' ? undefined : way;
}

async function waitFor(
  look: () => Way,
  clock: ClusterTopology['clock'],
  caller: CommandContext['caller'],
): Promise<Reply | undefined> {
  const untilMs = clock.monotonicMs() + patienceMs;
  while (clock.monotonicMs() < untilMs) {
    await new Promise<void>((resolve) => {
      clock.after(lookEveryMs, resolve);
    });
    // A client that has disconnected may already have resent the command to another node.
    if (caller.isGone) break;
    const way = look();
    if (way !== 'nowhere') return way === 'here' ? undefined : way;
  }
  return noLeader;
}

/**
 * Finds the route for keys of `hashSlot` that are stored in `slot`, which is either the hash slot
 * itself or one of its pins.
 */
function wayTo(cluster: ClusterTopology, home: Slot, slot: Slot): Way {
  const server = cluster.serverOf(slot);
  if (server === 'here') return 'here';
  const master = isPin(slot) ? cluster.serverOf(home) : server;
  if (server === undefined || master === undefined) return 'nowhere';
  // ASK redirects only this command, so the client keeps its route to the rest of the hash slot.
  const [word, { host, port }] = master === 'here' ? ['ASK', server] : ['MOVED', master];
  return error(`${word} ${home} ${host}:${port}`);
}
