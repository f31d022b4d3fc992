/** Carries out one command here or at the leader of its slot, or sends the client there. */
import { toKvError } from '../wire/status.js';
import { CommandError, type Command, type CommandContext } from './command.js';
import { errorReply } from './errors.js';
import { redirect } from './redirects.js';
import { error, type Reply } from './reply.js';
import { callSlot, failing, type SlotDone } from './slot-call.js';
import { waitForReply } from './waiting.js';

/** Calls `done` once, never synchronously. `words` with the name. */
export function beginCommand(
  command: Command,
  words: readonly Buffer[],
  context: CommandContext,
  done: (reply: Reply) => void,
): void {
  const answered: SlotDone = (answer) => {
    done(answer instanceof Error ? failureOf(command, answer) : answer);
  };
  const way = redirect(command, words, context);
  if (way === undefined) beginHere(command, words, context, answered);
  else
    void Promise.resolve(way).then((elsewhere) => {
      if (elsewhere === undefined) beginHere(command, words, context, answered);
      else done(elsewhere);
    });
}

/** As `beginCommand`. Never rejects. */
export function carryOut(
  command: Command,
  words: readonly Buffer[],
  context: CommandContext,
): Promise<Reply> {
  return new Promise((resolve) => {
    beginCommand(command, words, context, resolve);
  });
}

function beginHere(
  command: Command,
  words: readonly Buffer[],
  context: CommandContext,
  done: SlotDone,
): void {
  try {
    if ('run' in command)
      Promise.resolve(command.run(words.slice(1), context)).then(done, failing(done));
    else if (command.waits === undefined) callSlot(command, words, context, done);
    else waitForReply({ waits: command.waits, words }, context).then(done, failing(done));
  } catch (problem) {
    queueMicrotask(() => {
      done(failureOf(command, problem));
    });
  }
}

function failureOf({ flags }: Command, problem: unknown): Reply {
  if (problem instanceof CommandError) return error(problem.message);
  return errorReply(toKvError(problem), flags.includes('readonly'));
}
