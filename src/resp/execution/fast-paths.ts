/**
 * Runs the four fast paths of `choose-path.ts`, which read and write strings without a job.
 *
 * A result of undefined means that the path has declined without any effect. The paths of a single
 * GET or SET use callbacks, so that they allocate no promise.
 */
import { KvError } from '../../runtime/errors.js';
import { countLookup } from '../../observe/keyspace-counts.js';
import { roundNeeded, type WriteOutcome } from '../../router/messages/outcomes.js';
import type { KeyOperation } from '../../shard/apply/command.js';
import { findStaleLevel } from '../clients/staleness.js';
import type { CommandContext } from '../definition/command.js';
import { bulk, integer, nil, ok, type Reply } from '../protocol/reply.js';
import type { ReadValue } from '../store/store.js';
import type { OwnChange } from '../tracking/own-writes.js';
import type { Invocation, OnePhasePath, SnapshotReadPath } from './choose-path.js';
import { buildOnePhaseReplies } from './one-phase-replies.js';

/** The commands that a path runs, and the receiver of its result. */
export interface Attempt {
  readonly commands: readonly Invocation[];
  readonly context: CommandContext;
  settle(result: Reply | KvError | undefined): void;
}

/**
 * After one of these errors, a counter command needs its handler, which supports the full 64-bit
 * range and produces Redis' error messages. A key of the wrong type may also be a hash whose last
 * field is due, which only a job can expire.
 */
const counterErrorCodes: ReadonlySet<string> = new Set([
  'KV_NOT_INTEGER',
  'KV_OUT_OF_RANGE',
  'KV_WRONG_TYPE',
]);

/**
 * Declines if the key seems to have expired, which only a job can confirm. It also declines for a key
 * of another type, because that error does not tell whether the key has expired, and for a string of
 * many megabytes, for which a job reserves memory.
 */
export function runPointRead(key: Uint8Array, attempt: Attempt): void {
  const { store, client } = attempt.context;
  const onRead = (entry: ReadValue | KvError): void => {
    if (entry instanceof KvError)
      attempt.settle(
        entry.code === 'KV_WRONG_TYPE' || entry.code === 'KV_TOO_LARGE' ? undefined : entry,
      );
    else attempt.settle(entry === 'due' ? undefined : toStringReply(key, entry, attempt.context));
  };
  store.read(key, onRead, findStaleLevel(client));
}

/** Declines if a counter needs its handler. Throws KvError for an invalid key. */
export function runLogWrite(operation: KeyOperation, attempt: Attempt): void {
  const { store, client } = attempt.context;
  store.write(operation, (result) => {
    endWrite?.(result instanceof KvError ? [] : [findOwnChange(result)]);
    if (!(result instanceof KvError)) attempt.settle(toWriteReply(result));
    else if (result === roundNeeded.error) attempt.settle(undefined);
    else if (result.outcome === 'notApplied' && counterErrorCodes.has(result.code))
      attempt.settle(undefined);
    else attempt.settle(result);
  });
  // This comes second because an invalid key throws. The write is not sent before the tick ends.
  const endWrite = client.tracking.settings && client.tracking.beginWrite([operation.key]);
}

/** Declines if a key changes during the read, holds another type, or has no replica on this node. */
export async function runSnapshotRead(
  { keys, ends }: SnapshotReadPath,
  { commands, context }: Attempt,
): Promise<readonly Reply[] | undefined> {
  const values = await context.store.readSnapshot(keys, findStaleLevel(context.client));
  if (values === undefined) return undefined;
  const strings = keys.map((key, n) => toStringReply(key, values[n], context));
  return commands.map(({ command }, n) => {
    const own = strings.slice(n === 0 ? 0 : ends[n - 1], ends[n]);
    return (command.kind === 'slot' ? command.replyWithStrings?.(own) : undefined) ?? nil;
  });
}

/** Declines if any write cannot be applied at once. Rejects with KvError if the outcome is unknown. */
export async function runOnePhase(
  path: OnePhasePath,
  { context }: Attempt,
): Promise<readonly Reply[] | undefined> {
  const results = await context.store.commitInOnePhase(path.writes.operations);
  return results && buildOnePhaseReplies(path, results);
}

/** Returns the reply for a string, and counts the hit or miss as a job would. */
function toStringReply(
  key: Uint8Array,
  entry: { readonly value: Uint8Array } | undefined,
  { notifier }: CommandContext,
): Reply {
  countLookup(entry !== undefined);
  if (entry !== undefined) return bulk(entry.value);
  notifier.publish('keymiss', key);
  return nil;
}

function toWriteReply(result: WriteOutcome): Reply {
  return result.kind === 'increment' ? integer(result.value) : ok;
}

/** A log write always changes its key, and no other write has the same revision. */
function findOwnChange(result: WriteOutcome): OwnChange {
  return result.kind === 'put' || result.kind === 'increment' ? result.revision - 1 : 'none';
}
