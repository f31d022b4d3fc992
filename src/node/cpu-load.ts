/**
 * Measures, over a sliding window of five minutes, how busy a node's event loop is and how many cores
 * it leaves unused. `cluster status` bases its advice on that. For example, a busy node in a container
 * with a limit of 4 cores has at most 3 spare ones, however many its machine has.
 */
import type { CpuLoad } from '../../proto/messages.js';
import { readCgroupCpuLimit, readIfPossible, type ReadText } from '../config/cgroup.js';
import type { Config } from '../config/config.js';
import { readEventLoopBusyMs, type Clock } from '../runtime/clock.js';
import { sumBy } from '../runtime/collections.js';
import { PeriodicTask } from '../runtime/tasks.js';

const sampleIntervalMs = 30_000;
const intervalsPerWindow = 10;
/** The unit of the times in /proc/stat. */
const clockTickMs = 10;
/**
 * A core counts as spare although up to this share of it is in use. A busy node's other threads always
 * take a little, so a machine with two cores would otherwise never have a spare one.
 */
const spareCoreUseMax = 0.3;

export interface CpuCounters {
  readonly eventLoopBusyMs: number;
  /** The CPU time of all threads of this process. */
  readonly processMs: number;
  /** The total idle time of the cores on which this process may run. */
  readonly idleMs: number;
  /** The number of cores on which this process may run, or its container's CPU quota if that is lower. */
  readonly coresMax: number;
}

/** Reads the current counters. A system without Linux's /proc appears to have no idle cores. */
export function readCpuCounters(read: ReadText = readIfPossible): CpuCounters {
  // The list has the form "0-3,8".
  const [, allowed = ''] = /^Cpus_allowed_list:\s*(.*)/m.exec(read('/proc/self/status')) ?? [];
  const ranges = [...allowed.matchAll(/(\d+)(?:-(\d+))?/g)];
  const isAllowed = (core: number): boolean =>
    ranges.some(([, first, last = first]) => core >= Number(first) && core <= Number(last));
  const cores = [...read('/proc/stat').matchAll(/^cpu(\d+) +\d+ \d+ \d+ (\d+)/gm)].filter(
    ([, core]) => isAllowed(Number(core)),
  );
  const { user, system } = process.cpuUsage();
  return {
    eventLoopBusyMs: readEventLoopBusyMs(),
    processMs: (user + system) / 1000,
    idleMs: sumBy(cores, ([, , idleTicks]) => Number(idleTicks) * clockTickMs),
    coresMax: Math.min(cores.length, readCgroupCpuLimit(read)),
  };
}

export class CpuLoadWindow {
  private readonly clock: Clock;
  private readonly readCounters: () => CpuCounters;
  /** The number of other instances that this node's supervisor runs. */
  private readonly siblings: number;
  private readonly task: PeriodicTask;
  /** The samples of the window, oldest first. */
  private samples: readonly (CpuCounters & { readonly atMs: number })[] = [];

  constructor(
    clock: Clock,
    { instances }: Pick<Config, 'instances'>,
    readCounters: () => CpuCounters,
  ) {
    this.clock = clock;
    this.readCounters = readCounters;
    this.siblings = typeof instances === 'number' ? instances - 1 : 0;
    this.task = new PeriodicTask(clock, sampleIntervalMs, () => {
      this.takeSample();
    });
  }

  start(): void {
    this.takeSample();
    this.task.start();
  }

  close(): void {
    this.task.stop();
  }

  /** Returns the averages, or undefined until a whole window has passed. */
  read(): CpuLoad | undefined {
    const [first, last] = [this.samples[0], this.samples[intervalsPerWindow]];
    if (first === undefined || last === undefined) return undefined;
    const average = (counter: Exclude<keyof CpuCounters, 'coresMax'>): number =>
      (last[counter] - first[counter]) / (last.atMs - first.atMs);
    // Each instance has a claim to one core, even while it does not use it.
    const unclaimed = last.coresMax - this.siblings - Math.max(1, average('processMs'));
    const unused = Math.min(average('idleMs'), unclaimed);
    return {
      eventLoopPercent: Math.round(100 * average('eventLoopBusyMs')),
      spareCores: Math.max(0, Math.floor(unused + spareCoreUseMax)),
    };
  }

  private takeSample(): void {
    const sample = { ...this.readCounters(), atMs: this.clock.monotonicMs() };
    this.samples = [...this.samples.slice(-intervalsPerWindow), sample];
  }
}
