/** Implements `quorate server --instances`: supervises the instances until a stop signal arrives. */
import { countFittingInstances, detectResources } from '../config/resources.js';
import { listInstancePorts } from './layout.js';
import { checkPortsFree } from './free-ports.js';
import { Supervisor, type SupervisorOptions } from './supervisor.js';
import { stopSignals } from '../runtime/signals.js';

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
        '--memory-mib, which each of them takes',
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
