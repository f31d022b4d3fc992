/**
 * Computes the CPU time per operation in each window of a soak run. The clients do the same work
 * throughout, so their cost follows the machine's speed. If only the nodes' cost rises, they have drifted.
 */
import { splitIntoWindows } from './trend.js';

/** Totals since the start of the run, or their growth between two samples. */
export interface Work {
  readonly seconds: number;
  readonly operations: number;
  readonly nodeCpuSeconds: number;
  readonly clientCpuSeconds: number;
}

export const cpuCostColumns = [
  'window',
  'operations/s',
  'nodes: CPU us/op',
  'clients: CPU us/op',
  'nodes / clients',
];

export function subtractWork(after: Work, before: Work): Work {
  return {
    seconds: after.seconds - before.seconds,
    operations: after.operations - before.operations,
    nodeCpuSeconds: after.nodeCpuSeconds - before.nodeCpuSeconds,
    clientCpuSeconds: after.clientCpuSeconds - before.clientCpuSeconds,
  };
}

/** Takes the work between each two samples, and returns a row for each window. */
export function listCpuCosts(intervals: readonly Work[]): readonly (readonly string[])[] {
  return splitIntoWindows(intervals).map((window, index) => {
    const sum = (field: keyof Work): number => window.reduce((total, one) => total + one[field], 0);
    const operations = sum('operations');
    const [nodes, clients] = [sum('nodeCpuSeconds'), sum('clientCpuSeconds')];
    const wholeNumbers = [
      index + 1,
      operations / sum('seconds'),
      (nodes / operations) * 1e6,
      (clients / operations) * 1e6,
    ];
    return [...wholeNumbers.map((value) => value.toFixed(0)), (nodes / clients).toFixed(2)];
  });
}
