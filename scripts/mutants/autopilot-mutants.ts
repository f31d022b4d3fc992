/** Mutants of replica placement and of the autopilot. */
import { tests, type Mutant } from './mutant.js';

const replicaTests = tests('cluster/autopilot/replicas');
const slotTests = tests('cluster/autopilot/slots');

export const autopilotMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'placement-ignores-zones',
    breaks: 'A new shard has its majority in one zone (D370)',
    file: 'src/meta/topology/placement.ts',
    find: '2 * this.rankCrowding(id, others) + ',
    replace: '',
    checks: [replicaTests],
  },
  {
    name: 'placement-ignores-addresses',
    breaks: 'A new shard has its majority on one machine (D921)',
    file: 'src/meta/topology/placement.ts',
    find: 'this.countInZone(id, others) + onMachine',
    replace: 'this.countInZone(id, others) + 0 * onMachine',
    checks: [tests('meta/shared-address', 'D921')],
  },
  {
    name: 'repair-fills-the-reserve',
    breaks: 'A repair fills a disk until its node stops (D370)',
    file: 'src/meta/topology/placement.ts',
    find: "if (this.countMissingBytes(id, bytes, 'required') > 0) return Infinity;",
    replace: '',
    checks: [replicaTests],
  },
  {
    name: 'placement-ignores-compression',
    breaks: 'A replica that compresses well is never rebuilt on an equal disk (D585)',
    file: 'src/overview/sizes.ts',
    find: 'return diskBytes || bytes;',
    replace: 'return bytes || diskBytes;',
    checks: [tests('cluster/autopilot/sampler', 'D585')],
  },
  {
    name: 'balancer-ignores-zones',
    breaks: 'The balancer breaks a layout that survives the loss of a zone (D371)',
    file: 'src/meta/topology/placement.ts',
    find: 'from !== to && this.keepsSpread(replica, from, to) && ',
    replace: 'from !== to && ',
    checks: [replicaTests],
  },
  {
    name: 'merge-has-no-margin',
    breaks: 'Shards are merged to a size at which they are soon split again (D372)',
    file: 'src/cluster/autopilot/size-rules.ts',
    find: 'getShardBytesMax(topology) / 4',
    replace: 'getShardBytesMax(topology)',
    checks: [slotTests],
  },
  {
    name: 'autopilot-ignores-manual-changes',
    breaks: "The autopilot undoes an operator's change at once (D373)",
    file: 'src/cluster/balancing.ts',
    find: "changedMs + getSetting(settings, 'manualHoldMs') - wallMs",
    replace: 'changedMs - wallMs',
    checks: [replicaTests],
  },
];
