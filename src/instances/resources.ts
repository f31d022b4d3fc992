/** What the machine offers to instances: cores, memory and ports. */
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

/** Limit of `auto`, so that three large hosts stay below the 256 nodes of a cluster. */
const autoInstancesMax = 64;
/** Memory of a busy node besides its engine: about 300 MiB are measured (docs/benchmarks.md). */
const processMib = 384;
const quotaFile = '/sys/fs/cgroup/cpu.max';

export interface Resources {
  readonly cores: number;
  readonly memoryMib: number;
}

/** Respects the limits of a container. Node 20 does not count its CPU quota by itself. */
export function detectResources(): Resources {
  const quota = existsSync(quotaFile) ? parseCpuQuota(readFileSync(quotaFile, 'utf8')) : Infinity;
  return {
    cores: Math.min(availableParallelism(), quota),
    memoryMib: Math.floor(Math.min(totalmem(), process.constrainedMemory() || Infinity) / MiB),
  };
}

/** Reads "250000 100000" as 2 cores, and "max 100000" as no limit. */
export function parseCpuQuota(text: string): number {
  const match = /^(\d+) (\d+)/.exec(text);
  return match === null ? Infinity : Math.max(1, Math.floor(Number(match[1]) / Number(match[2])));
}

/** Counts the instances that get a core each, and their memory. */
export function countFittingInstances(
  { engineMemoryMib }: Config,
  { cores, memoryMib }: Resources,
): number {
  const eachMib = engineMemoryMib + recordCacheMib(engineMemoryMib) + processMib;
  return Math.max(1, Math.min(cores, Math.floor(memoryMib / eachMib)));
}

export function resolveInstanceCount(config: Config, resources: Resources): number {
  const { instances = 1 } = config;
  return instances === 'auto'
    ? Math.min(autoInstancesMax, countFittingInstances(config, resources))
    : instances;
}

/** Rejects if a port is taken. A new instance would notice that only after it has joined the cluster. */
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
