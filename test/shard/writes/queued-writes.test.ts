import { expect } from 'chai';
import { KiB } from '../../../src/runtime/bytes.js';
import { decodeCommand } from '../../../src/shard/apply/codecs/command-codec.js';
import { WriteBatcher } from '../../../src/shard/writes/write-batcher.js';
import { ManualClock } from '../../support/manual-clock.js';
import { put, write } from '../support/command-texts.js';

describe('writes queued behind unapplied commands', () => {
  /** Returns the number of writes in each proposed command. `sizes` are the value sizes in KiB. */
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

  it('form larger batches as the backlog grows, up to 256 KiB', () => {
    expect(commandsOf(new Array<number>(60).fill(16))).to.deep.equal([1, 4, 8, 12, 16, 16]);
  });

  it('form batches of at most a thousand small writes', () => {
    expect(
      commandsOf([1, 64, 64, 64, ...new Array<number>(2100).fill(1 / 8)]).slice(4),
    ).to.deep.equal([1000, 1000]);
  });

  it('are proposed alone and immediately if they are large', () => {
    expect(commandsOf([1, 64, 64, 1, 1, 64, 1])).to.deep.equal([1, 1, 1, 2, 1]);
  });

  it('are delayed by at most 10 ms', () => {
    expect(commandsOf([1, 64, 1, 1], 10)).to.deep.equal([1, 1, 2]);
  });
});
