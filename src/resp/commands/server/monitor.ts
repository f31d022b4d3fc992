/** MONITOR, which streams the commands of this node's other clients to the connection. */
import { nodeScope, type NodeCommand, type NodeHandler } from '../../definition/command.js';
import { monitorsMax } from '../../clients/monitors.js';
import { error, ok } from '../../protocol/reply.js';
import { createCommandBuilder } from '../support/command-builder.js';

const define = createCommandBuilder('server');

const monitor: NodeHandler = (_, { client, clients }) => {
  // If the connection has closed meanwhile, it must not become a monitor, because nothing would remove it.
  const connection = clients.find(client.id);
  if (connection === undefined || clients.monitors.add(connection)) return ok;
  return error(
    `ERR this node is at its limit of ${monitorsMax} monitors: close one with CLIENT KILL`,
  );
};

export const monitorCommand: NodeCommand = define.node('monitor', 1, monitor, {
  flags: [],
  permission: 'monitor',
  scope: nodeScope(
    'Sending every command of the cluster to one node could overload that node. Monitor each node instead',
  ),
  forbiddenInScripts: true,
});
