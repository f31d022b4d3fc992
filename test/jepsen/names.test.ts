import { expect } from 'chai';
import { DeliveryLog, hasLivingMajority } from '../../jepsen/nemesis/name-checks.js';

describe('the checks of the faults of names', () => {
  it('expects progress only of a group that has more than half of its voters', () => {
    expect(hasLivingMajority([1, 2, 3], [3, 4])).to.equal(true);
    expect(hasLivingMajority([1, 2, 3], [2, 3])).to.equal(false);
    expect(hasLivingMajority([1, 2, 3, 4], [3, 4])).to.equal(false);
  });

  it('accepts a route that loses a message and delivers later ones', () => {
    const log = new DeliveryLog();
    for (const round of [1, 2]) for (const node of [1, 2]) log.record(round, node, node);
    log.record(1, 2, 1);
    expect(log.listMissingRoutes([1, 2])).to.deep.equal(['from node 1 to node 2']);
    log.record(2, 1, 2);
    expect(log.listMissingRoutes([1, 2])).to.deep.equal([]);
    expect([...log.duplicates]).to.deep.equal([]);
  });

  it('reports a message that reaches one subscriber twice', () => {
    const log = new DeliveryLog();
    log.record(1, 1, 3);
    log.record(1, 1, 3);
    expect([...log.duplicates]).to.deep.equal(['from node 1 to node 3']);
  });
});
