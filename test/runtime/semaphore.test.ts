import { expect } from 'chai';
import { messageOf } from '../../src/runtime/errors.js';
import { Semaphore } from '../../src/runtime/semaphore.js';

describe('Semaphore', () => {
  it('admits in order while the holders weigh less than the capacity', () => {
    const semaphore = new Semaphore(10);
    const admitted: number[] = [];
    for (const weight of [9, 50, 10, 1]) semaphore.enqueue(() => admitted.push(weight), weight);
    semaphore.release(9);
    expect(admitted).to.deep.equal([9, 50]);
    semaphore.release(50);
    expect([admitted, semaphore.waitingCount]).to.deep.equal([[9, 50, 10], 1]);
  });

  it('skips a cancelled waiter, and ignores the cancellation of a holder', () => {
    const semaphore = new Semaphore(1);
    const admitted: string[] = [];
    const cancels = ['a', 'b', 'c'].map((name) => semaphore.enqueue(() => admitted.push(name)));
    for (const cancel of cancels.slice(0, 2)) cancel();
    expect(admitted).to.deep.equal(['a']);
    semaphore.release();
    expect(admitted).to.deep.equal(['a', 'c']);
  });

  it('serves 100,000 waiters that release at once, and lets nobody overtake them', () => {
    const semaphore = new Semaphore(1);
    const acquiredAt: number[] = [];
    expect(semaphore.tryAcquire()).to.equal(true);
    for (let n = 1; n <= 100_000; n++)
      semaphore.enqueue(() => {
        semaphore.release();
        if (semaphore.tryAcquire()) acquiredAt.push(n);
      });
    semaphore.release();
    expect(acquiredAt).to.deep.equal([100_000]);
  });

  it('admits a waiter that arrives while the last one is admitted', () => {
    const semaphore = new Semaphore(2);
    let isAdmitted = false;
    semaphore.enqueue(() => semaphore.enqueue(() => (isAdmitted = true)));
    expect(isAdmitted).to.equal(true);
  });

  it('never starts a task synchronously', async () => {
    let hasReturned = false;
    const task = new Semaphore(1).run(() => Promise.resolve(hasReturned));
    hasReturned = true;
    expect(await task).to.equal(true);
  });

  it('runs the next task only after the previous one has ended, also with an error', async () => {
    const mutex = new Semaphore(1);
    let hasEnded = false;
    const first = mutex.run(async () => {
      await new Promise(setImmediate);
      hasEnded = true;
      throw new Error('failed');
    });
    const second = mutex.run(() => Promise.resolve(hasEnded));
    expect(await Promise.all([first.catch(messageOf), second])).to.deep.equal(['failed', true]);
  });
});
