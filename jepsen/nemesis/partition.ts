/**
 * Partitions the network: into two halves, in one direction only, into a ring, or by isolating a
 * leader.
 */
import { pickRandomLeader, type Fault, type NemesisContext, type Nemesis } from './nemesis.js';
import { allLinks, type Link } from '../../src/testing/network/network.js';
import type { Random } from '../random.js';

const partitionKinds = ['half', 'half', 'one way', 'ring', 'leader alone', 'leader alone'] as const;

export const partitionNemesis: Nemesis = {
  name: 'partition',
  holdMs: [1000, 8000],
  gapMs: [3000, 10_000],
  probe: ({ network }) => Promise.resolve(network.cannotCut),
  inject: injectPartition,
};

async function injectPartition(
  context: NemesisContext,
  random: Random,
): Promise<Fault | undefined> {
  const { network } = context;
  const drawn = random.pick(partitionKinds);
  // A ring of three nodes would cut no link.
  const kind = drawn === 'ring' && context.nodes.length < 4 ? 'half' : drawn;
  const leader = kind === 'leader alone' ? await pickRandomLeader(context, random) : undefined;
  const order = random.shuffled(context.nodes);
  const first = leader ?? order[0];
  if (first === undefined) return undefined;
  const before = await network.countAffected();
  const links = chooseLinksToCut(kind, order, first, random);
  await network.cut(links);
  return {
    what: `partition (${kind})`,
    target: links.map(({ from, to }) => `${from}>${to}`).join(' '),
    heal: () => network.cut([]),
    verifyEffect: async () => (await network.countAffected()) > before,
  };
}

function chooseLinksToCut(
  kind: (typeof partitionKinds)[number],
  order: readonly number[],
  first: number,
  random: Random,
): readonly Link[] {
  const links = allLinks(order);
  switch (kind) {
    case 'half': {
      const side = new Set(order.slice(0, Math.floor(order.length / 2)));
      return links.filter(({ from, to }) => side.has(from) !== side.has(to));
    }
    case 'one way': {
      const outward = random.chance(0.5);
      return links.filter(({ from, to }) => (outward ? from : to) === first);
    }
    case 'ring':
      // Each node reaches only its two neighbours in the ring.
      return links.filter(({ from, to }) => {
        const apart = Math.abs(order.indexOf(from) - order.indexOf(to));
        return apart !== 1 && apart !== order.length - 1;
      });
    case 'leader alone':
      return links.filter(({ from, to }) => from === first || to === first);
  }
}
