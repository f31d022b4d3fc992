/** MEMORY, which reports how many bytes a key takes in storage, and the memory of the process. */
import { toUpperCase, arityError } from '../../protocol/arguments.js';
import { nodeScope, type SlotCommand, type SlotHandler } from '../../definition/command.js';
import { CommandError } from '../../protocol/errors.js';
import { double, fieldsReply, integer, nil } from '../../protocol/reply.js';
import { listSubcommands } from '../support/subcommands.js';
import { createCommandBuilder } from '../support/command-builder.js';

const define = createCommandBuilder('server');

/** The size of a record's header, which holds the revision and the expiry time. */
const recordHeaderBytes = 24;

/** Handles MEMORY STATS. It omits Redis' fields about keys, because a node keeps its data on disk. */
const memoryStats: SlotHandler = (args, _, job) => {
  if (args.length > 1) throw arityError('memory|stats');
  const { used_memory: used = 0, used_memory_peak: peak = 0 } = job?.info()['Memory'] ?? {};
  return fieldsReply({
    'peak.allocated': integer(Number(peak)),
    'total.allocated': integer(Number(used)),
    'replication.backlog': integer(0),
    'clients.slaves': integer(0),
    'aof.buffer': integer(0),
    'functions.caches': integer(0),
    'peak.percentage': double((100 * Number(used)) / Math.max(1, Number(peak))),
  });
};

const memoryUsage: SlotHandler = ([subcommand, key, ...samples], keyspace) => {
  if (toUpperCase(subcommand) !== 'USAGE')
    throw new CommandError(
      `ERR unknown subcommand '${subcommand?.toString('latin1').slice(0, 128) ?? ''}'. Try MEMORY USAGE or STATS.`,
    );
  // The SAMPLES option is accepted and ignored, because the exact size is known.
  if (key === undefined || (samples.length !== 0 && samples.length !== 2))
    throw arityError('memory|usage');
  const value = keyspace.get(key);
  return value === undefined ? nil : integer(recordHeaderBytes + key.byteLength + value.byteLength);
};

const memory: SlotHandler = (args, keyspace, job) =>
  (toUpperCase(args[0]) === 'STATS' ? memoryStats : memoryUsage)(args, keyspace, job);

export const memoryCommand: SlotCommand = define.read('memory', -2, memory, {
  keys: [2, 2, 1],
  subcommands: new Map([
    ...listSubcommands({ usage: -3 }),
    ['stats', { arity: 2, scope: nodeScope('It reports the memory of one process') }],
  ]),
});
