/** Checks that the ports of all instances are free before any of them starts. */
import { once } from 'node:events';
import { createServer } from 'node:net';
import { formatAddress, toListenOptions } from '../config/address.js';
import { invalid, messageOf } from '../runtime/errors.js';
import type { InstancePort } from './layout.js';

/**
 * Rejects if a required port is in use. Without this check, a new instance would fail only after it
 * had joined the cluster.
 */
export async function checkPortsFree(ports: readonly InstancePort[]): Promise<void> {
  for (const { host, port, option, instance } of ports.filter(({ isRequired }) => isRequired)) {
    const server = createServer((socket) => socket.destroy()).listen(
      toListenOptions({ host, port }),
    );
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
