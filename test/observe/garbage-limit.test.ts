import { expect } from 'chai';
import { garbageCheckIntervalMs, limitGarbage } from '../../src/observe/garbage-limit.js';
import { ManualClock } from '../support/manual-clock.js';

/** Returns the sizes at which a process with a limit of 1,200 bytes collects, if nothing is garbage. */
function listCollections(residentBytes: number, managedSizes: readonly number[]): number[] {
  const clock = new ManualClock();
  const collections: number[] = [];
  let managedBytes = 0;
  limitGarbage(1200, clock, {
    readResidentBytes: () => residentBytes,
    readManagedBytes: () => managedBytes,
    collectGarbage: () => {
      collections.push(managedBytes);
    },
  });
  for (managedBytes of managedSizes) clock.jump(garbageCheckIntervalMs);
  return collections;
}

describe('garbage collection near the memory limit', () => {
  it('is left to V8 while the process is far from the limit', () => {
    expect(listCollections(800, [100, 300, 700])).to.deep.equal([]);
  });

  it('is forced once for each growth by a twelfth of the limit, and not again for live data', () => {
    expect(listCollections(1000, [100, 150, 200, 200, 250, 50, 150])).to.deep.equal([200, 150]);
  });
});
