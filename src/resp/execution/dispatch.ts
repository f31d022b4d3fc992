/**
 * The command dispatcher, which chooses how a command executes from the fields of its definition.
 *
 * - On the cluster port, a command whose slot another node leads is redirected with MOVED or ASK.
 * - A node command, such as PING, executes on this node.
 * - GET, unconditional SET and the counters take a fast path: one read or one log operation, batched with those of other clients.
 * - On the plain port, MGET first tries a snapshot read, and MSET a one-phase commit.
 * - Any other slot command, such as HSET, becomes a job for the leader of its slot.
 * - Below cluster level 5 and with `--redis-plain-order slot`, the plain port splits a command such as MGET by slot.
 *
 * The dispatcher uses callbacks, so that the fast paths allocate no promise per command.
 */
import { noBytes } from '../../bytes.js';
import { KvError } from '../../errors.js';
import { isValidKey } from '../../router/convert.js';
import { isCrossSlotError } from '../../shard/base/shard-errors.js';
import type { WriteOperation } from '../../shard/apply/command.js';
import { toStoredKey } from '../../slots/databases.js';
import type { Slot } from '../../slots/slot.js';
import { toKvError } from '../../wire/status.js';
import {
  CommandError,
  extractKeys,
  findBlocking,
  type Argv,
  type Command,
  type CommandContext,
  type ReplyMerger,
  type SlotCommand,
} from '../command.js';
import { kvErrorToReply } from '../protocol/errors.js';
import { awaitAllParts, callbackToPromise } from './partial-failure.js';
import { findRedirect } from '../cluster/redirects.js';
import { decodeReply } from '../protocol/reply-reader.js';
import { error, type Reply } from '../protocol/reply.js';
import type { WriteOutcome } from '../../router/outcomes.js';
import type { OwnChange } from '../tracking/own-writes.js';
import { keepsConnectionOrder } from './plain-port.js';
import { executeSlotJob } from './slot-job.js';
import { toStringReply, tryStringReads } from './string-reads.js';
import { listWriteOperations, toWriteReply, tryStringWrites } from './string-writes.js';
import { executeBlockingCommand } from './blocking.js';

type ResultCallback = (result: Reply | Error) => void;

/**
 * If the fast path of INCR fails with one of these errors, the command is retried with its handler,
 * which supports the full 64-bit range.
 */
const counterErrorCodes: ReadonlySet<string> = new Set(['KV_NOT_INTEGER', 'KV_OUT_OF_RANGE']);

const crossSlotRemedy = 'or run `quorate cluster upgrade`: cluster level 5 allows any keys';

/** Executes or redirects a command. Calls `done` exactly once and never synchronously. Failures become error replies. */
export function dispatchCommand(
  command: Command,
  argv: Argv,
  context: CommandContext,
  done: (reply: Reply) => void,
): void {
  const onResult: ResultCallback = (result) => {
    done(result instanceof Error ? toErrorReply(command, result, context) : result);
  };
  const redirection = findRedirect(command, argv, context);
  if (redirection === undefined) executeCommand(command, argv, context, onResult);
  else
    void Promise.resolve(redirection).then((reply) => {
      if (reply === undefined) executeCommand(command, argv, context, onResult);
      else done(reply);
    });
}

/** Calls `dispatchCommand` and returns the reply as a promise, which never rejects. */
export function dispatchCommandAsync(
  command: Command,
  argv: Argv,
  context: CommandContext,
): Promise<Reply> {
  return new Promise((resolve) => {
    dispatchCommand(command, argv, context, resolve);
  });
}

function executeCommand(
  command: Command,
  argv: Argv,
  context: CommandContext,
  done: ResultCallback,
): void {
  try {
    const blocking = findBlocking(command, argv);
    if (command.kind === 'node')
      forwardResult(Promise.resolve(command.execute(argv.slice(1), context)), done);
    else if (blocking !== undefined)
      forwardResult(executeBlockingCommand(command, blocking, argv, context), done);
    // Only commands of non-cluster clients are split by slot, because Redis Cluster clients split
    // multi-key commands themselves. A numbered database has only one slot.
    else if (
      command.mergeReplies !== undefined &&
      context.cluster === undefined &&
      context.client.database === 0 &&
      !keepsConnectionOrder(context)
    )
      forwardResult(executeAcrossSlots(command, argv, context, command.mergeReplies), done);
    else executeInSlot(command, argv, context, done);
  } catch (cause) {
    queueMicrotask(() => {
      done(toErrorReply(command, cause, context));
    });
  }
}

/** Executes a command whose keys share a slot, on a fast path if possible. Throws KvError for an invalid key. */
function executeInSlot(
  command: SlotCommand,
  argv: Argv,
  context: CommandContext,
  done: ResultCallback,
): void {
  if (command.isPointRead) {
    executePointRead(argv, context, done);
    return;
  }
  const operations = listWriteOperations(command, argv, context);
  const operation = operations?.length === 1 ? operations[0] : undefined;
  if (operation !== undefined) executeWriteOperation(operation, argv, context, done);
  else if (operations === undefined && command.replyWithStrings === undefined)
    forwardResult(executeOnLeader(argv, context), done);
  else {
    const tryFastPath = operations === undefined ? tryStringReads : tryStringWrites;
    const tried = tryFastPath([{ command, argv }], context);
    forwardResult(
      tried.then((replies) => replies?.[0] ?? executeOnLeader(argv, context)),
      done,
    );
  }
}

async function executeOnLeader(argv: Argv, context: CommandContext): Promise<Reply> {
  const { version, database } = context.client;
  const [reply] = await executeSlotJob({ commands: [argv], version, database }, context);
  return reply ?? error('ERR internal error: no reply');
}

function executePointRead(argv: Argv, context: CommandContext, done: ResultCallback): void {
  const key = toStoredKey(context.client.database, argv[1] ?? noBytes);
  if (!isValidKey(key, context.store.limits)) {
    // The fast path may forward a key over gRPC, which would reject this one.
    forwardResult(executeOnLeader(argv, context), done);
    return;
  }
  context.store.read(key, (entry) => {
    if (entry instanceof KvError) done(entry);
    else if (entry === 'due') forwardResult(executeOnLeader(argv, context), done);
    else done(toStringReply(key, entry, context));
  });
}

function executeWriteOperation(
  operation: WriteOperation,
  argv: Argv,
  context: CommandContext,
  done: ResultCallback,
): void {
  const { tracking } = context.client;
  context.store.write(operation, (result) => {
    endWrite?.(result instanceof KvError ? [] : [findOwnChange(result)]);
    if (!(result instanceof KvError)) done(toWriteReply(result));
    // The increment failed on the fast path, so the command's handler takes over. The handler
    // supports 64-bit counters, and produces Redis' error messages.
    else if (result.outcome === 'notApplied' && counterErrorCodes.has(result.code))
      forwardResult(executeOnLeader(argv, context), done);
    else done(result);
  });
  // This comes second because an invalid key throws. The write is not sent before the tick ends.
  const endWrite = tracking.settings && tracking.beginWrite([operation.key]);
}

/** A fast-path write always changes its key, and no other write has the same revision. */
function findOwnChange(result: WriteOutcome): OwnChange {
  return result.kind === 'put' || result.kind === 'increment' ? result.revision - 1 : 'none';
}

/** Splits a multi-key command by slot and executes the parts independently. The command as a whole is not atomic. */
async function executeAcrossSlots(
  command: SlotCommand,
  argv: Argv,
  context: CommandContext,
  mergeReplies: ReplyMerger,
): Promise<Reply> {
  const [name = noBytes] = argv;
  const [, , step] = command.keys;
  const keyIndexesBySlot = new Map<Slot, number[]>();
  for (const [index, key] of extractKeys(command, argv).entries()) {
    const slot = context.store.slotOf(key);
    const keyIndexes = keyIndexesBySlot.get(slot);
    if (keyIndexes === undefined) keyIndexesBySlot.set(slot, [index]);
    else keyIndexes.push(index);
  }
  const executePart = (partArgv: Argv): Promise<Reply> =>
    callbackToPromise((done) => {
      executeInSlot(command, partArgv, context, done);
    });
  if (keyIndexesBySlot.size <= 1 || (argv.length - 1) % step !== 0) return executePart(argv);
  const sliceKeyArgs = (index: number): readonly Buffer[] =>
    argv.slice(1 + index * step, 1 + (index + 1) * step);
  const parts = await awaitAllParts(
    [...keyIndexesBySlot.values()].map(async (keyIndexes) => ({
      keyIndexes,
      reply: decodeReply(await executePart([name, ...keyIndexes.flatMap(sliceKeyArgs)])),
    })),
  );
  return parts.find(({ reply }) => reply.kind === 'error')?.reply ?? mergeReplies(parts);
}

/** Passes the promise's reply, or its rejection as an Error, to the callback. */
function forwardResult(promise: Promise<Reply>, done: ResultCallback): void {
  promise.then(done, (reason: unknown) => {
    done(reason instanceof Error ? reason : toKvError(reason));
  });
}

function toErrorReply(
  { flags }: Command,
  cause: unknown,
  { cluster, client }: CommandContext,
): Reply {
  if (cause instanceof CommandError) return error(cause.message);
  const failure = toKvError(cause);
  if (cluster === undefined && client.database === 0 && isCrossSlotError(failure))
    return error(`ERR ${failure.message}; ${crossSlotRemedy}`);
  return kvErrorToReply(failure, flags.includes('readonly'));
}
