/** What the clients of the watch simulation share, and the plans of its runs. */
import {
  defaultRoundLimits,
  type RoundLimits,
} from '../../../src/shard/transactions/round-limits.js';
import type { Coverage } from '../coverage.js';
import { drawNodePlan, type NodeFault, type NodeOperation, type NodePlan } from '../node/plan.js';
import type { NodeWorld, SimNode } from '../node/sim-node.js';
import { SimRandom } from '../random.js';
import { ChangeLog } from './change-log.js';
import type { WatchedNames } from './replay.js';

export const watchCovered = [
  'watch from now',
  'watch with current',
  'watch resumed',
  'watch reset',
  'watch unavailable',
  'strict watch ended',
  'watcher stalled',
  'history read from disk',
  'history dropped for space',
  'event',
  'expiry seen',
  'fragment',
  'piece applied',
  'range ok',
  'range failed',
  'jobs paged',
  'lease renewed',
  'lease revoked',
  'lease expired',
  'lease resumed from a checkpoint',
  'lock acquired',
  'lock found held',
] as const;

/**
 * The seeds take turns. `moves` keeps every event on every replica, `faults` has all faults of the
 * node simulator, and `tiny` adds a history that holds only a few entries. `stored` has such a
 * small ring buffer too, but keeps every event on disk, through kills and power cuts.
 */
const flavours = ['stored', 'faults', 'tiny', 'stored', 'moves'] as const;
const getFlavour = (seed: number): (typeof flavours)[number] =>
  flavours[seed % flavours.length] ?? 'moves';
const keepsAllEvents = (seed: number): boolean => ['moves', 'stored'].includes(getFlavour(seed));

/** A ring buffer of this size holds all events of a run. */
const wholeHistoryKib = 4096;

/** The values of `--watch-retain` from which each flavour picks one. */
const retentionChoices = {
  moves: ['off', '=1s,0.01'],
  stored: ['=2h,64', '=2h,64;{=2h,64;free/=1s,0.001'],
  faults: ['=2h,64', '=2s,64;{=2h,0.05'],
  tiny: ['off', '=1s,0.01', '=2h,0.004;free/=2h,1', '{=2s,64'],
} as const;

/** The faults and operations that lose no history. */
const harmless = new Set<NodeFault | NodeOperation>([
  'slow disk',
  'wall clock jump',
  'migration paused',
  'migration resumed',
  'migration cancelled',
  'leadership transferred',
  'leader placed',
  'hash asked for',
]);

export function drawWatchPlan(seed: number): NodePlan {
  const plan = drawNodePlan(seed);
  const random = new SimRandom(seed ^ 0x3a7c4);
  const flavour = getFlavour(seed);
  const select = <K extends NodeFault | NodeOperation>(
    all: ReadonlyMap<K, number>,
  ): Map<K, number> =>
    new Map([...all].filter(([name]) => !keepsAllEvents(seed) || harmless.has(name)));
  const operations = select(plan.operations).set('migration begun', random.between(100, 600));
  if (random.chance(0.5)) operations.set('keys pinned', 600).set('keys unpinned', 700);
  if (random.chance(0.15)) operations.set('shard split', 2500);
  // A merge is rejected while its shard has a migration, so these runs have few.
  if (random.chance(0.15) && !keepsAllEvents(seed))
    operations.set('shard merged', 1000).set('migration begun', 3000);
  const faults = select(plan.faults);
  if (flavour === 'stored')
    faults.set('kill', 4000).set('power cut', 4000).set('power cut of all', 3000);
  if (flavour === 'faults' && random.chance(0.5)) faults.set('disk nearly full', 2000);
  const calm = {
    logKeptKib: 8192,
    replaceAfterMs: 300_000,
    links: { delayMinMs: 0.2, delayMaxMs: random.between(1, 30), loss: 0, longHold: 0 },
  };
  return {
    ...plan,
    ...(keepsAllEvents(seed) ? calm : {}),
    shards: Math.max(2, plan.shards),
    isUpgraded: seed % 7 === 0,
    historyKib:
      flavour === 'tiny' || flavour === 'stored' ? (random.pick([1, 4, 16]) ?? 1) : wholeHistoryKib,
    watchRetain: random.pick(retentionChoices[flavour]),
    faults,
    operations,
    roundLimits: seed % 4 === 0 ? undefined : drawRoundLimits(random),
  };
}

function drawRoundLimits(random: SimRandom): RoundLimits {
  return {
    ...defaultRoundLimits,
    lightKeysMax: random.pick([4, 16, 64]) ?? 0,
    entryRecordsMax: random.pick([2, 6, 10]) ?? 0,
    pieceRecordsMax: random.pick([2, 6, 10]) ?? 0,
  };
}

export class WatchWorld {
  readonly sim: NodeWorld;
  readonly log: ChangeLog;
  readonly coverage: Coverage<(typeof watchCovered)[number]>;

  constructor(sim: NodeWorld, coverage: WatchWorld['coverage']) {
    this.sim = sim;
    this.log = new ChangeLog(sim);
    this.coverage = coverage;
  }

  /** With the whole history, only a pin that divides a tagged prefix, or a lost string, may reset a watch. */
  mayReset({ key, prefix }: WatchedNames): boolean {
    const { seed, operations } = this.sim.plan;
    if (!keepsAllEvents(seed) || (prefix && this.mayHaveLostString(key))) return true;
    return prefix && key.includes('}') && operations.has('keys pinned');
  }

  /** A small ring buffer has no room for the final value of a string in chunks that is replaced or removed. */
  private mayHaveLostString(prefix: string): boolean {
    const { log, sim } = this;
    if (sim.plan.historyKib === wholeHistoryKib) return false;
    return log.keys.some((key) => key.startsWith(prefix) && log.hasDroppedChunks(key));
  }

  /** Picks a node that runs and knows the cluster. */
  pickNode(random: SimRandom, except?: SimNode): SimNode | undefined {
    return random.pick(
      this.sim.nodes.filter(
        (node) => node !== except && node.isWell && (node.port?.components.view.version ?? 0) > 0,
      ),
    );
  }
}
