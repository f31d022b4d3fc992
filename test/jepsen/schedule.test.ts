import { expect } from 'chai';
import type { LocalCluster } from '../../src/testing/local-cluster.js';
import type { Fault, NemesisContext, Nemesis } from '../../jepsen/nemesis/nemesis.js';
import { Random } from '../../jepsen/random.js';
import { FaultScheduler, type ScheduleOptions } from '../../jepsen/schedule.js';

/** The faults in these tests only append to `events`, so they need no cluster. */
const field: NemesisContext = {
  cluster: {} as LocalCluster,
  network: {} as NemesisContext['network'],
  nodes: [1, 2, 3],
  taken: new Set(),
  keys: () => [],
  folder: '',
  volumes: 'none',
  names: 'none',
  violations: [],
};

function nemesis(name: string, events: string[], fields: Partial<Nemesis> = {}): Nemesis {
  const inject = (_field: NemesisContext, random: Random): Promise<Fault> => {
    const target = String(random.integer(1, 1000));
    events.push(`+${name}`);
    return Promise.resolve({
      what: name,
      target,
      heal: () => {
        events.push(`-${name}`);
        return Promise.resolve();
      },
      verifyEffect: () => Promise.resolve(true),
    });
  };
  return {
    name,
    holdMs: [5, 10],
    gapMs: [1, 5],
    probe: () => Promise.resolve(undefined),
    inject,
    ...fields,
  };
}

function scheduleOf(
  nemeses: readonly Nemesis[],
  durationMs: number,
  seed = 1,
  hasEnoughOperations: ScheduleOptions['hasEnoughOperations'] = () => true,
): FaultScheduler {
  const random = new Random(String(seed));
  const nowNs = (): number => performance.now() * 1e6;
  const rest = { gapFactor: 1, effectsWanted: {}, nowNs, say: () => undefined };
  return new FaultScheduler({ field, nemeses, random, durationMs, hasEnoughOperations, ...rest });
}

describe('the fault schedule', () => {
  it('injects the same faults for the same seed, and different ones for another seed', async () => {
    const targets = async (seed: number): Promise<readonly string[]> => {
      const schedule = scheduleOf([nemesis('a', [])], 200, seed);
      await schedule.run();
      return schedule.spans.map(({ target }) => target);
    };
    const [first, again, other] = [await targets(7), await targets(7), await targets(8)];
    // The number of faults depends on the machine's speed, so compare only the common prefix.
    const both = Math.min(first.length, again.length);
    expect(both).to.be.greaterThan(0);
    expect(again.slice(0, both)).to.deep.equal(first.slice(0, both));
    expect(other[0]).to.not.equal(first[0]);
  });

  it('injects no other fault while an exclusive fault is active', async () => {
    const events: string[] = [];
    const alone = nemesis('alone', events, { isAlone: true });
    await scheduleOf([nemesis('a', events), nemesis('b', events), alone], 500).run();
    const own = events.flatMap((event, at) => (event === '+alone' ? [at] : []));
    expect(own.length).to.be.greaterThan(0);
    for (const at of own) {
      expect(events[at + 1]).to.equal('-alone');
      const before = events.slice(0, at);
      const open = before.filter((e) => e.startsWith('+')).length * 2 - before.length;
      expect(open, 'faults that last').to.equal(0);
    }
  });

  it('continues until each nemesis (fault injector) has had an effect, then heals all faults', async () => {
    const events: string[] = [];
    const durationMs = 500;
    const begunAt = performance.now();
    const slow = nemesis('late', events);
    const late: Nemesis = {
      ...slow,
      // This nemesis finds no target until the planned duration has passed.
      inject: (...given) =>
        performance.now() - begunAt > durationMs
          ? slow.inject(...given)
          : Promise.resolve(undefined),
    };
    const schedule = scheduleOf([nemesis('a', events), late], durationMs);
    await schedule.run();
    expect(events).to.include('+late');
    const begun = events.filter((event) => event.startsWith('+'));
    expect(events.filter((event) => event.startsWith('-'))).to.have.lengthOf(begun.length);
    expect(schedule.spans).to.have.lengthOf(begun.length);
  });

  it('continues until enough operations have succeeded', async () => {
    const schedule = scheduleOf([nemesis('a', [])], 1, 1, (spans) => spans.length >= 20);
    await schedule.run();
    expect(schedule.spans).to.have.lengthOf(20);
  });

  it('lasts for its duration and until enough operations have succeeded, even without faults', async () => {
    let checks = 0;
    await scheduleOf([], 1, 1, () => ++checks === 3).run();
    expect(checks).to.equal(3);
  });

  it('fails with the name of a nemesis that could not heal its fault', async () => {
    const broken = nemesis('broken', [], {
      inject: () =>
        Promise.resolve({
          what: 'x',
          target: 'y',
          heal: () => Promise.reject(new Error('no such file')),
          verifyEffect: () => Promise.resolve(true),
        }),
    });
    const run = scheduleOf([broken, nemesis('a', [])], 1000).run();
    const error: unknown = await run.then(
      () => undefined,
      (reason: unknown) => reason,
    );
    expect(String(error)).to.match(/broken: Error: no such file/);
  });
});
