import { expect } from 'chai';
import { RaftLog } from '../../storage/index.js';
import { command, createGroup, directory, group, openLog } from './raft-log/fixture.js';
import { SimulatedDisk } from './raft-log/simulated-disk.js';

const options = {
  directory,
  segmentBytes: 1_000_000,
  tailBytesMax: 1_000_000,
  heldSegmentsMax: 4,
  onFailure: (error: Error) => {
    throw error;
  },
};

/** Resolves after the given number of microtasks. */
async function later(microtasks: number): Promise<void> {
  for (let n = 0; n < microtasks; n++) await Promise.resolve();
}

describe('the write scheduling of the Raft log', () => {
  it('never misses an append that arrives a few microtasks after the previous append has completed', async () => {
    const disk = new SimulatedDisk();
    const log = await RaftLog.open(options, { disk: disk.mount(), schedule: queueMicrotask });
    await createGroup(log, 1);
    let index = 0;
    const append = (): Promise<void> =>
      new Promise((resolve) => {
        index += 1;
        log.append({ group: group(1), entries: [command(index, 1)] }, resolve);
      });
    for (let microtasks = 0; microtasks < 12; microtasks++) {
      await append();
      await later(microtasks);
      // An append whose wake-up is lost never completes, and the test then ends by its timeout.
      await append();
    }
    await log.close();
    const reopened = await openLog(disk);
    expect(reopened.log.recovered[0]?.lastIndex).to.equal(index);
    await reopened.log.close();
  });
});
