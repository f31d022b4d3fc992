import { expect } from 'chai';
import { CpuLoadWindow, readCpuCounters, type CpuCounters } from '../../src/node/cpu-load.js';
import { ManualClock } from '../support/manual-clock.js';

/** A machine whose counters grow at the given rates, in cores. */
class Machine {
  readonly window: CpuLoadWindow;
  private readonly clock = new ManualClock();
  private readonly totals = { eventLoopBusyMs: 0, processMs: 0, idleMs: 0 };

  constructor(coresMax: number, instances?: number) {
    this.window = new CpuLoadWindow(this.clock, { instances }, () => ({
      ...this.totals,
      coresMax,
    }));
    this.window.start();
  }

  run(
    minutes: number,
    { loop = 0.9, process = 1.2, idle = 14.5 } = {},
  ): ReturnType<CpuLoadWindow['read']> {
    for (let second = 0; second < 60 * minutes; second++) {
      this.totals.eventLoopBusyMs += 1000 * loop;
      this.totals.processMs += 1000 * process;
      this.totals.idleMs += 1000 * idle;
      this.clock.jump(1000);
    }
    return this.window.read();
  }
}

describe('the CPU load of a node', () => {
  it('is unknown for five minutes, and then averages the last five', () => {
    const machine = new Machine(16);
    expect(machine.run(4)).to.equal(undefined);
    expect(machine.run(1)).to.deep.equal({ eventLoopPercent: 90, spareCores: 14 });
    expect(machine.run(4, { loop: 0 })).to.include({ eventLoopPercent: 18 });
  });

  it('counts no core as spare that a limit, another instance or another program takes', () => {
    expect(new Machine(4).run(5, { process: 1.4 })).to.include({ spareCores: 2 });
    expect(new Machine(0.5).run(5)).to.include({ spareCores: 0 });
    expect(new Machine(16, 16).run(5)).to.include({ spareCores: 0 });
    expect(new Machine(16).run(5, { idle: 0.6 })).to.include({ spareCores: 0 });
  });

  it('counts the second of two cores as spare, although the other threads use a little of it', () => {
    // These figures are from a node that redis-benchmark saturated with pipelines of SET.
    const load = new Machine(2).run(5, { loop: 0.98, process: 1.06, idle: 0.82 });
    expect(load).to.deep.equal({ eventLoopPercent: 98, spareCores: 1 });
  });

  function readWith(files: Readonly<Record<string, string>>): CpuCounters {
    const all: typeof files = {
      '/proc/self/status': 'Name:\tnode\nCpus_allowed_list:\t0-1,3\n',
      '/proc/stat':
        'cpu  4 4 4 15 4\ncpu0 1 1 1 1 1\ncpu1 1 1 1 2 1\ncpu2 1 1 1 4 1\ncpu3 1 1 1 8 1\n',
      ...files,
    };
    return readCpuCounters((path) => all[path] ?? '');
  }

  it('reads only the cores on which the process may run', () => {
    expect(readWith({})).to.include({ idleMs: 110, coresMax: 3 });
    expect(readCpuCounters(() => '')).to.include({ idleMs: 0, coresMax: 0 });
  });

  it('respects the CPU quota of a parent cgroup, in both versions', () => {
    const version1 = {
      '/proc/self/cgroup': '5:cpuset:/\n4:cpu,cpuacct:/a/b',
      '/proc/self/mountinfo':
        '36 1 0:32 / /set rw - cgroup cgroup rw,cpuset\n37 1 0:33 / /cg rw - cgroup cgroup rw,cpu,cpuacct',
      '/cg/a/cpu.cfs_quota_us': '200000\n',
      '/cg/a/cpu.cfs_period_us': '100000\n',
      '/cg/a/b/cpu.cfs_quota_us': '-1\n',
      '/cg/a/b/cpu.cfs_period_us': '100000\n',
    };
    const version2 = {
      '/proc/self/cgroup': '0::/a/b',
      '/proc/self/mountinfo': '30 25 0:26 / /cg rw - cgroup2 cgroup2 rw',
      '/cg/a/cpu.max': '150000 100000\n',
      '/cg/a/b/cpu.max': 'max 100000\n',
    };
    expect(readWith(version1).coresMax).to.equal(2);
    expect(readWith(version2).coresMax).to.equal(1.5);
  });
});
