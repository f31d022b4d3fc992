/** MEMORY USAGE, which reports how many bytes a key takes in storage. */
import { toUpperCase, arityError } from '../../protocol/arguments.js';
import { CommandError, type SlotCommand, type SlotHandler } from '../../command.js';
import { integer, nil } from '../../protocol/reply.js';
import { listSubcommands } from '../support/subcommands.js';
import { createCommandBuilder } from '../support/command-builder.js';

const define = createCommandBuilder('server');

/** The size of a record's header, which holds the revision and the expiry time. */
const recordHeaderBytes = 24;

const memoryUsage: SlotHandler = ([subcommand, key, ...samples], keyspace) => {
  if (toUpperCase(subcommand) !== 'USAGE')
    throw new CommandError(
      `ERR unknown subcommand '${subcommand?.toString('latin1').slice(0, 128) ?? ''}'. Try MEMORY USAGE.`,
    );
  // The SAMPLES option is accepted and ignored, because the exact size is known.
  if (key === undefined || (samples.length !== 0 && samples.length !== 2))
    throw arityError('memory|usage');
  const value = keyspace.get(key);
  return value === undefined ? nil : integer(recordHeaderBytes + key.byteLength + value.byteLength);
};

export const memoryCommand: SlotCommand = define.read('memory', -2, memoryUsage, {
  keys: [2, 2, 1],
  subcommands: listSubcommands({ usage: -3 }),
});
