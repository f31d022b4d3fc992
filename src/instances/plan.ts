/** Decides from the options and the data directory which instances a host runs. */
import { existsSync, readdirSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { ConfigInvalid, type Config } from '../config/config.js';
import { identityFile } from '../config/identity.js';
import { detectResources, resolveInstanceCount } from '../config/resources.js';
import { instanceDirectory, validateLayout } from './layout.js';

export interface InstancePlan {
  /** The desired number of instances on this host. */
  readonly count: number;
  /** The instances to manage: 1 to `count`, plus any higher ones that still have node data. */
  readonly instances: readonly number[];
}

/**
 * Determines which instances to run. Returns undefined if a single node should run in this process.
 * Throws ConfigInvalid.
 */
export function planInstances(config: Config): InstancePlan | undefined {
  const stored = listStoredInstances(config.dataDirectory);
  if (config.instances === undefined) {
    if (stored.length === 0) return undefined;
    // Fail instead of guessing: a forgotten `--instances` must neither leave nodes down nor move
    // their data.
    throw new ConfigInvalid([
      `instances: is missing, but ${config.dataDirectory} has several: keep them with ` +
        `--instances ${stored.at(-1)}, or move their data to other nodes with --instances 1`,
    ]);
  }
  const count = resolveInstanceCount(config, detectResources());
  const wanted = Array.from({ length: count }, (_, at) => at + 1);
  const instances = [...new Set([...wanted, ...stored])];
  const problems = validateLayout(config, instances);
  if (problems.length > 0) throw new ConfigInvalid(problems);
  return { count, instances };
}

/**
 * Lists, in ascending order, the instance numbers from 2 up whose directories contain node data.
 */
export function listStoredInstances(dataDirectory: string): readonly number[] {
  if (!existsSync(dataDirectory) || !statSync(dataDirectory).isDirectory()) return [];
  return readdirSync(dataDirectory)
    .map((name) => Number(/^instance-([1-9]\d{0,2})$/.exec(name)?.[1]))
    .filter((instance) => instance >= 2 && hasNodeFiles(instanceDirectory(dataDirectory, instance)))
    .toSorted((a, b) => a - b);
}

function hasNodeFiles(directory: string): boolean {
  return [identityFile, 'raft-log'].some((name) => existsSync(join(directory, name)));
}
