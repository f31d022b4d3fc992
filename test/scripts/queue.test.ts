import { expect } from 'chai';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { idleCheckIntervalMs, orderUnits, runQueue } from '../../scripts/runner/queue.js';
import type { Unit } from '../../scripts/runner/unit.js';
import { defineProgram } from '../../scripts/suites.js';

/** A name in capitals stands for a unit that needs the whole machine. */
const defineUnit = (name: string): Unit => ({
  ...defineProgram(name, ['true']),
  needsWholeMachine: name === name.toUpperCase(),
});

/** A queue on two cores, whose units end when the test says so. Each letter of `names` is a unit. */
class SteppedQueue {
  readonly done: Promise<readonly Unit[]>;
  isOver = false;
  private readonly endings = new Map<string, (error?: Error) => void>();
  private idleMs = 0;
  private checkIdleTime: (() => void) | undefined;

  constructor(names: string) {
    this.done = runQueue(
      names.split('').map((name) => defineUnit(name)),
      {
        jobs: 2,
        clock: {
          every: (_, tick) => {
            this.checkIdleTime = tick;
            return () => (this.checkIdleTime = undefined);
          },
        },
        run: ({ name }) =>
          new Promise((resolve, reject) =>
            this.endings.set(name, (error) => (error ? reject(error) : resolve())),
          ),
        isOver: () => this.isOver,
        readIdleMs: () => this.idleMs,
      },
    );
  }

  get running(): string {
    return [...this.endings.keys()].join('');
  }

  /** Ends a unit, and returns the units that run afterwards. */
  async end(name: string, error?: Error): Promise<string> {
    this.endings.get(name)?.(error);
    this.endings.delete(name);
    await nextTurn();
    return this.running;
  }

  /** Lets one interval pass in which so many cores are idle, and returns the units that run afterwards. */
  passInterval(idleCores: number): string {
    this.idleMs += idleCores * idleCheckIntervalMs;
    this.checkIdleTime?.();
    return this.running;
  }
}

describe('the queue of units', () => {
  it('puts failed units first, then the longest, and last those that need the whole machine', () => {
    const estimates = new Map(Object.entries({ S: 900, a: 5, b: 50, c: 500, d: 1 }));
    const units = [...estimates.keys()].map(defineUnit);
    const history = new Map([
      ['c', { failed: 0, wallSeconds: 10 }],
      ['d', { failed: 1, wallSeconds: 1 }],
    ]);
    expect(
      orderUnits(units, history, ({ name }) => estimates.get(name) ?? 0)
        .map(({ name }) => name)
        .join(''),
    ).to.equal('dbcaS');
  });

  it('runs one unit for each core, and one more only while a core is idle', async () => {
    const queue = new SteppedQueue('abcde');
    expect(queue.passInterval(0.2)).to.equal('ab');
    expect(queue.passInterval(1)).to.equal('abc');
    expect(queue.passInterval(2)).to.equal('abc');
    expect(await queue.end('a')).to.equal('bc');
    expect(queue.passInterval(0)).to.equal('bc');
    expect(await queue.end('b')).to.equal('cd');
  });

  it('runs nothing beside a unit that needs the whole machine', async () => {
    const queue = new SteppedQueue('aBc');
    expect(queue.passInterval(2)).to.equal('a');
    expect(await queue.end('a')).to.equal('B');
    expect(queue.passInterval(2)).to.equal('B');
    expect(await queue.end('B')).to.equal('c');
    await queue.end('c');
    expect(await queue.done).to.deep.equal([]);
  });

  it('lets the running units end when its time is over, and returns the others', async () => {
    const queue = new SteppedQueue('abcd');
    queue.isOver = true;
    expect(await queue.end('a')).to.equal('b');
    expect(queue.passInterval(2)).to.equal('b');
    await queue.end('b');
    expect((await queue.done).map(({ name }) => name)).to.deep.equal(['c', 'd']);
  });

  it('rejects after the running units if one cannot be run', async () => {
    const queue = new SteppedQueue('abc');
    const failure = queue.done.catch(String);
    expect(await queue.end('a', new Error('no disk space'))).to.equal('b');
    await queue.end('b');
    expect(await failure).to.equal('Error: no disk space');
  });
});
