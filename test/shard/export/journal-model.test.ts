/** Compares the key journal with full backups, while a shard executes random commands and suffers faults. */
import { expect } from 'chai';
import { cases } from '../../support/cases.js';
import { expectJournalBetween, readPages } from './journaled-shard.js';
import { RandomWorkload } from './random-workload.js';

describe('the key journal under random commands, expiry, flushes, pins and crashes', function () {
  this.timeout(120_000);

  for (const seed of [1, 2, 3])
    it(`D680: turns each snapshot into the next one, or reports a gap (seed ${seed})`, async () => {
      const world = new RandomWorkload(seed);
      let earlier = await world.shard.openSnapshot();
      let roundsWithChanges = 0;
      for (let round = 0; round < cases(60); round++) {
        for (let n = 0; n < 6; n++) await world.step();
        const later = await world.shard.openSnapshot();
        const { appliedIndex } = earlier.journal.position;
        if (world.mayHaveGap && later.journal.position.floor > appliedIndex) {
          expect((await readPages(later, appliedIndex))[0]?.gap).to.equal(true);
          world.mayHaveGap = false;
        } else if (
          (await expectJournalBetween(earlier, later)).some(({ parts }) => parts.length > 0)
        )
          roundsWithChanges++;
        earlier = later;
      }
      expect(roundsWithChanges).to.be.greaterThan(cases(40, 3));
      expect(world.shard.logged).to.deep.equal([]);
    });
});
