import { expect } from 'chai';
import {
  appended,
  command,
  createGroup,
  group,
  openLog,
  readAll,
  type OpenLog,
} from './raft-log/fixture.js';
import { randomFrom, SimulatedDisk } from './raft-log/simulated-disk.js';

const options = { aheadBytesMax: 4000, segmentBytes: 10_000, heldSegmentsMax: 100 };

async function written(disk: SimulatedDisk, count: number): Promise<OpenLog['log']> {
  const { log } = await openLog(disk, options);
  await createGroup(log, 1);
  for (let index = 1; index <= count; index++)
    await appended(log, { group: group(1), entries: [command(index, 1)] });
  return log;
}

const bytesOn = (disk: SimulatedDisk): number =>
  disk.paths().reduce((sum, path) => sum + disk.bytesOf(path).length, 0);

describe('the zero bytes that the Raft log preallocates at the end of its file', () => {
  it('are overwritten by the next writes, and truncated when the log is closed', async () => {
    const disk = new SimulatedDisk(64);
    const log = await written(disk, 80);
    const before = bytesOn(disk);
    await appended(log, { group: group(1), entries: [command(81, 1)] });
    expect(bytesOn(disk)).to.equal(before);
    await log.close();
    expect(bytesOn(disk)).to.be.below(before);
  });

  it('R43: are not reported as corruption after a power failure, even across full segments', async () => {
    for (let count = 30; count < 400; count += 37) {
      const disk = new SimulatedDisk(64);
      await written(disk, count);
      disk.cutPower(randomFrom(count));
      const { log } = await openLog(disk, options);
      expect(await readAll(log, 1)).to.have.length(count);
    }
  });
});
