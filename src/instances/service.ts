/** Implements `quorate server --instances`: supervises the instances until a stop signal arrives. */
import { serverExitCode } from '../config/exit-codes.js';
import { countFittingInstances, detectResources } from '../config/resources.js';
import { listInstancePorts } from './layout.js';
import { checkPortsFree } from './free-ports.js';
import { Supervisor, type SupervisorOptions } from './supervisor.js';
import { stopSignals } from '../runtime/signals.js';

/** Runs the instances until they have all stopped. Resolves to the exit code of the service. */
export async function runInstances(options: SupervisorOptions): Promise<number> {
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
  if (supervisor.hasInvalidOptions) return serverExitCode.usage;
  return isClean ? 0 : serverExitCode.failed;
}
