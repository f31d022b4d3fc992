/** OBJECT, which reports the internal encoding that Redis would use for a value. */
import type { Keyspace } from '../../../shard/values/keyspace.js';
import type { Value } from '../../../shard/values/value.js';
import { parseLong, upper, wrongNumber } from '../../protocol/arguments.js';
import { CommandError, type SlotCommand } from '../../command.js';
import { array, bulk, integer, nil, type Reply } from '../../protocol/reply.js';
import { createCommandBuilder, none } from '../support/command-builder.js';

const define = createCommandBuilder('generic');

const help = [
  'OBJECT <subcommand> [<key>]. Subcommands:',
  'ENCODING <key>',
  '    The name that Redis has for the form of a value of this type and size.',
  'FREQ <key>',
  '    An error: uses of keys are not counted.',
  'IDLETIME <key>',
  '    Always 0: uses of keys are not recorded.',
  'REFCOUNT <key>',
  '    Always 1.',
  'HELP',
  '    These lines.',
];

/**
 * Redis' default limits for its compact encodings: the number of elements per type, and the size of
 * one element.
 */
const [hashSizeMax, setSizeMax, sortedSetSizeMax, elementBytesMax] = [512, 512, 128, 64];
const embeddedBytesMax = 44;

const isInteger = (bytes: Buffer): boolean =>
  bytes.byteLength <= 20 && parseLong(bytes.toString('latin1')) !== undefined;
const isShort = ({ byteLength }: Buffer): boolean => byteLength <= elementBytesMax;

async function encodingOf(value: Value): Promise<string> {
  if (Buffer.isBuffer(value)) {
    if (isInteger(value)) return 'int';
    return value.byteLength <= embeddedBytesMax ? 'embstr' : 'raw';
  }
  switch (value.type) {
    case 'list':
      return 'quicklist';
    case 'hash': {
      const isSmall =
        value.size <= hashSizeMax && (await value.entries()).every((field) => field.every(isShort));
      return isSmall ? 'listpack' : 'hashtable';
    }
    case 'set': {
      const isSmall = value.size <= setSizeMax && (await value.members()).every(isInteger);
      return isSmall ? 'intset' : 'hashtable';
    }
    case 'zset': {
      const isSmall =
        value.size <= sortedSetSizeMax &&
        (await value.select({})).every(({ member }) => isShort(member));
      return isSmall ? 'listpack' : 'skiplist';
    }
  }
}

const answers: Readonly<Record<string, (value: Value) => Reply | Promise<Reply>>> = {
  ENCODING: async (value) => bulk(await encodingOf(value)),
  REFCOUNT: () => integer(1),
  IDLETIME: () => integer(0),
  FREQ: () => {
    throw new CommandError(
      'ERR An LFU maxmemory policy is not selected, access frequency not tracked.',
    );
  },
};

function object(words: readonly Buffer[], keys: Keyspace): Reply | Promise<Reply> {
  const [word, key = none] = words;
  const name = upper(word);
  const answer = answers[name];
  if (answer === undefined && name !== 'HELP')
    throw new CommandError(
      `ERR unknown subcommand '${word?.toString('latin1').slice(0, 128) ?? ''}'. Try OBJECT HELP.`,
    );
  if (words.length !== (answer === undefined ? 1 : 2))
    throw wrongNumber(`object|${name.toLowerCase()}`);
  if (answer === undefined) return array(help.map((text) => ({ kind: 'status', text })));
  const value = keys.get(key);
  return value === undefined ? nil : answer(value);
}

export const objectCommand: SlotCommand = define.read('object', -2, object, { keys: [2, 2, 1] });
