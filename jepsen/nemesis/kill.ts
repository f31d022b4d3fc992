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

const targetKinds = ['leader', 'leader', 'leader', 'any', 'any', 'any', 'majority', 'all'] as const;

export const killNemesis: Nemesis = {
  name: 'kill',
  holdMs: [0, 4000],
  gapMs: [4000, 12_000],
  probe: () => Promise.resolve(undefined),
  inject: injectKill,
};

async function injectKill(field: NemesisContext, random: Random): Promise<Fault | undefined> {
  const { cluster } = field;
  const kind = random.pick(targetKinds);
  const leader = kind === 'leader' ? await pickRandomLeader(field, random) : undefined;
  const others = random.shuffled(field.nodes);
  const count = {
    leader: 1,
    any: 1,
    majority: Math.floor(others.length / 2) + 1,
    all: others.length,
  };
  const victims = reserveNodes(field, leader === undefined ? others : [leader], count[kind]);
  if (victims.length === 0) return undefined;
  const ran = victims.filter((node) => cluster.isRunning(node));
  await Promise.all(victims.map((node) => cluster.kill(node)));
  return {
    what: `kill -9 (${kind})`,
    target: formatNodeNames(victims),
    heal: () => {
      for (const node of victims) cluster.startNode(node);
      releaseNodes(field, victims);
      return Promise.resolve();
    },
    verifyEffect: () => Promise.resolve(ran.length > 0),
  };
}
