import { expect } from 'chai';
import { setTimeout as sleep } from 'node:timers/promises';
import { LoadDriver, type DriverOptions } from '../../../src/cli/bench/driver.js';
import type { BenchOperation } from '../../../src/cli/bench/workload.js';
import { KvError } from '../../../src/runtime/errors.js';

const closed: DriverOptions = {
  clients: 4,
  operations: 100,
  seconds: Infinity,
  ratePerSecond: 0,
  sessions: false,
  stop: new AbortController().signal,
};

const quick = (): BenchOperation => ({ kind: 'read', run: () => Promise.resolve(true) });

describe('the driver of quorate bench', () => {
  it('closed loop: runs one operation per client at a time, and exactly the requested number', async () => {
    let [now, most] = [0, 0];
    const next = (): BenchOperation => ({
      kind: 'update',
      run: async () => {
        most = Math.max(most, ++now);
        await new Promise(setImmediate);
        now -= 1;
        return true;
      },
    });
    const { kinds, notStarted: notBegun, interrupted } = await new LoadDriver(next, closed).run();
    expect(kinds.get('update')?.latencyUs.totalCount).to.equal(100);
    expect(most).to.equal(4);
    expect({ notBegun, interrupted }).to.deep.equal({ notBegun: 0, interrupted: false });
  });

  it("open loop: measures latency from each operation's scheduled time, including time spent queued", async () => {
    const [stallMs, ratePerSecond] = [300, 200];
    let begun = 0;
    const next = (): BenchOperation => ({
      kind: 'read',
      run: async () => {
        if (begun++ === 0) await sleep(stallMs);
        return true;
      },
    });
    const options = { ...closed, clients: 1, operations: 60, ratePerSecond };
    const { kinds, lateUs } = await new LoadDriver(next, options).run();
    const latencyUs = kinds.get('read')?.latencyUs;
    expect(latencyUs?.totalCount).to.equal(60);
    // All 60 operations were due during the stall, so the tenth, due at 50 ms, cannot have finished
    // before 300 ms.
    expect(latencyUs?.maxValue).to.be.at.least(stallMs * 1000 - 1000);
    expect(latencyUs?.getValueAtPercentile(50)).to.be.at.least((stallMs - 155) * 1000);
    expect(lateUs.maxValue).to.be.at.least((stallMs - 10) * 1000);
  });

  it('open loop: starts no operation before it is due, and reports those that were due but not started', async () => {
    const started = performance.now();
    const paced = { ...closed, operations: 21, ratePerSecond: 200 };
    await new LoadDriver(quick, paced).run();
    expect(performance.now() - started).to.be.at.least(99);

    const never = new AbortController();
    const slow = (): BenchOperation => ({ kind: 'read', run: () => sleep(100, true) });
    const options = {
      ...closed,
      clients: 1,
      operations: Infinity,
      seconds: 0.1,
      stop: never.signal,
    };
    const { notStarted: notBegun, kinds } = await new LoadDriver(slow, {
      ...options,
      ratePerSecond: 1000,
    }).run();
    expect(notBegun).to.be.greaterThan(0);
    expect(notBegun + (kinds.get('read')?.latencyUs.totalCount ?? 0)).to.equal(100);
  });

  it('starts no new operation once stopped, waits for those in flight, and reports its results', async () => {
    const stop = new AbortController();
    let ended = 0;
    const next = (): BenchOperation => ({
      kind: 'read',
      run: async () => {
        await new Promise(setImmediate);
        if (++ended === 10) stop.abort();
        return true;
      },
    });
    const options = { ...closed, operations: Infinity, stop: stop.signal };
    const figures = await new LoadDriver(next, options).run();
    expect(figures.interrupted).to.equal(true);
    expect(figures.kinds.get('read')?.latencyUs.totalCount).to.equal(ended);
    expect(ended).to.be.within(10, 10 + closed.clients);

    const waiting = new AbortController();
    const hourly = { ...closed, clients: 2, operations: Infinity, ratePerSecond: 1 };
    const drive = new LoadDriver(quick, { ...hourly, stop: waiting.signal });
    setImmediate(() => {
      waiting.abort();
    });
    expect((await drive.run()).interrupted).to.equal(true);
  });

  it('counts failures by code, and missing records, separately from successes', async () => {
    let n = 0;
    const next = (): BenchOperation => ({
      kind: 'read',
      run: () => {
        n += 1;
        if (n % 4 === 0)
          return Promise.reject(
            new KvError(`no ${n}`, { code: 'KV_OVERLOADED', outcome: 'notApplied' }),
          );
        return Promise.resolve(n % 4 === 1);
      },
    });
    const { kinds, failures } = await new LoadDriver(next, closed).run();
    const read = kinds.get('read');
    expect(read?.errors).to.equal(25);
    expect(read?.missing).to.equal(50);
    expect(read?.latencyUs.totalCount).to.equal(75);
    expect([...failures]).to.deep.equal([['KV_OVERLOADED', { count: 25, message: 'no 4' }]]);
  });

  it('aborts the run on an unexpected error, one that is not a database error (KvError)', async () => {
    const next = (): BenchOperation => ({
      kind: 'read',
      run: () => Promise.reject(new TypeError('bug')),
    });
    let failure: unknown;
    await new LoadDriver(next, closed).run().catch((error: unknown) => (failure = error));
    expect(failure).to.be.instanceOf(TypeError);
  });

  it('gives each client its own session token', async () => {
    const tokens = new Set<unknown>();
    const next = (): BenchOperation => ({
      kind: 'read',
      run: async ({ token }) => {
        tokens.add(token);
        await new Promise(setImmediate);
        return true;
      },
    });
    await new LoadDriver(next, { ...closed, sessions: true }).run();
    expect(tokens.size).to.equal(4);
    expect(tokens.has(undefined)).to.equal(false);
  });
});
