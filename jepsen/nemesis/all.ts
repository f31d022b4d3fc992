/** Lists every nemesis (source of faults) by name. */
import { clockMinorityNemesis, clockRateNemesis, clockStepNemesis } from './clock.js';
import { corruptionNemesis } from './damage.js';
import { diskErrorNemesis, diskFullNemesis, slowDiskNemesis } from './disk.js';
import { killAllNemesis, killNemesis } from './kill.js';
import { largeSnapshotNemesis } from './large-snapshot.js';
import { membershipNemesis } from './membership.js';
import { migrationNemesis } from './migrate.js';
import { deadNameNemesis, slowNameNemesis, staleNameNemesis } from './names.js';
import type { Nemesis } from './nemesis.js';
import { partitionNemesis } from './partition.js';
import { pauseNemesis } from './pause.js';
import { powerLossNemesis } from './power.js';
import { pinNemesis, splitMergeNemesis } from './reshard.js';
import { snapshotNemesis } from './snapshot.js';
import { suspendNemesis } from './suspend.js';
import { leaderTransferNemesis } from './transfer.js';
import { badBlockNemesis } from './bad-block.js';
import { packetLossNemesis, slowNetworkNemesis } from './bad-links.js';

const allNemeses: readonly Nemesis[] = [
  killNemesis,
  killAllNemesis,
  pauseNemesis,
  suspendNemesis,
  partitionNemesis,
  packetLossNemesis,
  slowNetworkNemesis,
  slowNameNemesis,
  deadNameNemesis,
  staleNameNemesis,
  leaderTransferNemesis,
  migrationNemesis,
  splitMergeNemesis,
  pinNemesis,
  membershipNemesis,
  snapshotNemesis,
  largeSnapshotNemesis,
  powerLossNemesis,
  diskErrorNemesis,
  diskFullNemesis,
  slowDiskNemesis,
  corruptionNemesis,
  badBlockNemesis,
  clockStepNemesis,
  clockRateNemesis,
  clockMinorityNemesis,
];

export const nemeses: ReadonlyMap<string, Nemesis> = new Map(
  allNemeses.map((nemesis) => [nemesis.name, nemesis]),
);
