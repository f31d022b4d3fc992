/**
 * Detects the machine's cores and memory, and derives from them the number of instances and the
 * defaults of the options that size the storage engine. For example, one node on a machine with 8
 * GiB and 4 cores gets 512 MiB of engine memory and 4 engine threads.
 */
import { existsSync, readFileSync } from 'node:fs';
import { availableParallelism, totalmem } from 'node:os';
import { MiB } from '../bytes.js';
import { readCgroupMemoryLimit } from './cgroup.js';
import { recordCacheMib } from './limits.js';

/**
 * The most instances that `auto` chooses, so that three large hosts stay below the cluster limit of
 * 256 nodes.
 */
const autoInstancesMax = 64;
/**
 * The memory budgeted for a busy node in addition to its storage engine. About 300 MiB were
 * measured (docs/benchmarks.md).
 */
const processOverheadMib = 384;
const cgroupCpuQuotaFile = '/sys/fs/cgroup/cpu.max';
/** By default the engine takes this part of a node's memory. The rest is left to the page cache. */
const engineMemoryFraction = 1 / 16;
/** `--engine-memory-mib auto` takes this part of a node's memory. */
const autoEngineMemoryFraction = 1 / 4;
/**
 * The smallest memory limit that suffices with `--engine-memory-mib auto`. RocksDB and the record
 * cache then take 3/8 of the limit, and the rest must hold the process itself.
 */
const autoNodeMibMin = Math.ceil(processOverheadMib / (1 - 1.5 * autoEngineMemoryFraction));
/** The range of `--engine-memory-mib`. */
export const engineMemoryMibRange = [8, 1024 * 1024] as const;
const defaultEngineMemoryMibMin = 128;
/** This gives memtables of 64 MiB. Larger ones would make a restart replay more of RocksDB's WAL. */
const defaultEngineMemoryMibMax = 768;
/** RocksDB needs one thread for flushes and one for compactions. */
const defaultEngineThreadsMin = 2;
const defaultEngineThreadsMax = 8;
const defaultDiskReserveMibMin = 256;

export interface Resources {
  readonly cores: number;
  readonly memoryMib: number;
}

/** The server options whose defaults follow the machine. */
export interface SizingOptions {
  readonly engineMemoryMib: number;
  readonly engineThreads: number;
  readonly diskReserveMib: number;
}

/** The options that the user gave. Those that are left out are undefined. */
interface GivenOptions {
  readonly instances?: number | 'auto' | undefined;
  readonly engineMemoryMib?: number | 'auto' | undefined;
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
  return {
    cores: Math.min(availableParallelism(), quota),
    memoryMib: Math.floor(Math.min(totalmem(), readCgroupMemoryLimit()) / MiB),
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
  { engineMemoryMib = defaultEngineMemoryMibMin }: GivenOptions,
  { cores, memoryMib }: Resources,
): number {
  const eachMib = engineMemoryMib === 'auto' ? autoNodeMibMin : estimateNodeMib(engineMemoryMib);
  return Math.max(1, Math.min(cores, Math.floor(memoryMib / eachMib)));
}

function estimateNodeMib(engineMemoryMib: number): number {
  return Math.ceil(engineMemoryMib + recordCacheMib(engineMemoryMib) + processOverheadMib);
}

/** Returns a warning if a busy node would need more than its share of the machine's memory. */
export function listMemoryWarnings(
  options: GivenOptions & SizingOptions,
  machine: Resources,
): readonly string[] {
  const neededMib = estimateNodeMib(options.engineMemoryMib);
  const { memoryMib } = divideResources(options, machine);
  if (neededMib <= memoryMib) return [];
  return [
    `a busy node needs about ${neededMib} MiB of memory, but this one is limited to ${memoryMib} MiB and ` +
      `may be killed: raise the limit, or lower --engine-memory-mib (${options.engineMemoryMib})`,
  ];
}

export function resolveInstanceCount(options: GivenOptions, machine: Resources): number {
  const { instances = 1 } = options;
  return instances === 'auto'
    ? Math.min(autoInstancesMax, countFittingInstances(options, machine))
    : instances;
}

/** Returns one node's share of the machine, which all instances divide equally. */
export function divideResources(options: GivenOptions, machine: Resources): Resources {
  const count = resolveInstanceCount(options, machine);
  return {
    cores: Math.floor(machine.cores / count),
    memoryMib: Math.floor(machine.memoryMib / count),
  };
}

/** Fills in the sizing options that the user left out. */
export function resolveSizingOptions(given: GivenOptions, machine: Resources): SizingOptions {
  const { cores, memoryMib } = divideResources(given, machine);
  const engineMemoryMib =
    given.engineMemoryMib === 'auto'
      ? clamp(Math.floor(memoryMib * autoEngineMemoryFraction), ...engineMemoryMibRange)
      : (given.engineMemoryMib ??
        clamp(
          Math.floor(memoryMib * engineMemoryFraction),
          defaultEngineMemoryMibMin,
          defaultEngineMemoryMibMax,
        ));
  const {
    engineThreads = clamp(cores, defaultEngineThreadsMin, defaultEngineThreadsMax),
    // A compaction writes its output before it deletes its input, and both grow with the memtables.
    diskReserveMib = clamp(engineMemoryMib, defaultDiskReserveMibMin, defaultEngineMemoryMibMax),
  } = given;
  return { engineMemoryMib, engineThreads, diskReserveMib };
}

function clamp(value: number, min: number, max: number): number {
  return Math.min(max, Math.max(min, value));
}
