/**
 * The fast path of SET, MSET and the counters: write operations of the log instead of a job. On the
 * plain port, those of an MSET or a pipeline share a one-phase commit.
 */
import { hasFeature } from '../../config/level.js';
import type { WriteOutcome } from '../../router/outcomes.js';
import type { KeyOperation } from '../../shard/apply/command.js';
import { hasWallClockTtl } from '../../shard/writes/wall-clock-ttl.js';
import { toStoredKey } from '../../slots/databases.js';
import type { Argv, CommandContext, SlotCommand } from '../command.js';
import { integer, ok, type Reply } from '../protocol/reply.js';
import { keepsConnectionOrder } from './plain-port.js';

/** Returns a command's write operations on stored keys, or undefined if it needs its handler. */
export function listWriteOperations(
  command: SlotCommand,
  argv: Argv,
  context: CommandContext,
): readonly KeyOperation[] | undefined {
  const { database } = context.client;
  let operations = command.toWriteOperations?.(argv);
  if (database !== 0)
    operations = operations?.map((each) => ({ ...each, key: toStoredKey(database, each.key) }));
  return operations?.some((each) => needsJob(each, context)) === false ? operations : undefined;
}

/** Returns true for a put with a TTL that may go to an older leader, which would not convert it (D71). */
function needsJob(operation: KeyOperation, { store, clusterLevel }: CommandContext): boolean {
  if (!hasWallClockTtl(operation)) return false;
  return (
    !hasFeature(clusterLevel?.() ?? 0, 'wallClockTtl') && store.leads?.(operation.key) !== true
  );
}

/**
 * Applies the commands in one one-phase commit, if all of them have write operations. Resolves to
 * undefined if they must run as a job instead. Rejects with KvError if their outcome is unknown.
 */
export async function tryStringWrites(
  commands: readonly { readonly command: SlotCommand; readonly argv: Argv }[],
  context: CommandContext,
): Promise<readonly Reply[] | undefined> {
  // A client that caches keys needs the change report of a job.
  if (!keepsConnectionOrder(context) || context.client.tracking.settings !== undefined)
    return undefined;
  const operations: KeyOperation[] = [];
  const firstIndexes: number[] = [];
  for (const { command, argv } of commands) {
    const own = listWriteOperations(command, argv, context);
    if (own === undefined) return undefined;
    firstIndexes.push(operations.length);
    for (const operation of own) operations.push(operation);
  }
  // Each write of a repeated key has its own keyspace notification, which only a job can publish.
  const mayCoalesce = context.notifier?.isEnabled !== true;
  const results = await context.store.commitInOnePhase(operations, { mayCoalesce });
  return results && firstIndexes.map((n) => toWriteReply(results[n]));
}

/** Returns a command's reply, given the result of its first write operation. */
export function toWriteReply(result: WriteOutcome | undefined): Reply {
  return result?.kind === 'increment' ? integer(result.value) : ok;
}
