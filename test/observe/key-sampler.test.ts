import { expect } from 'chai';
import { KeySampler, loadWindowMs, PendingSamples } from '../../src/observe/key-sampler.js';
import { itWithAllCases } from '../support/cases.js';
import { ManualClock } from '../support/manual-clock.js';

describe('the sampler of hot keys', () => {
  let clock: ManualClock;
  let sampler: KeySampler;
  const read = (name: string): void => sampler.count(Buffer.from(name), false);

  /** Ends the window, and returns the estimated reads of each key, with the busiest first. */
  function endWindow(): [string, number][] {
    clock.jump(loadWindowMs);
    const { keys } = sampler.readRates();
    return keys.map(({ key, readsPerSecond }) => [key.toString(), 10 * readsPerSecond]);
  }

  beforeEach(() => {
    clock = new ManualClock();
    sampler = new KeySampler({ clock, findShard: () => 1, keyBytesMax: 16 });
  });

  it('finds a key with 5 % of the requests among 100,000, and estimates its rate', () => {
    for (let n = 0; n < 1e6; n++) read(n % 20 === 7 ? 'hot' : `key:${n % 100_000}`);
    const [[name, reads] = [], ...others] = endWindow();
    expect([name, others]).to.deep.equal(['hot', []]);
    expect(reads).to.be.within(42_000, 58_000);
    expect(sampler.describeHottest()?.share).to.be.within(0.04, 0.06);
  });

  it('finds a key that becomes hot after all counters are taken', () => {
    for (let n = 0; n < 300_000; n++) read(n > 200_000 && n % 20 === 0 ? 'late' : `key:${n}`);
    expect(endWindow()[0]?.[0]).to.equal('late');
  });

  itWithAllCases('favours no key of a periodic load', () => {
    for (const period of [2, 16, 64]) {
      for (let n = 0; n < period * 12_000; n++) read(`key:${n % period}`);
      const estimates = endWindow();
      expect(estimates).to.have.length(period);
      for (const [, reads] of estimates) expect(reads).to.be.within(8000, 16_000);
    }
  });

  it('counts a light load exactly, even after a heavy one, and forgets it later', () => {
    for (let n = 0; n < 100_000; n++) read('old');
    endWindow();
    for (const name of 'abaab') read(name);
    expect(Object.fromEntries(endWindow())).to.deep.equal({ a: 3, b: 2 });
    read('a');
    clock.jump(loadWindowMs);
    expect(endWindow()).to.deep.equal([]);
    expect(sampler.describeHottest()).to.equal(undefined);
  });

  it('copies binary keys, and ignores keys that cannot exist', () => {
    const key = Buffer.of(0xff, 0);
    for (const each of [key, Buffer.of(), Buffer.alloc(17)]) sampler.count(each, true);
    key.fill(1);
    endWindow();
    expect(sampler.readRates().keys).to.deep.equal([
      { key: Buffer.of(0xff, 0), shardId: 1, readsPerSecond: 0, writesPerSecond: 0.1 },
    ]);
  });

  it('counts only the run of a job that commits', () => {
    const runs = [new PendingSamples(sampler), new PendingSamples(sampler)];
    for (const run of runs)
      run.add({ key: Buffer.from('a'), isWrite: false, weight: run.drawWeight() });
    runs[1]?.commit();
    expect(endWindow()).to.deep.equal([['a', 1]]);
  });
});
