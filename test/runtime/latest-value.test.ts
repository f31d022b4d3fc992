import { expect } from 'chai';
import { LatestValue } from '../../src/runtime/latest-value.js';
import { ManualClock } from '../support/manual-clock.js';

describe('a value from other nodes, such as the key count of Redis INFO', () => {
  it('falls back to the last known value while a shard is unresponsive or after an error', async () => {
    const clock = new ManualClock();
    const asked: { resolve: (keys: number) => void; reject: (error: Error) => void }[] = [];
    const count = new LatestValue(
      clock,
      () => new Promise((resolve, reject) => asked.push({ resolve, reject })),
    );
    const both = Promise.all([count.read(), count.read()]);
    asked[0]?.resolve(7);
    expect(await both).to.deep.equal([7, 7]);

    const overdue = count.read();
    clock.jump(500);
    expect([await overdue, await count.read(), asked.length]).to.deep.equal([7, 7, 2]);
    asked[1]?.reject(new Error('no leader'));
    expect(await count.read()).to.equal(7);

    const again = count.read();
    asked[2]?.resolve(8);
    expect(await again).to.equal(8);
  });

  it('gives fresh readers one query of their own, after the one in flight', async () => {
    let queries = 0;
    const count = new LatestValue(new ManualClock(), () => Promise.resolve(++queries));
    const [, ...fresh] = await Promise.all([count.read(), count.readFresh(), count.readFresh()]);
    expect([fresh, queries]).to.deep.equal([[2, 2], 2]);
  });
});
