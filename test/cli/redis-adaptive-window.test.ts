import { expect } from 'chai';
import { setImmediate } from 'node:timers/promises';
import { KiB, MiB } from '../../src/runtime/bytes.js';
import { AdaptiveWindow, latencyTargetMs } from '../../src/cli/redis/adaptive-window.js';

/**
 * Sends requests to a simulated server that executes one at a time, and answers `roundTripMs` later.
 * Returns the latency of each request, and the share of the time in which the server was busy.
 */
async function simulate(
  findServiceMs: (index: number) => number,
  roundTripMs: number,
): Promise<{ readonly latencies: readonly number[]; readonly busyShare: number }> {
  let [nowMs, freeAtMs, busyMs] = [0, 0, 0];
  const window = new AdaptiveWindow(() => nowMs);
  const replies: { readonly atMs: number; readonly deliver: () => void }[] = [];
  const latencies: number[] = [];
  const requests = Array.from({ length: 4000 }, (_, index) =>
    window.run(4 * KiB, async () => {
      freeAtMs = Math.max(freeAtMs, nowMs) + findServiceMs(index);
      busyMs += findServiceMs(index);
      const atMs = freeAtMs + roundTripMs;
      latencies.push(atMs - nowMs);
      await new Promise<void>((deliver) => replies.push({ atMs, deliver }));
    }),
  );
  for (let left = requests.length; left > 0; left--) {
    await setImmediate();
    const reply = replies.shift();
    nowMs = reply?.atMs ?? nowMs;
    reply?.deliver();
  }
  await Promise.all(requests);
  return { latencies, busyShare: busyMs / nowMs };
}

describe('the adaptive window of an import', () => {
  it('keeps a slow server busy, without letting its queue grow', async () => {
    const { latencies, busyShare } = await simulate(() => 50, 5);
    expect(Math.max(...latencies)).to.be.below(3 * latencyTargetMs);
    expect(busyShare).to.be.above(0.99);
  });

  it('grows until it fills a fast server that is far away', async () => {
    expect((await simulate(() => 1, 100)).busyShare).to.be.above(0.8);
  });

  it('shrinks when requests become more expensive', async () => {
    const { latencies } = await simulate((index) => (index < 1000 ? 10 : 200), 5);
    expect(Math.max(...latencies.slice(1500))).to.be.below(2 * latencyTargetMs);
  });

  it('sends a request that is larger than the window, and frees the room of one that fails', async () => {
    const window = new AdaptiveWindow(() => 0);
    const results = await Promise.allSettled([
      window.run(64 * MiB, () => Promise.reject(new Error('refused'))),
      window.run(64 * MiB, () => Promise.resolve()),
    ]);
    expect(results.map(({ status }) => status)).to.deep.equal(['rejected', 'fulfilled']);
  });
});
