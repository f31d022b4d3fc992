/** The set commands, such as SADD, SMEMBERS and SPOP. */
import { noBytes } from '../../../runtime/bytes.js';
import { requireWithinBudget } from '../../../config/job-budget.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import type { SetValue } from '../../../shard/values/set-value.js';
import { firstTwoKeys, type SlotCommand, type SlotHandler } from '../../definition/command.js';
import { parseCountArg, parseIntegerArg, syntaxError } from '../../protocol/arguments.js';
import { CommandError } from '../../protocol/errors.js';
import { array, bulk, bulkOrNil, integer, nil, type Reply } from '../../protocol/reply.js';
import { bulksReply } from '../support/array-replies.js';
import { createCommandBuilder } from '../support/command-builder.js';
import { createElementScanHandler } from '../support/element-scan.js';
import { sampleElements, sampleDistinct, type SampleSource } from '../support/random-sample.js';
import { setAlgebraCommands } from './algebra.js';
import { setReply, findSetOrEmpty, toSetReply } from './members.js';
import { buildPagedReply, computeReplyBytesMin } from '../support/paged-reply.js';

const define = createCommandBuilder('set');

async function sadd(
  [key = noBytes, ...members]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  const set = keyspace.getOrCreate(key, 'set');
  set.expect(members);
  let added = 0;
  for (const member of members) if (await set.add(member)) added++;
  if (added > 0) keyspace.notify('sadd', key);
  return integer(added);
}

async function srem(
  [key = noBytes, ...members]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  const set = findSetOrEmpty(keyspace, key);
  set.expect(members);
  let removed = 0;
  for (const member of members) if (await set.delete(member)) removed++;
  if (removed > 0) keyspace.notify('srem', key);
  return integer(removed);
}

/** Returns the reply 1 for each given member that is in the set, and 0 for each that is not. */
async function checkMemberships(
  [key, ...members]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<readonly Reply[]> {
  const set = findSetOrEmpty(keyspace, key);
  set.expect(members);
  const replies: Reply[] = [];
  for (const member of members) replies.push(integer((await set.has(member)) ? 1 : 0));
  return replies;
}

async function smove(
  [from = noBytes, to = noBytes, member = noBytes]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  const source = keyspace.find(from, 'set');
  if (source === undefined) return integer(0);
  // This lookup throws if the destination has the wrong type, before anything has changed.
  keyspace.find(to, 'set');
  if (!(await source.has(member))) return integer(0);
  if (!from.equals(to)) {
    await source.delete(member);
    keyspace.notify('srem', from);
    if (await keyspace.getOrCreate(to, 'set').add(member)) keyspace.notify('sadd', to);
  }
  return integer(1);
}

async function srandmember(
  [key, arg, ...rest]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  if (rest.length > 0) throw new CommandError(syntaxError);
  const { random } = keyspace;
  if (arg === undefined) return bulkOrNil(await findSetOrEmpty(keyspace, key).pickRandom(random()));
  const count = parseIntegerArg(arg);
  const set = findSetOrEmpty(keyspace, key);
  return bulksReply(keyspace.work, await sampleElements(toSampleSource(set), count, keyspace));
}

function toSampleSource(set: SetValue): SampleSource<Buffer> {
  const { size, byteLength } = set;
  return {
    size,
    byteLength,
    getName: (member) => member,
    pickElement: (randomValue) => set.pickRandom(randomValue),
    listAll: () => set.members(),
  };
}

async function spop(
  [key = noBytes, arg, ...rest]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  if (rest.length > 0) throw new CommandError(syntaxError);
  if (arg === undefined) {
    const set = findSetOrEmpty(keyspace, key);
    const member = await set.pickRandom(keyspace.random());
    if (member === undefined) return nil;
    await set.delete(member);
    keyspace.notify('spop', key);
    return bulk(member);
  }
  const count = parseCountArg(arg, 0, 'ERR value is out of range, must be positive');
  const set = findSetOrEmpty(keyspace, key);
  if (count < set.size) requireWithinBudget('records', count);
  const members = await sampleDistinct(toSampleSource(set), count, keyspace);
  set.expect(members);
  for (const member of members) await set.delete(member);
  if (members.length > 0) keyspace.notify('spop', key);
  return setReply(keyspace.work, members);
}

const scard: SlotHandler = ([key], keyspace) => integer(findSetOrEmpty(keyspace, key).size);

const sismember: SlotHandler = async (args, keyspace) =>
  (await checkMemberships(args, keyspace))[0] ?? nil;

const smismember: SlotHandler = async (args, keyspace) =>
  array(await checkMemberships(args, keyspace));

const smembers: SlotHandler = ([key], keyspace, _job, version) => {
  const set = findSetOrEmpty(keyspace, key);
  return buildPagedReply(keyspace.work, version, {
    stored: set.stored,
    pages: set.iterate(),
    toReply: toSetReply,
    bytesMin: computeReplyBytesMin(set),
  });
};

const sscan = createElementScanHandler('set');

export const setCommands: readonly SlotCommand[] = [
  define.read('scard', 2, scard),
  define.read('sismember', 3, sismember),
  define.read('smismember', -3, smismember, { isBulk: true }),
  define.read('smembers', 2, smembers),
  define.read('srandmember', -2, srandmember),
  define.read('sscan', -3, sscan),
  define.write('sadd', -3, sadd, { permission: 'write', isBulk: true }),
  define.write('srem', -3, srem, { permission: 'write', needsDiskSpace: false, isBulk: true }),
  define.write('spop', -2, spop, { needsDiskSpace: false }),
  define.write('smove', 4, smove, { keys: firstTwoKeys, permission: 'move' }),
  ...setAlgebraCommands,
];
