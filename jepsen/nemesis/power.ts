/**
 * Simulates a power failure of one node, a majority or all nodes. Data that was not synced is lost.
 */
import {
  releaseNodes,
  formatNodeNames,
  pickRandomLeader,
  reserveNodes,
  type Fault,
  type NemesisContext,
  type Nemesis,
} from './nemesis.js';
import type { Random } from '../random.js';

const powerLossTargetKinds = ['leader', 'any', 'majority', 'all'] as const;

export const powerLossNemesis: Nemesis = {
  name: 'power',
  holdMs: [0, 3000],
  gapMs: [4000, 12_000],
  probe: ({ volumes }) => Promise.resolve(typeof volumes === 'string' ? volumes : undefined),
  inject: injectPowerLoss,
};

async function injectPowerLoss(
  context: NemesisContext,
  random: Random,
): Promise<Fault | undefined> {
  const { cluster, volumes } = context;
  if (typeof volumes === 'string') return undefined;
  const kind = random.pick(powerLossTargetKinds);
  const leader = kind === 'leader' ? await pickRandomLeader(context, random) : undefined;
  const others = random.shuffled(context.nodes);
  const most = Math.floor(others.length / 2) + 1;
  const count = { leader: 1, any: 1, majority: most, all: others.length }[kind];
  const victims = reserveNodes(context, leader === undefined ? others : [leader], count);
  if (victims.length === 0) return undefined;
  // Pause all victims first, so that none keeps running after any of their disks has lost power.
  for (const node of victims) cluster.pause(node);
  for (const node of victims) await volumes.cutPower(node);
  await Promise.all(victims.map((node) => cluster.kill(node)));
  let lost = 0;
  return {
    what: `power cut (${kind})`,
    target: formatNodeNames(victims),
    heal: async () => {
      for (const node of victims) {
        if (await volumes.restorePower(node)) lost++;
        cluster.startNode(node);
      }
      releaseNodes(context, victims);
    },
    verifyEffect: () => Promise.resolve(lost === victims.length),
  };
}
