import { expect } from 'chai';
import { MiB } from '../../src/runtime/bytes.js';
import { DiskSpace } from '../../src/observe/disk-space.js';
import { ManualClock } from '../support/manual-clock.js';

describe('the disk space monitor', () => {
  it('R46: periodically reclaims the space of deleted data while free disk space is below the configured minimum', async () => {
    const clock = new ManualClock();
    let freeBytes = 400 * MiB;
    const asked: number[] = [];
    const space = await DiskSpace.open({
      measure: () => Promise.resolve({ freeBytes, sizeBytes: 1000 * MiB }),
      reserveBytes: 256 * MiB,
      largeDeleteBytes: 64 * MiB,
      clock,
      writtenBytes: () => clock.monotonicMs(),
      onChange: () => undefined,
      onError: (error) => {
        throw error;
      },
      reclaim: async (_, pause) => {
        asked.push(clock.monotonicMs());
        await pause();
      },
    });
    const pass = async (ms: number): Promise<void> => {
      for (let passed = 0; passed < ms; passed += 100) {
        clock.jump(100);
        await clock.settle();
      }
    };
    await pass(5000);
    expect(asked, 'with room').to.deep.equal([]);
    freeBytes = 200 * MiB;
    await pass(15_000);
    expect(space.full).to.equal(true);
    expect(asked).to.deep.equal([5100, 15_200]);
    freeBytes = 400 * MiB;
    await pass(15_000);
    expect(asked, 'with room again').to.have.length(2);
    space.close();
  });

  it('reclaims a delete from before the start, and its tolerated rest once the disk is full', async () => {
    const clock = new ManualClock();
    let freeMib = 10_000;
    const limitsMib: (number | undefined)[] = [];
    const space = await DiskSpace.open({
      measure: () => Promise.resolve({ freeBytes: freeMib * MiB, sizeBytes: 1000 * MiB }),
      reserveBytes: 256 * MiB,
      largeDeleteBytes: 64 * MiB,
      clock,
      writtenBytes: () => 0,
      onChange: () => undefined,
      onError: (error) => {
        throw error;
      },
      reclaim: ({ getValueBytesMax }) =>
        Promise.resolve(void limitsMib.push(getValueBytesMax && getValueBytesMax() / MiB)),
    });
    space.watchStoredBytes(() => 100 * MiB, 900 * MiB);
    for (freeMib of [10_000, 200])
      for (let n = 0; n < 150; n++) {
        clock.jump(100);
        await clock.settle();
      }
    expect(limitsMib).to.deep.equal([150 + 64, 100 + 64, undefined]);
    space.close();
  });

  it('reclaims space once after each large delete, also on a disk with room', async () => {
    const clock = new ManualClock();
    let reclaims = 0;
    const space = await DiskSpace.open({
      measure: () => Promise.resolve({ freeBytes: 10_000 * MiB, sizeBytes: 1000 * MiB }),
      reserveBytes: 256 * MiB,
      largeDeleteBytes: 64 * MiB,
      clock,
      writtenBytes: () => 0,
      onChange: () => undefined,
      onError: (error) => {
        throw error;
      },
      reclaim: () => Promise.resolve(void reclaims++),
    });
    const counts: number[] = [];
    let storedMib = 0;
    let historyMib = 400;
    space.watchStoredBytes(
      () => storedMib * MiB,
      400 * MiB,
      () => historyMib * MiB,
    );
    const deletes = [500, 450, 430, 430, 900, 0].map((mib) => [mib, 400] as const);
    // Trimming a part of the watch history is no large delete, but dropping it is.
    for ([storedMib, historyMib] of [...deletes, [0, 300] as const, [0, 0] as const]) {
      for (let n = 0; n < 150; n++) {
        clock.jump(100);
        await clock.settle();
      }
      counts.push(reclaims);
    }
    expect(counts).to.deep.equal([0, 0, 1, 1, 1, 2, 2, 3]);
    space.close();
  });
});
