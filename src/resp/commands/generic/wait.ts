/** WAIT, which blocks until enough followers have the earlier writes of the connection. */
import { CommandError, type NodeCommand, type NodeHandler } from '../../command.js';
import { parseIntegerArg } from '../../protocol/arguments.js';
import { integer, nilArray } from '../../protocol/reply.js';
import { createCommandBuilder } from '../support/command-builder.js';

const wait: NodeHandler = async ([replicas, timeout], { replicaWaits, client }) => {
  const wanted = parseIntegerArg(replicas);
  const timeoutMs = parseIntegerArg(timeout, 'ERR timeout is not an integer or out of range');
  if (timeoutMs < 0) throw new CommandError('ERR timeout is negative');
  // Inside EXEC there is no signal. As in Redis, the command then counts without blocking.
  const signal = client.unblockSignal;
  const count = await replicaWaits?.wait(signal ? wanted : 0, timeoutMs || Infinity, signal);
  const isInterrupted = signal?.aborted === true && client.unblockReply !== nilArray;
  return isInterrupted ? client.unblockReply : integer(count ?? 0);
};

export const waitCommand: NodeCommand = createCommandBuilder('generic').node('wait', 3, wait, {
  permission: 'user',
  blocks: true,
  forbiddenInScripts: true,
});
