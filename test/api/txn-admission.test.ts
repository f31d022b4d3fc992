import { expect } from 'chai';
import { turnMsMax, TxnAdmission } from '../../src/api/services/txn-admission.js';
import { ManualClock } from '../support/manual-clock.js';

describe('the admission of transactions that read values', () => {
  it('starts as many as fit, and the next when one has replied or has waited too long', () => {
    const clock = new ManualClock();
    const admission = new TxnAdmission(100, clock);
    const started: (() => void)[] = [];
    for (let n = 0; n < 10; n++) admission.add(50, (endTurn) => started.push(endTurn));
    expect(started).to.have.length(2);
    started[0]?.();
    expect(started).to.have.length(3);
    clock.jump(turnMsMax);
    expect(started).to.have.length(5);
    started[1]?.();
    expect(started, 'a late reply frees nothing more').to.have.length(5);
  });
});
