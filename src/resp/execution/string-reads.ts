/** The fast path of MGET and of pipelined GETs on the plain port: one snapshot read instead of a job. */
import { countLookup } from '../../observe/keyspace-counts.js';
import { toStoredKey } from '../../slots/databases.js';
import { extractKeys, type Argv, type CommandContext, type SlotCommand } from '../command.js';
import { bulk, nil, type Reply } from '../protocol/reply.js';
import { keepsConnectionOrder } from './plain-port.js';

/**
 * Answers the commands from one snapshot, if all of them only read strings. Resolves to undefined if
 * they must run as a job instead.
 */
export async function tryStringReads(
  commands: readonly { readonly command: SlotCommand; readonly argv: Argv }[],
  context: CommandContext,
): Promise<readonly Reply[] | undefined> {
  if (!keepsConnectionOrder(context)) return undefined;
  const { database } = context.client;
  const keys: Uint8Array[] = [];
  /** The keys of the n-th command end at `ends[n]`. */
  const ends: number[] = [];
  for (const { command, argv } of commands) {
    if (command.replyWithStrings === undefined) return undefined;
    for (const key of extractKeys(command, argv)) keys.push(toStoredKey(database, key));
    ends.push(keys.length);
  }
  const values = await context.store.readSnapshot(keys);
  if (values === undefined) return undefined;
  const strings = keys.map((key, n) => toStringReply(key, values[n], context));
  return commands.map(
    ({ command }, n) =>
      command.replyWithStrings?.(strings.slice(n === 0 ? 0 : ends[n - 1], ends[n])) ?? nil,
  );
}

/** Returns the reply for a string that was read outside a job, and counts the hit or miss. */
export function toStringReply(
  key: Uint8Array,
  entry: { readonly value: Uint8Array } | undefined,
  { notifier }: CommandContext,
): Reply {
  countLookup(entry !== undefined);
  if (entry !== undefined) return bulk(entry.value);
  notifier?.publish('keymiss', key);
  return nil;
}
