/** Plans the runs in which values pass through all their stored forms. */
import { drawThresholds } from '../forms/form-plan.js';
import { SimRandom } from '../random.js';
import { planOfBackups } from './backups.js';
import type { NodePlan } from './plan.js';

/** These make the rarest forms frequent. */
const lowest = { listRemovalsMax: 1, purgedFieldsMax: 1, streamSweptRecordsMax: 1 };

/** One node with fast links and disks runs many jobs for little CPU time. `npm run sim` adds the other faults. */
export function planOfForms(seed: number): NodePlan {
  return {
    ...planOfBackups(seed),
    nodes: 1,
    replication: 1,
    shards: 2,
    clients: 1,
    thinkMaxMs: 2000,
    commandShare: 0,
    applyMaxMs: 0,
    isUpgraded: false,
    faults: new Map([['power cut', 5000]]),
    operations: new Map([['migration begun', 300]]),
    forms: { thresholds: { ...drawThresholds(new SimRandom(seed)), ...lowest }, typesPerFamily: 7 },
  };
}
