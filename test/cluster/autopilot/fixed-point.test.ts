import { expect } from 'chai';
import fc from 'fast-check';
import { simulateLifeCycle } from '../../../scripts/bench/autopilot/life-cycle.js';
import { GiB, ModelCluster } from '../../../scripts/bench/autopilot/model-cluster.js';
import { listLargeSlotProblems } from '../../../src/cluster/autopilot/size-rules.js';
import { slotCount } from '../../../src/slots/slot.js';
import { TopologyCheck } from '../../meta/topology-check.js';
import { cases, chooseSize, itWithAllCases } from '../../support/cases.js';
import { listWarnings } from './models.js';

const hosts = fc.record({
  zone: fc.constantFrom('a', 'b', 'c', 'd', undefined),
  instances: fc.constantFrom(1, 1, 1, 2),
  weight: fc.constantFrom(100, 100, 30, 400),
  diskGib: fc.constantFrom(60, 200, 4000),
  foreignShare: fc.constantFrom(0, 0, 0.6, 0.75, 0.9),
});
const clusters = fc.record({
  machines: fc.array(hosts, { minLength: 1, maxLength: 9 }),
  isRoomy: fc.boolean(),
  shards: fc.integer({ min: 1, max: 24 }),
  replicas: fc.constantFrom(1, 3, 3, 5),
  gib: fc.nat(80),
  /** The compression ratios of the shards, in turn. */
  ratios: fc.array(fc.constantFrom(0.7, 1, 3, 20), { minLength: 1, maxLength: 3 }),
  /** Slots with a size in GiB. */
  heavySlots: fc.array(fc.tuple(fc.nat(slotCount - 1), fc.nat(12)), { maxLength: 6 }),
});

describe('the autopilot as a whole', function () {
  this.timeout(300_000);

  it('reaches a fixed point for any zones, disks and sizes', () => {
    const property = fc.property(
      clusters,
      ({ machines, isRoomy, shards, replicas, gib, ratios, heavySlots }) => {
        const nodes = machines.flatMap(({ zone, instances, weight, diskGib, foreignShare }, host) =>
          Array.from({ length: instances }, (_, at) => ({
            labels: {
              host: `h${host}`,
              ...(zone && { zone }),
              ...(instances > 1 && { 'host-instance': `${at + 1}` }),
            },
            weight,
            ...(!isRoomy && {
              diskBytes: diskGib * GiB,
              foreignBytes: foreignShare * diskGib * GiB,
            }),
          })),
        );
        const cluster = new ModelCluster(nodes.slice(0, 1), {
          shards,
          replication: 1,
          settings: { replicas, shardsMin: 1 },
        });
        cluster.getCompressionRatio = (shard) => ratios[shard % ratios.length] ?? 1;
        // The first nodes settle alone, so that the later ones meet a layout that may be bad for them.
        for (const node of nodes.slice(1, 4)) cluster.addNode(node);
        cluster.settle();
        for (const node of nodes.slice(4)) cluster.addNode(node);
        cluster.slotBytes.fill((gib * GiB) / slotCount);
        for (const [slot, size] of heavySlots) cluster.slotBytes[slot] = size * GiB;
        cluster.settle();
        const [topology, figures] = [cluster.topology, cluster.measure()];
        new TopologyCheck().check(topology);
        expect(cluster.plan.kind, 'no action is stuck').to.not.equal('ready');
        if ([...figures.shards.values()].some(({ bytes }) => bytes > 8 * GiB))
          expect(listWarnings(cluster).join(), 'an oversized shard is reported').to.match(
            /cannot (be )?split/,
          );
        if (!isRoomy) return;
        const named = listLargeSlotProblems({ topology, figures }).map(({ subject }) => subject);
        for (const [id, { bytes }] of figures.shards)
          if (bytes > 8 * GiB) expect(named).to.include(id);
        const zones = new Set(machines.map(({ zone }) => zone));
        if (replicas === 3 && zones.size >= 3 && !zones.has(undefined))
          expect(cluster.countGroupsAtRisk()).to.equal(0);
      },
    );
    fc.assert(property, { numRuns: cases(chooseSize({ small: 15, full: 50 }), 1) });
  });

  itWithAllCases('grows, shrinks and outlives a zone without a command', () => {
    const phases = [...simulateLifeCycle(12)];
    expect(phases.map(({ shards }) => shards)).to.deep.equal([8, 32, 24, 24, 24]);
    expect(phases.map(({ groupsAtRisk }) => groupsAtRisk)).to.deep.equal([0, 0, 0, 25, 0]);
    for (const {
      largestShardBytes,
      replicas: [fewest, most],
    } of phases) {
      expect(largestShardBytes).to.be.at.most(8 * GiB);
      expect(most - fewest).to.be.at.most(1);
    }
  });
});
