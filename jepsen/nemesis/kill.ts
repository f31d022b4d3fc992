/** Kills a leader, a random node, a majority or all nodes with SIGKILL. */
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

const killTargetKinds = [
  'leader',
  'leader',
  'leader',
  'any',
  'any',
  'any',
  'majority',
  'all',
] as const;

export const killNemesis: Nemesis = {
  name: 'kill',
  holdMs: [0, 4000],
  gapMs: [4000, 12_000],
  probe: () => Promise.resolve(undefined),
  inject: (context, random) => injectKill(context, random, random.pick(killTargetKinds)),
};

/** This fault runs alone, because a node with another fault would be spared. */
export const killAllNemesis: Nemesis = {
  ...killNemesis,
  name: 'kill-all',
  holdMs: [0, 2000],
  gapMs: [8000, 20_000],
  isAlone: true,
  inject: (context, random) => injectKill(context, random, 'all'),
};

async function injectKill(
  context: NemesisContext,
  random: Random,
  kind: (typeof killTargetKinds)[number],
): Promise<Fault | undefined> {
  const { cluster } = context;
  const leader = kind === 'leader' ? await pickRandomLeader(context, random) : undefined;
  const others = random.shuffled(context.nodes);
  const count = {
    leader: 1,
    any: 1,
    majority: Math.floor(others.length / 2) + 1,
    all: others.length,
  };
  const victims = reserveNodes(context, leader === undefined ? others : [leader], count[kind]);
  if (victims.length === 0) return undefined;
  const ran = victims.filter((node) => cluster.isRunning(node));
  await Promise.all(victims.map((node) => cluster.kill(node)));
  return {
    what: `kill -9 (${kind})`,
    target: formatNodeNames(victims),
    heal: () => {
      for (const node of victims) cluster.startNode(node);
      releaseNodes(context, victims);
      return Promise.resolve();
    },
    verifyEffect: () => Promise.resolve(ran.length > 0),
  };
}
