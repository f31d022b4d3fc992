/**
 * Detects the machine's cores and memory, and derives from them the number of instances and the
 * defaults of the options that size a node. For example, one node in a container with 2 GiB and 4
 * cores gets 2,048 MiB of memory, 512 of them for the engine, and 4 engine threads.
 */
import { existsSync, readFileSync } from 'node:fs';
import { availableParallelism, totalmem } from 'node:os';
import { MiB } from '../runtime/bytes.js';
import { readCgroupMemoryLimit } from './cgroup.js';
import { chooseCacheSizes, clamp, computeMemoryMibMin, type CacheSizes } from './memory-budget.js';

/**
 * The most instances that `auto` chooses, so that three large hosts stay below the cluster limit of
 * 256 nodes.
 */
const autoInstancesMax = 64;
const cgroupCpuQuotaFile = '/sys/fs/cgroup/cpu.max';
/** Without a cgroup limit, nodes take this part of the machine, and leave the rest to the page cache. */
const machineMemoryFraction = 1 / 2;
/** A node takes this much of a small machine, even if that is more than `machineMemoryFraction`. */
const defaultMemoryMibMin = 1024;
const localMemoryMibMax = 2048;
/** `--engine-memory-mib auto` takes this part of a node's memory. */
const autoEngineMemoryFraction = 1 / 4;
/**
 * The smallest memory limit that suffices with `--engine-memory-mib auto`. RocksDB and the record
 * cache then take 3/8 of the limit, and the rest must hold the process itself.
 */
const autoNodeMibMin = 615;
/** The range of `--engine-memory-mib`. */
export const engineMemoryMibRange = [8, 1024 * 1024] as const;
/** RocksDB needs one thread for flushes and one for compactions. */
const defaultEngineThreadsMin = 2;
const defaultEngineThreadsMax = 8;
const defaultDiskReserveMibRange = [256, 768] as const;

export interface Resources {
  readonly cores: number;
  readonly memoryMib: number;
  /** True if `memoryMib` is the limit of a cgroup, and not the memory of the whole machine. */
  readonly isMemoryLimited?: boolean;
}

/** The server options whose defaults follow the machine. */
export interface SizingOptions extends CacheSizes {
  readonly memoryMib: number;
  readonly uncommittedMib: number;
  readonly engineThreads: number;
  readonly diskReserveMib: number;
}

/** The options that the user gave. Those that are left out are undefined. */
interface GivenOptions {
  readonly instances?: number | 'auto' | undefined;
  readonly engineMemoryMib?: number | 'auto' | undefined;
  readonly memoryMib?: number | undefined;
  readonly watchHistoryMib?: number | undefined;
  readonly redisTrackingMib?: number | undefined;
  readonly uncommittedMib?: number | undefined;
  readonly engineThreads?: number | undefined;
  readonly diskReserveMib?: number | undefined;
}

/**
 * Returns the available cores and memory, respecting container limits. The CPU quota is read from
 * the cgroup, because Node 20 ignores it.
 */
export function detectResources(): Resources {
  const quota = existsSync(cgroupCpuQuotaFile)
    ? parseCpuQuota(readFileSync(cgroupCpuQuotaFile, 'utf8'))
    : Infinity;
  const limit = readCgroupMemoryLimit();
  return {
    cores: Math.min(availableParallelism(), quota),
    memoryMib: Math.floor(Math.min(totalmem(), limit) / MiB),
    isMemoryLimited: limit < totalmem(),
  };
}

/**
 * Converts the content of cgroup `cpu.max` to a number of cores: "250000 100000" gives 2, and "max
 * 100000" gives Infinity.
 */
export function parseCpuQuota(text: string): number {
  const match = /^(\d+) (\d+)/.exec(text);
  return match === null ? Infinity : Math.max(1, Math.floor(Number(match[1]) / Number(match[2])));
}

/**
 * Returns how many instances fit if each needs one core and its own memory. The result is at least
 * 1.
 */
export function countFittingInstances(
  options: GivenOptions,
  { cores, memoryMib }: Resources,
): number {
  const smallest = chooseCacheSizes(0);
  const { engineMemoryMib = smallest.engineMemoryMib } = options;
  const eachMib =
    options.memoryMib ??
    (engineMemoryMib === 'auto'
      ? autoNodeMibMin
      : computeMemoryMibMin({ ...smallest, engineMemoryMib }));
  return Math.max(1, Math.min(cores, Math.floor(memoryMib / eachMib)));
}

/** Returns a warning if the node's caches do not fit its memory, or its memory does not fit the machine. */
export function listMemoryWarnings(
  options: GivenOptions & SizingOptions,
  machine: Resources,
): readonly string[] {
  const { memoryMib, engineMemoryMib } = options;
  const availableMib = divideResources(options, machine).memoryMib;
  if (memoryMib > availableMib)
    return [
      `--memory-mib is ${memoryMib}, but the machine or container has ${availableMib} MiB for this node, ` +
        'which may be killed: lower the option, or add memory',
    ];
  const neededMib = computeMemoryMibMin(options);
  if (neededMib <= memoryMib) return [];
  return [
    `a busy node needs about ${neededMib} MiB of memory, but this one is limited to ${memoryMib} MiB and ` +
      `may be killed: raise the limit (--memory-mib), or lower --engine-memory-mib (${engineMemoryMib})`,
  ];
}

export function resolveInstanceCount(options: GivenOptions, machine: Resources): number {
  const { instances = 1 } = options;
  return instances === 'auto'
    ? Math.min(autoInstancesMax, countFittingInstances(options, machine))
    : instances;
}

/** Returns one node's share of the machine, which all instances divide equally. */
function divideResources(options: GivenOptions, machine: Resources): Resources {
  const count = resolveInstanceCount(options, machine);
  return {
    ...machine,
    cores: Math.floor(machine.cores / count),
    memoryMib: Math.floor(machine.memoryMib / count),
  };
}

/** Fills in the sizing options that the user left out. */
export function resolveSizingOptions(given: GivenOptions, machine: Resources): SizingOptions {
  const share = divideResources(given, machine);
  const { memoryMib = chooseMemoryMib(given, share) } = given;
  const defaults = chooseCacheSizes(memoryMib);
  const engineMemoryMib =
    given.engineMemoryMib === 'auto'
      ? clamp(Math.floor(memoryMib * autoEngineMemoryFraction), ...engineMemoryMibRange)
      : (given.engineMemoryMib ?? defaults.engineMemoryMib);
  const {
    watchHistoryMib = defaults.watchHistoryMib,
    redisTrackingMib = defaults.redisTrackingMib,
    uncommittedMib = clamp(Math.floor(memoryMib / 32), 16, 64),
    engineThreads = clamp(share.cores, defaultEngineThreadsMin, defaultEngineThreadsMax),
    // A compaction writes its output before it deletes its input, and both grow with the memtables.
    diskReserveMib = clamp(engineMemoryMib, ...defaultDiskReserveMibRange),
  } = given;
  return {
    memoryMib,
    engineMemoryMib,
    watchHistoryMib,
    redisTrackingMib,
    uncommittedMib,
    engineThreads,
    diskReserveMib,
  };
}

/**
 * Returns the environment variables that size `count` nodes for development and tests, where they
 * share the machine with each other and with an application.
 */
export function sizeLocalNodes(count: number, machine: Resources): Record<string, string> {
  const caches = chooseCacheSizes(0);
  const memoryMib = clamp(
    Math.floor((machine.memoryMib * machineMemoryFraction) / count),
    computeMemoryMibMin(caches),
    localMemoryMibMax,
  );
  return {
    QUORATE_MEMORY_MIB: String(memoryMib),
    QUORATE_ENGINE_MEMORY_MIB: String(caches.engineMemoryMib),
  };
}

/** Returns the default of `--memory-mib`. It grows to make room for a large `--engine-memory-mib`. */
function chooseMemoryMib({ engineMemoryMib = 0 }: GivenOptions, share: Resources): number {
  if (share.isMemoryLimited === true || engineMemoryMib === 'auto') return share.memoryMib;
  const wantedMib = Math.max(
    share.memoryMib * machineMemoryFraction,
    engineMemoryMib / autoEngineMemoryFraction,
  );
  return clamp(Math.floor(wantedMib), defaultMemoryMibMin, share.memoryMib);
}
