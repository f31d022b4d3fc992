/**
 * Implements `quorate server --instances`: validates the options, and then supervises the instances
 * until a stop signal arrives.
 */
import { ConfigInvalid, type Config } from '../config/config.js';
import {
  countFittingInstances,
  detectResources,
  resolveInstanceCount,
} from '../config/resources.js';
import { stopSignals } from './channel.js';
import { listStoredInstances } from './directories.js';
import { validateLayout, listInstancePorts } from './layout.js';
import { checkPortsFree } from './free-ports.js';
import { Supervisor, type SupervisorOptions } from './supervisor.js';

export type InstancePlan = Pick<SupervisorOptions, 'count' | 'instances'>;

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

/** Runs the instances until they have all stopped. Resolves to true if none of them failed. */
export async function runInstances(options: SupervisorOptions): Promise<boolean> {
  const { config, count, instances, log } = options;
  const resources = detectResources();
  const fitting = countFittingInstances(config, resources);
  log('info', { instances: count, ...resources }, 'starting the instances of this host');
  if (count > fitting)
    log(
      'warn',
      {},
      `this machine has cores and memory for ${fitting} of ${count} instances: lower --instances, or ` +
        '--engine-memory-mib, which each of them takes',
    );
  await checkPortsFree(instances.flatMap((instance) => listInstancePorts(config, instance)));
  const supervisor = new Supervisor(options);
  const signalled = new Promise((resolve) => {
    for (const signal of stopSignals) process.on(signal, resolve);
  });
  await Promise.race([signalled, supervisor.run()]);
  const isClean = await supervisor.stop();
  log('info', {}, 'all instances have stopped');
  return isClean;
}
