/** Lists every nemesis by name. */
import { clockMinority, clockRate, clockStep } from './clock.js';
import { damage } from './damage.js';
import { diskError, diskFull, slowDisk } from './disk.js';
import { kill } from './kill.js';
import { largeSnapshot } from './large-snapshot.js';
import { membership } from './membership.js';
import { migrate } from './migrate.js';
import type { Nemesis } from './nemesis.js';
import { partition } from './partition.js';
import { pause } from './pause.js';
import { power } from './power.js';
import { snapshot } from './snapshot.js';
import { suspend } from './suspend.js';
import { transfer } from './transfer.js';
import { loss, slow } from './bad-links.js';

const all: readonly Nemesis[] = [
  kill,
  pause,
  suspend,
  partition,
  loss,
  slow,
  transfer,
  migrate,
  membership,
  snapshot,
  largeSnapshot,
  power,
  diskError,
  diskFull,
  slowDisk,
  damage,
  clockStep,
  clockRate,
  clockMinority,
];

export const nemeses: ReadonlyMap<string, Nemesis> = new Map(
  all.map((nemesis) => [nemesis.name, nemesis]),
);
