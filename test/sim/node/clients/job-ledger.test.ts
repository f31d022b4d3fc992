import { expect } from 'chai';
import { JobLedger } from './job-ledger.js';

describe("the simulator's check that a work queue delivers each pushed item exactly once", () => {
  const check = (delivered: string[], remaining: string[], unknownPops = 0): (() => void) => {
    const ledger = new JobLedger();
    ledger.pushes.set('a', 'ok').set('b', 'ok').set('maybe', 'unknown').set('failed', 'fail');
    ledger.delivered.push(...delivered);
    ledger.unknownPops = unknownPops;
    return () => {
      ledger.check('jobs', remaining);
    };
  };

  it('accepts a missing or extra item if a pop or push with an unknown outcome explains it', () => {
    expect(check(['a'], ['b'])).to.not.throw();
    expect(check(['maybe'], ['b'], 1)).to.not.throw();
  });

  it('rejects a lost item, a duplicate delivery, and the delivery of an item whose push failed', () => {
    expect(check([], [], 1)).to.throw('jobs a, b are lost');
    expect(check(['a', 'b'], ['b'])).to.throw('b was delivered twice');
    expect(check(['a', 'failed'], ['b'])).to.throw('no push added it');
  });
});
