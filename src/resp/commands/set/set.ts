/** The set commands, such as SADD, SMEMBERS and SPOP. */
import type { Keyspace } from '../../../shard/values/keyspace.js';
import type { SetValue } from '../../../shard/values/set-value.js';
import { countIn, integerIn, syntaxError } from '../../protocol/arguments.js';
import { CommandError, firstTwoKeys, type SlotCommand, type SlotHandler } from '../../command.js';
import { array, bulk, bulkOrNil, integer, nil, type Reply } from '../../protocol/reply.js';
import { elementScan } from '../support/element-scan.js';
import { randomChoice, randomSome, type Choosable } from '../support/random-sample.js';
import { setAlgebra } from './algebra.js';
import { membersReply, setOf } from './members.js';
import { createCommandBuilder, none } from '../support/command-builder.js';

const define = createCommandBuilder('set');

async function sadd([key = none, ...members]: readonly Buffer[], keys: Keyspace): Promise<Reply> {
  const set = keys.open(key, 'set');
  let added = 0;
  for (const member of members) if (await set.add(member)) added++;
  return integer(added);
}

async function srem([key, ...members]: readonly Buffer[], keys: Keyspace): Promise<Reply> {
  const set = setOf(keys, key);
  let removed = 0;
  for (const member of members) if (await set.delete(member)) removed++;
  return integer(removed);
}

/** Returns the reply 1 for each given member that is in the set, and 0 for each that is not. */
async function memberships(
  [key, ...members]: readonly Buffer[],
  keys: Keyspace,
): Promise<readonly Reply[]> {
  const set = setOf(keys, key);
  const replies: Reply[] = [];
  for (const member of members) replies.push(integer((await set.has(member)) ? 1 : 0));
  return replies;
}

async function smove(
  [from = none, to = none, member = none]: readonly Buffer[],
  keys: Keyspace,
): Promise<Reply> {
  const source = keys.find(from, 'set');
  if (source === undefined) return integer(0);
  // This lookup throws if the destination has the wrong type, before anything has changed.
  keys.find(to, 'set');
  if (!(await source.has(member))) return integer(0);
  if (!from.equals(to)) {
    await source.delete(member);
    await keys.open(to, 'set').add(member);
  }
  return integer(1);
}

async function srandmember(
  [key, word, ...rest]: readonly Buffer[],
  keys: Keyspace,
): Promise<Reply> {
  if (rest.length > 0) throw new CommandError(syntaxError);
  const { random } = keys;
  if (word === undefined) return bulkOrNil(await setOf(keys, key).any(random()));
  const count = integerIn(word);
  const set = setOf(keys, key);
  return array((await randomChoice(choosable(set), count, random)).map(bulk));
}

function choosable(set: SetValue): Choosable<Buffer> {
  const { size, byteLength } = set;
  return {
    size,
    byteLength,
    nameOf: (member) => member,
    one: (chance) => set.any(chance),
    all: () => set.members(),
  };
}

async function spop([key, word, ...rest]: readonly Buffer[], keys: Keyspace): Promise<Reply> {
  if (rest.length > 0) throw new CommandError(syntaxError);
  if (word === undefined) {
    const set = setOf(keys, key);
    const member = await set.any(keys.random());
    if (member !== undefined) await set.delete(member);
    return bulkOrNil(member);
  }
  const count = countIn(word, 0, 'ERR value is out of range, must be positive');
  const set = setOf(keys, key);
  const members = await randomSome(choosable(set), count, keys.random);
  for (const member of members) await set.delete(member);
  return membersReply(members);
}

const scard: SlotHandler = ([key], keys) => integer(setOf(keys, key).size);

const sismember: SlotHandler = async (words, keys) => (await memberships(words, keys))[0] ?? nil;

const smismember: SlotHandler = async (words, keys) => array(await memberships(words, keys));

const smembers: SlotHandler = async ([key], keys) => membersReply(await setOf(keys, key).members());

const sscan = elementScan('set', async (set, cursor, count) => {
  const { elements, next } = await set.scan(cursor, count);
  return { elements: elements.map(({ name }) => [name]), next };
});

export const setCommands: readonly SlotCommand[] = [
  define.read('scard', 2, scard),
  define.read('sismember', 3, sismember),
  define.read('smismember', -3, smismember),
  define.read('smembers', 2, smembers),
  define.read('srandmember', -2, srandmember),
  define.read('sscan', -3, sscan),
  define.write('sadd', -3, sadd, { permission: 'write' }),
  define.write('srem', -3, srem, { permission: 'write', needsDiskSpace: false }),
  define.write('spop', -2, spop, { needsDiskSpace: false }),
  define.write('smove', 4, smove, { keys: firstTwoKeys, permission: 'move' }),
  ...setAlgebra,
];
