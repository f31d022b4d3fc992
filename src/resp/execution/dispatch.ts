/**
 * The command dispatcher. It redirects a command whose slot another node leads (cluster port only),
 * runs the path that `choose-path.ts` chooses, and falls back to a job if that path declines.
 *
 * The dispatcher uses callbacks, so that a single GET or SET allocates no promise.
 */
import { noBytes } from '../../runtime/bytes.js';
import { addToGroup } from '../../runtime/collections.js';
import type { Slot } from '../../slots/slot.js';
import { toKvError } from '../../wire/status.js';
import { findStaleLevel } from '../clients/staleness.js';
import type { Argv } from '../protocol/arguments.js';
import { findRedirect } from './redirects.js';
import { extractKeys, type Command, type CommandContext } from '../definition/command.js';
import { CommandError, kvErrorToReply } from '../protocol/errors.js';
import { decodeReply } from '../protocol/reply-reader.js';
import { error, type Reply } from '../protocol/reply.js';
import { executeBlockingCommand } from './blocking.js';
import { choosePath, jobPath, type Invocation, type Path } from './choose-path.js';
import {
  runLogWrite,
  runOnePhase,
  runPointRead,
  runSnapshotRead,
  type Attempt,
} from './fast-paths.js';
import { awaitAllParts, callbackToPromise } from '../store/partial-failure.js';
import { executeSlotJob } from './send-job.js';

export interface DispatchContext extends CommandContext {
  /** Replaces `choosePath`, so that a test can force a path. A node never sets this field. */
  readonly choosePath?: typeof choosePath;
}

/** The reply of a single command, or one reply per command. */
type Replies = Reply | readonly Reply[];

const missingReply = error('ERR internal error: no reply');

/** Executes or redirects a command. Calls `done` exactly once and never synchronously. Failures become error replies. */
export function dispatchCommand(
  command: Command,
  argv: Argv,
  context: CommandContext,
  done: (reply: Reply) => void,
): void {
  const execution = new Execution([{ command, argv }], context, toCommandReply, done);
  const redirection = findRedirect(command, argv, context);
  if (redirection === undefined) execution.start();
  else void followRedirect(redirection, execution, done);
}

async function followRedirect(
  redirection: Reply | Promise<Reply | undefined>,
  execution: Execution<Reply>,
  done: (reply: Reply) => void,
): Promise<void> {
  const reply = await redirection;
  if (reply === undefined) execution.start();
  else done(reply);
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

/**
 * Executes or redirects several slot commands together, and returns one reply for each. Resolves to
 * undefined if they must execute one by one, and rejects if they fail together.
 */
export async function dispatchBatch(
  commands: readonly Invocation[],
  context: CommandContext,
): Promise<readonly Reply[] | undefined> {
  const path = findPath(commands, context);
  // If the batch has a write, the whole batch must go to the leader.
  const routed = commands.find(({ command }) => command.flags.includes('write')) ?? commands[0];
  if (path.kind === 'oneByOne' || routed === undefined) return undefined;
  const redirection = await findRedirect(routed.command, routed.argv, context);
  const replies = redirection ?? (await execute(commands, context, path));
  return commands.map((_, n) => pickReply(replies, n));
}

function findPath(commands: readonly Invocation[], context: DispatchContext): Path {
  return (context.choosePath ?? choosePath)(commands, context);
}

/** One execution of a command or a batch, from its first path to its result. */
class Execution<T> implements Attempt {
  readonly commands: readonly Invocation[];
  readonly context: CommandContext;
  private readonly convert: (result: Replies | Error, attempt: Attempt) => T;
  private readonly done: (result: T) => void;

  /**
   * `done` is called exactly once and never synchronously. `convert` is separate from it, so that a
   * command needs no closure of its own.
   */
  constructor(
    commands: readonly Invocation[],
    context: CommandContext,
    convert: Execution<T>['convert'],
    done: Execution<T>['done'],
  ) {
    this.commands = commands;
    this.context = context;
    this.convert = convert;
    this.done = done;
  }

  start(path = findPath(this.commands, this.context)): void {
    try {
      if (path.kind === 'pointRead') runPointRead(path.key, this);
      else if (path.kind === 'logWrite') runLogWrite(path.operation, this);
      else this.settleWith(this.run(path));
    } catch (cause) {
      this.settleWith(Promise.reject(toError(cause)));
    }
  }

  /** This is the only fallback: a path that declines is followed by a job, which never declines. */
  settle(result: Replies | Error | undefined): void {
    if (result === undefined) this.start(jobPath);
    else this.done(this.convert(result, this));
  }

  private settleWith(result: Promise<Replies | undefined>): void {
    result.then(
      (replies) => this.settle(replies),
      (cause: unknown) => this.settle(toError(cause)),
    );
  }

  private run(
    path: Exclude<Path, { kind: 'pointRead' | 'logWrite' }>,
  ): Promise<Replies | undefined> {
    const { context } = this;
    switch (path.kind) {
      case 'local':
        return Promise.resolve(path.command.execute(path.argv.slice(1), context));
      case 'blocking':
        return executeBlockingCommand(path.command, path.blocking, path.argv, context);
      case 'split':
        return executeAcrossSlots(path, context);
      case 'snapshotRead':
        return runSnapshotRead(path, this);
      case 'onePhase':
        return runOnePhase(path, this);
      // A batch never gets here with `oneByOne`, and a single command is already alone.
      case 'oneByOne':
      case 'job': {
        const { version, database } = context.client;
        const commands = this.commands.map(({ argv }) => argv);
        const prefersOnePhase = path.kind === 'job' && path.prefersOnePhase === true;
        const staleLevel = findStaleLevel(context.client);
        return executeSlotJob(
          { commands, version, database, prefersOnePhase, staleLevel },
          context,
        );
      }
    }
  }
}

function execute(
  commands: readonly Invocation[],
  context: CommandContext,
  path?: Path,
): Promise<Replies> {
  return callbackToPromise<Replies>((done) => {
    new Execution(commands, context, (result) => result, done).start(path);
  });
}

/** Splits a multi-key command by slot and executes the parts independently. The command as a whole is not atomic. */
async function executeAcrossSlots(
  { command, argv, mergeReplies }: Extract<Path, { kind: 'split' }>,
  context: CommandContext,
): Promise<Reply> {
  const [name = noBytes] = argv;
  const [, , step] = command.keys;
  const keyIndexesBySlot = new Map<Slot, number[]>();
  for (const [index, key] of extractKeys(command, argv).entries())
    addToGroup(keyIndexesBySlot, context.store.slotOf(key), index);
  const sliceKeyArgs = (index: number): readonly Buffer[] =>
    argv.slice(1 + index * step, 1 + (index + 1) * step);
  const parts = await awaitAllParts(
    [...keyIndexesBySlot.values()].map(async (keyIndexes) => {
      const part = { command, argv: [name, ...keyIndexes.flatMap(sliceKeyArgs)] };
      return { keyIndexes, reply: decodeReply(pickReply(await execute([part], context), 0)) };
    }),
  );
  return parts.find(({ reply }) => reply.kind === 'error')?.reply ?? mergeReplies(parts);
}

/** Returns the reply of the n-th command. A single reply, such as a redirect, stands for all commands. */
function pickReply(replies: Replies, n: number): Reply {
  return isList(replies) ? (replies[n] ?? missingReply) : replies;
}

const isList = (replies: Replies): replies is readonly Reply[] => Array.isArray(replies);

const toError = (cause: unknown): Error => (cause instanceof Error ? cause : toKvError(cause));

/** Turns the result of a single command into its reply. */
function toCommandReply(result: Replies | Error, { commands }: Attempt): Reply {
  if (!(result instanceof Error)) return pickReply(result, 0);
  if (result instanceof CommandError) return error(result.message);
  const failure = toKvError(result);
  return kvErrorToReply(failure, commands[0]?.command.flags.includes('readonly') === true);
}
