import { expect } from 'chai';
import { Lifetime } from '../../src/runtime/lifetime.js';

describe('Lifetime', () => {
  for (const first of ['parent', 'child'] as const)
    it(`calls each listener of a child once if the ${first} ends first`, () => {
      const parent = new Lifetime();
      const child = new Lifetime(parent);
      const calls: string[] = [];
      child.onEnded(() => calls.push(`ended: ${child.ended}`));
      const cancel = child.onEnded(() => calls.push('cancelled'));
      cancel();
      ({ parent, child })[first].end();
      expect([calls, parent.ended]).to.deep.equal([['ended: true'], first === 'parent']);
      child.onEnded(() => calls.push('late'));
      parent.end();
      child.end();
      expect(calls).to.deep.equal(['ended: true', 'late']);
    });
});
