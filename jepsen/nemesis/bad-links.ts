/** Degrades the network with packet loss or very low bandwidth. */
import { allLinks } from '../../src/testing/network/network.js';
import { formatNodeNames, type Nemesis } from './nemesis.js';

export const packetLossNemesis: Nemesis = {
  name: 'loss',
  holdMs: [2000, 8000],
  gapMs: [2000, 8000],
  probe: ({ network }) => Promise.resolve(network.cannotLose),
  inject: async ({ network, nodes }, random) => {
    const percent = random.pick([2, 10, 30]);
    const links = random.shuffled(allLinks(nodes)).slice(0, random.integer(2, nodes.length ** 2));
    const before = await network.countAffected();
    await network.dropPackets(links, percent);
    return {
      what: `loss of ${percent} %`,
      target: `${links.length} links`,
      heal: () => network.dropPackets([], 0),
      verifyEffect: async () => (await network.countAffected()) > before,
    };
  },
};

export const slowNetworkNemesis: Nemesis = {
  name: 'slow',
  holdMs: [2000, 8000],
  gapMs: [2000, 8000],
  probe: ({ network }) => Promise.resolve(network.cannotSlow),
  inject: async ({ network, nodes }, random) => {
    const rate = random.pick([64, 256, 1000]);
    const senders = random.shuffled(nodes).slice(0, random.integer(1, 2));
    const before = await network.countAffected();
    await network.throttle(senders, rate);
    return {
      what: `only ${rate} kbit/s from`,
      target: formatNodeNames(senders),
      heal: () => network.throttle([], 0),
      verifyEffect: async () => (await network.countAffected()) > before,
    };
  },
};
