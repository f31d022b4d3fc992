/** Collects the sorted-set commands of this directory. */
import type { SlotCommand } from '../../definition/command.js';
import { sortedSetAlgebraCommands } from './algebra.js';
import { memberCommands } from './members.js';
import { rangeCommands } from './ranges.js';

export const sortedSetCommands: readonly SlotCommand[] = [
  ...memberCommands,
  ...rangeCommands,
  ...sortedSetAlgebraCommands,
];
