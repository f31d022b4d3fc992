import { expect } from 'chai';
import { unavailableError } from '../../../src/runtime/errors.js';
import { Call } from '../../../src/shard/base/call.js';
import { splitWrites } from '../../../src/shard/writes/write-request.js';

describe('a write request that is split into groups', () => {
  it('D04: may have been applied if one group may, until a retry of the whole is refused', () => {
    const call = new Call();
    const groups = splitWrites({ writes: [], call, done: () => undefined }, [[], []]);
    for (const group of groups) group.call.markMayHaveApplied();
    groups[0]?.done(undefined, { logTimeMs: 0, results: [], getPositions: () => [] });
    groups[1]?.call.markNotApplied();
    groups[1]?.done(unavailableError('no leader'), undefined);
    expect(call.mayHaveApplied).to.equal(true);
    call.markNotApplied();
    expect(call.mayHaveApplied).to.equal(false);
  });
});
