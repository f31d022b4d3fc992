import { expect } from 'chai';
import { Call } from '../../../src/shard/base/call.js';

describe('the outcome of a call', () => {
  it('D04: stays unknown while any part may have been applied', () => {
    const batch = new Call();
    const refused = batch.createChild();
    const nested = batch.createChild().createChild();
    for (const call of [batch, refused, nested, nested]) call.markMayHaveApplied();
    for (const call of [refused, refused, batch]) call.markNotApplied();
    expect([batch.mayHaveApplied, refused.mayHaveApplied]).to.deep.equal([true, false]);
    nested.markNotApplied();
    expect(batch.mayHaveApplied).to.equal(false);
  });

  it('D04: is not reset by a later part that is refused', () => {
    const call = new Call();
    call.markMayHaveApplied();
    call.createChild().markNotApplied();
    expect(call.mayHaveApplied).to.equal(true);
  });
});
