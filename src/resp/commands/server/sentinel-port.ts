/** The command table of `--redis-sentinel-address`. Like a Redis Sentinel, that port serves no data. */
import type { Command, NodeHandler } from '../../definition/command.js';
import { array, bulk } from '../../protocol/reply.js';
import { connectionCommands } from '../connection.js';
import { pubSubCommands } from '../pubsub.js';
import { createCommandBuilder } from '../support/command-builder.js';
import { sentinelCommands } from './sentinel.js';
import { infoOfSentinel } from './server-report.js';

const define = createCommandBuilder('server');

const role: NodeHandler = (_, { sentinel }) =>
  array([bulk('sentinel'), array([bulk(sentinel?.masterName ?? '')])]);

/** Nobody can publish on this port, so every subscription needs only a login. */
const subscriptionCommands = pubSubCommands
  .filter(({ allowedWhileSubscribed }) => allowedWhileSubscribed)
  .map((command): Command => ({ ...command, permission: 'user' }));

export const sentinelPortCommands: ReadonlyMap<string, Command> = new Map(
  [
    ...connectionCommands,
    ...subscriptionCommands,
    ...sentinelCommands,
    // These definitions replace those of the plain port.
    define.node('role', 1, role, { permission: 'user' }),
    define.node('info', -1, infoOfSentinel, { permission: 'user' }),
  ].map((command) => [command.name, command]),
);
