/**
 * Deletes stream entries with regard to the consumer groups that refer to them: XDELEX, XACKDEL, and
 * the policies of trimming. A group refers to the entries that it has not read or not acknowledged.
 *
 * | policy  | effect on an entry that a group refers to      |
 * |---------|------------------------------------------------|
 * | KEEPREF | It is deleted and stays pending, as with XDEL. |
 * | DELREF  | It is deleted, and is no longer pending.       |
 * | ACKED   | It is kept.                        |
 */
import { noBytes } from '../../../runtime/bytes.js';
import { requireWithinBudget } from '../../../config/job-budget.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import type { ConsumerGroup } from '../../../shard/values/stream/consumer-group.js';
import type { StreamId } from '../../../shard/values/stream/stream-id.js';
import type { StreamValue } from '../../../shard/values/stream/stream-value.js';
import type { SlotHandler } from '../../definition/command.js';
import { parseCountArg, syntaxError, toUpperCase } from '../../protocol/arguments.js';
import { CommandError } from '../../protocol/errors.js';
import { array, integer, type Reply } from '../../protocol/reply.js';
import { parseId } from './support.js';

export type ReferencePolicy = 'KEEPREF' | 'DELREF' | 'ACKED';

export const isReferencePolicy = (name: string): name is ReferencePolicy =>
  name === 'KEEPREF' || name === 'DELREF' || name === 'ACKED';

/** XDELEX replies this for an id without an entry, and XACKDEL for one that is not pending. */
const notFound = integer(-1);
/** XDELEX and XACKDEL reply this for an entry that they have deleted, and XACKDEL also if it was gone already. */
const deleted = integer(1);
/** With ACKED, this is the reply for an entry that stays because a group still needs it. */
const stillReferenced = integer(2);

async function isReferenced(groups: readonly ConsumerGroup[], id: StreamId): Promise<boolean> {
  for (const group of groups)
    if (id > group.state.lastDeliveredId || (await group.findPending(id)) !== undefined)
      return true;
  return false;
}

/** Throws KvError once a command has changed more records than one commit may, which bounds its memory. */
function checkChangeCount({ records }: StreamValue): void {
  requireWithinBudget('records', records.changeCount);
}

/** Removes the oldest `count` entries from the pending entries of all groups. */
export async function removeReferences(stream: StreamValue, count: number): Promise<void> {
  const groups = (await stream.listGroups()).filter(({ state }) => state.pendingCount > 0);
  const last = groups.length > 0 ? await stream.findNthId(count) : undefined;
  if (last === undefined) return;
  for (const group of groups)
    for await (const { id } of group.scanPending({ first: stream.head.firstId, last })) {
      if (await stream.hasEntry(id)) await group.acknowledge(id);
      checkChangeCount(stream);
    }
}

/**
 * Removes up to `countMax` of the oldest entries through `last` that no group refers to, and returns
 * their number. The entries before the oldest referenced one are trimmed as a range, and the later
 * ones are deleted one by one.
 */
export async function trimAcknowledged(
  stream: StreamValue,
  countMax: number,
  last: StreamId,
): Promise<number> {
  let [lastRead, firstPending] = [last, last + 1n];
  for (const { state } of await stream.listGroups()) {
    if (state.lastDeliveredId < lastRead) lastRead = state.lastDeliveredId;
    if (state.pendingCount > 0 && state.firstPendingId < firstPending)
      firstPending = state.firstPendingId;
  }
  const firstReferenced = firstPending <= lastRead ? firstPending : lastRead + 1n;
  let count = await stream.countBelow(firstReferenced, countMax);
  await stream.trim(count);
  if (count === countMax) return count;
  // The groups are read again, because the trim may have rewritten the stream.
  const groups = await stream.listGroups();
  const { deletedIdMax } = stream.head;
  for await (const id of stream.scanIds(lastRead)) {
    if (await isReferenced(groups, id)) continue;
    await stream.delete(id);
    // As in Redis, trimming does not raise the highest deleted id.
    stream.update({ deletedIdMax });
    checkChangeCount(stream);
    if (++count === countMax) break;
  }
  return count;
}

interface Deletion {
  readonly policy: ReferencePolicy;
  readonly ids: readonly Buffer[];
}

/** Parses `[KEEPREF|DELREF|ACKED] IDS count id ...`, in either order. */
function parseDeletion(args: readonly Buffer[]): Deletion {
  let policy: ReferencePolicy | undefined;
  let ids: readonly Buffer[] = [];
  for (let at = 0; at < args.length; at++) {
    const name = toUpperCase(args[at]);
    if (policy === undefined && isReferencePolicy(name)) policy = name;
    else if (name === 'IDS' && ids.length === 0 && at + 1 < args.length) {
      const count = parseCountArg(args[++at], 1, 'ERR Number of IDs must be a positive integer');
      if (at + count >= args.length)
        throw new CommandError('ERR The `numids` parameter must match the number of arguments');
      ids = args.slice(at + 1, at + 1 + count);
      at += count;
    } else throw new CommandError(syntaxError);
  }
  return { policy: policy ?? 'KEEPREF', ids };
}

/**
 * Executes XDELEX, or XACKDEL if `groupName` is given. XACKDEL first acknowledges each entry in that
 * group, and skips the entries that are not pending there.
 */
async function deleteEntries(
  keyspace: TransactionKeyspace,
  key: Buffer,
  args: readonly Buffer[],
  groupName?: Buffer,
): Promise<Reply> {
  const stream = keyspace.find(key, 'stream');
  const { policy, ids } = parseDeletion(args);
  const group = groupName && (await stream?.findGroup(groupName));
  if (stream === undefined || (groupName !== undefined && group === undefined))
    return array(ids.map(() => notFound));
  // Each ConsumerGroup object has its own copy of the group's counts. The list therefore reuses
  // `group`, because two objects for the same group would overwrite each other's changes.
  const groups = (policy === 'KEEPREF' ? [] : await stream.listGroups()).map((each) =>
    each.state.number === group?.state.number ? group : each,
  );
  const deleteEntry = async (id: StreamId): Promise<Reply> => {
    if ((await group?.acknowledge(id)) === false) return notFound;
    if (policy === 'ACKED' && (await isReferenced(groups, id))) return stillReferenced;
    if (policy === 'DELREF') for (const each of groups) await each.acknowledge(id);
    return (await stream.delete(id)) || group !== undefined ? deleted : notFound;
  };
  const { length } = stream.head;
  const replies: Reply[] = [];
  for (const id of await keyspace.work.map(ids, (arg) => parseId(arg))) {
    if (keyspace.work.charge()) await keyspace.work.pause();
    replies.push(await deleteEntry(id));
    checkChangeCount(stream);
  }
  if (stream.head.length < length) keyspace.notify('xdel', key);
  return array(replies);
}

export const xdelex: SlotHandler = ([key = noBytes, ...args], keyspace) =>
  deleteEntries(keyspace, key, args);

export const xackdel: SlotHandler = ([key = noBytes, groupName = noBytes, ...args], keyspace) =>
  deleteEntries(keyspace, key, args, groupName);
