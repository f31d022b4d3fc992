/** The plan of a run with a hasty operator, and the events that such runs count. */
import { drawNodePlan, type NodeFault, type NodePlan } from '../node/plan.js';
import { drawFrequencies } from '../draws.js';
import { SimRandom } from '../random.js';

/** The commands that the operator sends, by their names in the metadata group. */
export const commandKinds = [
  'addReplica',
  'removeReplica',
  'replaceReplica',
  'setMetadata',
  'drain',
  'undrain',
  'removeNode',
  'endOperation',
] as const;

export const operatorCovered = [
  ...commandKinds.map((kind) => `accepted: ${kind}` as const),
  'node added',
  'node decommissioned',
  'disk deleted',
  'removal of a voter refused',
  'promotion disturbed',
  'obstacle removed',
] as const;

export type OperatorCovered = (typeof operatorCovered)[number];

/** These faults destroy a disk, which a shard with one replica cannot survive. */
const losses: ReadonlySet<NodeFault> = new Set(['node lost for good', 'flipped bit']);

export function drawOperatorPlan(seed: number): NodePlan {
  const plan = drawNodePlan(seed);
  const random = new SimRandom(seed ^ 0x09e7a7);
  const replication = random.chance(0.5) ? 1 : 3;
  const shards = random.integer(1, 2);
  const faults = [...plan.faults].filter(([fault]) => !losses.has(fault));
  return {
    ...plan,
    nodes: replication + random.integer(0, 2),
    shards,
    replication,
    clients: 2,
    thinkMaxMs: 400,
    batchShare: 0,
    commandShare: 0,
    tickMs: 40,
    // The logs are short, so that most new replicas need a snapshot.
    valueBytes: 1500,
    segmentKib: 4,
    logKeptKib: 2,
    // A split hands over its slots in 64 steps, each of which waits for several syncs.
    disk: { ...plan.disk, syncMaxMs: Math.min(plan.disk.syncMaxMs, 30) },
    links: { ...plan.links, chunkDelayMsMax: random.pick([100, 2000, 5000]) ?? 0 },
    isUpgraded: seed % 3 === 0,
    // A change of members takes seconds, so it needs longer breaks between faults than a write.
    faults: new Map(faults.map(([fault, everyMs]) => [fault, 4 * everyMs])),
    operations: drawFrequencies(random, {
      'migration begun': [shards > 1 ? 0.3 : 0, 2000, 6000],
      'leadership transferred': [0.3, 1000, 5000],
      // Moving thousands of slots costs several times the CPU of the rest of a run.
      'shard split': [0.04, 10_000, 16_000],
      'shard merged': [0.04, 10_000, 16_000],
    }),
  };
}
