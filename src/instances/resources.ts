/**
 * Checks how many instances the machine's cores and memory can support, and whether their ports are
 * free.
 */
import { once } from 'node:events';
import { existsSync, readFileSync } from 'node:fs';
import { createServer } from 'node:net';
import { availableParallelism, totalmem } from 'node:os';
import { MiB } from '../bytes.js';
import { formatAddress } from '../config/address.js';
import type { Config } from '../config/config.js';
import { recordCacheMib } from '../config/limits.js';
import { invalid, messageOf } from '../errors.js';
import type { InstancePort } from './layout.js';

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

export interface Resources {
  readonly cores: number;
  readonly memoryMib: number;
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
    memoryMib: Math.floor(Math.min(totalmem(), process.constrainedMemory() || Infinity) / MiB),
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
  { engineMemoryMib }: Config,
  { cores, memoryMib }: Resources,
): number {
  const eachMib = engineMemoryMib + recordCacheMib(engineMemoryMib) + processOverheadMib;
  return Math.max(1, Math.min(cores, Math.floor(memoryMib / eachMib)));
}

export function resolveInstanceCount(config: Config, resources: Resources): number {
  const { instances = 1 } = config;
  return instances === 'auto'
    ? Math.min(autoInstancesMax, countFittingInstances(config, resources))
    : instances;
}

/**
 * Rejects if a required port is in use. Without this check, a new instance would fail only after it
 * had joined the cluster.
 */
export async function checkPortsFree(ports: readonly InstancePort[]): Promise<void> {
  for (const { host, port, option, instance } of ports.filter(({ isRequired }) => isRequired)) {
    const server = createServer((socket) => socket.destroy()).listen(port, host);
    try {
      await once(server, 'listening');
    } catch (error) {
      throw invalid(
        `instance ${instance} cannot listen at ${formatAddress({ host, port })} (${messageOf(error)}): ` +
          `stop the process that uses it, or choose another ${option}`,
      );
    }
    await once(server.close(), 'close');
  }
}
