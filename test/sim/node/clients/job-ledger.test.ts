import { expect } from 'chai';
import { JobLedger } from './job-ledger.js';

describe('the check of a simulated job queue', () => {
  const check = (delivered: string[], remaining: string[], unknownPops = 0): (() => void) => {
    const ledger = new JobLedger();
    ledger.pushes.set('a', 'ok').set('b', 'ok').set('maybe', 'unknown').set('failed', 'fail');
    ledger.delivered.push(...delivered);
    ledger.unknownPops = unknownPops;
    return () => {
      ledger.check('jobs', remaining);
    };
  };

  it('accepts a history that pushes and pops with an unknown outcome can explain', () => {
    expect(check(['a'], ['b'])).to.not.throw();
    expect(check(['maybe'], ['b'], 1)).to.not.throw();
  });

  it('rejects a lost job, a duplicate delivery, and a job whose push failed', () => {
    expect(check([], [], 1)).to.throw('jobs a, b are lost');
    expect(check(['a', 'b'], ['b'])).to.throw('b was delivered twice');
    expect(check(['a', 'failed'], ['b'])).to.throw('no push added it');
  });
});
