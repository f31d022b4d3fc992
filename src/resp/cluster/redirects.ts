/**
 * Sends clients of Redis Cluster to the node that leads the slot of a command. While there is none, the node waits
 * instead of the client: client libraries hand such errors to the application, or give up too soon.
 */
import { isPin } from '../../slots/pins.js';
import { slotOf, type Slot } from '../../slots/slot.js';
import type { ClusterTopology } from './cluster-topology.js';
import { keysOf, type Command, type CommandContext } from '../command.js';
import { error, type Reply } from '../protocol/reply.js';
import { patienceMs } from '../execution/store.js';

const lookEveryMs = 15;

/** The reply with the node that serves a command. */
type Way = Reply | 'here' | 'nowhere';

const crossSlot = error("CROSSSLOT Keys in request don't hash to the same slot");
const noLeader = error(
  'CLUSTERDOWN Hash slot not served: its shard has no leader, and nothing was applied',
);

/**
 * Returns the reply that sends the client elsewhere; undefined: the command runs here. A promise only where the node
 * has to wait: commands without keys must run at once.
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
    // Pins may come and go meanwhile. Only keys that are all in one pin are elsewhere than their hash slot.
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
    // The client may have sent it again elsewhere.
    if (caller.isGone) break;
    const way = look();
    if (way !== 'nowhere') return way === 'here' ? undefined : way;
  }
  return noLeader;
}

/** The keys of `home` are in `slot`: there, or in one of its pins. */
function wayTo(cluster: ClusterTopology, home: Slot, slot: Slot): Way {
  const server = cluster.serverOf(slot);
  if (server === 'here') return 'here';
  const master = isPin(slot) ? cluster.serverOf(home) : server;
  if (server === undefined || master === undefined) return 'nowhere';
  // ASK is for these keys alone: the client keeps the way to the rest of the slot.
  const [word, { host, port }] = master === 'here' ? ['ASK', server] : ['MOVED', master];
  return error(`${word} ${home} ${host}:${port}`);
}
