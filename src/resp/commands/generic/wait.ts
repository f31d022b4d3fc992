/** WAIT and WAITAOF, which block until enough followers have the earlier writes of the connection. */
import type { NodeCommand, NodeHandler } from '../../definition/command.js';
import { parseCountArg, parseIntegerArg } from '../../protocol/arguments.js';
import { CommandError } from '../../protocol/errors.js';
import { array, integer, nilArray } from '../../protocol/reply.js';
import { createCommandBuilder } from '../support/command-builder.js';

const wait: NodeHandler = async ([replicas, timeout], { replicaWaits, client }) => {
  const wanted = parseIntegerArg(replicas);
  const timeoutMs = parseIntegerArg(timeout, 'ERR timeout is not an integer or out of range');
  if (timeoutMs < 0) throw new CommandError('ERR timeout is negative');
  // Inside EXEC there is no signal. As in Redis, the command then counts without blocking.
  const signal = client.unblockSignal;
  const count = await replicaWaits.wait(signal ? wanted : 0, timeoutMs || Infinity, signal);
  const isInterrupted = signal?.aborted === true && client.unblockReply !== nilArray;
  return isInterrupted ? client.unblockReply : integer(count);
};

/** Replicas sync a write before they acknowledge it, so WAITAOF counts the same followers as WAIT. */
const waitaof: NodeHandler = async ([local, ...args], context) => {
  if (![0, 1].includes(parseIntegerArg(local)))
    throw new CommandError('ERR value is out of range, value must between 0 and 1');
  parseCountArg(args[0], 0, 'ERR value is out of range, must be positive');
  const followers = await wait(args, context);
  return followers.kind === 'integer' ? array([integer(1), followers]) : followers;
};

const define = createCommandBuilder('generic');
const waitOptions = { permission: 'user', blocks: true, forbiddenInScripts: true } as const;

export const waitCommands: readonly NodeCommand[] = [
  define.node('wait', 3, wait, waitOptions),
  define.node('waitaof', 4, waitaof, waitOptions),
];
