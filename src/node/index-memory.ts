/**
 * Watches the memory of RocksDB's indexes and filters. They stay in memory for every table, so they
 * grow with the data, and `--engine-memory-mib` does not limit them.
 */
import { MiB } from '../runtime/bytes.js';

/** The part of a node's memory above which its indexes and filters cause a warning. */
const indexMemoryFractionMax = 1 / 4;

/** Returns a warning if indexes and filters take too much of `nodeMemoryMib`, the node's memory limit. */
export function listIndexMemoryWarnings(
  statistics: Readonly<Record<string, number>>,
  nodeMemoryMib: number,
): readonly string[] {
  const indexMib = Math.round((statistics['estimate-table-readers-mem'] ?? 0) / MiB);
  if (indexMib <= nodeMemoryMib * indexMemoryFractionMax) return [];
  return [
    `the indexes and filters of the state engine take ${indexMib} of this node's ${nodeMemoryMib} MiB of memory, ` +
      'and grow with its data: add memory, or add nodes',
  ];
}
