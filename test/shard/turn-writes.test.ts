import { expect } from 'chai';
import { KiB } from '../../src/bytes.js';
import { decodeCommand } from '../../src/shard/apply/command-codec.js';
import { WriteBatcher } from '../../src/shard/write-batcher.js';
import { ManualClock } from '../support/manual-clock.js';
import { put, write } from './command-texts.js';

describe('writes behind commands that are not applied yet', () => {
  /** Returns the number of writes in each command. `sizes`: of the values, KiB. */
  function commandsOf(sizes: readonly number[], afterMs = 0): readonly number[] {
    const counts: number[] = [];
    const clock = new ManualClock();
    const propose = (bytes: Uint8Array): void => {
      const command = decodeCommand(bytes);
      counts.push(command.kind === 'writes' ? command.writes.length : 0);
    };
    const writes = new WriteBatcher({ propose, atEndOfTick: (run) => run() }, clock, () => 1);
    for (const size of sizes)
      writes.add(
        [write(put('k', 'v'.repeat(size * KiB)))],
        { bytesMax: 0, bytes: 0 },
        () => undefined,
      );
    clock.jump(afterMs);
    return counts;
  }

  it('go into larger commands the more are ahead, up to 256 KiB', () => {
    expect(commandsOf(new Array<number>(60).fill(16))).to.deep.equal([1, 4, 8, 12, 16, 16]);
  });

  it('do not grow beyond a thousand small ones', () => {
    expect(
      commandsOf([1, 64, 64, 64, ...new Array<number>(2100).fill(1 / 8)]).slice(4),
    ).to.deep.equal([1000, 1000]);
  });

  it('go alone and at once if they are large', () => {
    expect(commandsOf([1, 64, 64, 1, 1, 64, 1])).to.deep.equal([1, 1, 1, 2, 1]);
  });

  it('wait for 10 ms at most', () => {
    expect(commandsOf([1, 64, 1, 1], 10)).to.deep.equal([1, 1, 2]);
  });
});
