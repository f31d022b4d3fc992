import { setImmediate as nextTick } from 'node:timers/promises';
import { expect } from 'chai';
import { ApplyTurns, resumeCostBytes } from '../../src/group/apply-turns.js';
import { HeldTicks } from '../support/manual-clock.js';

describe('the large apply batches of several groups', () => {
  it('R81: share one budget per tick, take turns, and do not wait for a closed group', async () => {
    const clock = new HeldTicks();
    const turns = new ApplyTurns(clock);
    let steps = '';
    const apply = async (group: string): Promise<void> => {
      for (let step = 0; step < 2; step++) {
        await turns.wait(
          resumeCostBytes,
          group === 'x' ? () => Promise.reject(new Error()) : nextTick,
        );
        steps += group;
      }
    };
    const applied = Promise.allSettled(['a', 'b', 'x', 'c', 'd'].map(apply));
    await clock.settle();
    const inFirstTick = steps;
    clock.release();
    await applied;
    expect([inFirstTick, steps]).to.deep.equal(['ab', 'abcdabcd']);
  });
});
