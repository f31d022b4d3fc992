/**
 * Batches the pipelined commands of one connection that address the same slot.
 *
 * While one command is in flight, the following commands collect in a batch, which then goes to the
 * slot's leader as one job. For example, ten pipelined HSETs on one key need two Raft round trips
 * instead of ten.
 */
import { KiB } from '../../bytes.js';
import { toKvError } from '../../wire/status.js';
import { keysOf, type Argv, type CommandContext, type SlotCommand } from '../command.js';
import { dispatchCommandAsync } from '../execution/dispatch.js';
import { connectionClosed, errorReply } from '../protocol/errors.js';
import { redirect } from '../cluster/redirects.js';
import { error, type Reply } from '../protocol/reply.js';
import { executeSlotJob } from '../execution/slot-job.js';

interface Step {
  readonly command: SlotCommand;
  readonly words: Argv;
  readonly resolve: (reply: Reply) => void;
}

/** The size limit of a batch. Batching more bytes than this gains no throughput. */
const bytesMax = 256 * KiB;
/**
 * Errors that a single command of a batch may have caused. After such an error, the commands are
 * retried one by one.
 */
const ownProblems: ReadonlySet<string> = new Set(['KV_TOO_LARGE', 'KV_INVALID', 'KV_DISK_FULL']);

export class Gathering {
  private readonly steps: Step[] = [];
  private hasBegun = false;
  private bytes = 0;

  /**
   * Creates a batch that executes once `earlier` resolves. `waitForDrain` resolves to true when the
   * client has read most of its replies, and to false if the client has disconnected, in which case
   * the commands are dropped.
   */
  constructor(
    earlier: Promise<unknown>,
    context: CommandContext,
    whenTaken: () => Promise<boolean>,
  ) {
    void earlier.then(async () => {
      const isThere = await whenTaken();
      this.hasBegun = true;
      if (isThere && (await carryOutTogether(this.steps, context))) return;
      for (const { command, words, resolve } of this.steps)
        resolve(
          (await whenTaken())
            ? await dispatchCommandAsync(command, words, context)
            : connectionClosed,
        );
    });
  }

  /**
   * Adds a command and returns its future reply. Returns undefined if the batch has already started
   * or is full.
   */
  add(command: SlotCommand, words: Argv): Promise<Reply> | undefined {
    this.bytes += words.reduce((sum, { byteLength }) => sum + byteLength, 0);
    if (this.hasBegun || this.bytes > bytesMax) return undefined;
    return new Promise((resolve) => {
      this.steps.push({ command, words, resolve });
    });
  }
}

/**
 * Executes the commands as one job. Returns false if they must execute one by one instead. Never
 * rejects.
 */
async function carryOutTogether(steps: readonly Step[], context: CommandContext): Promise<boolean> {
  const { store, caller } = context;
  // If any command writes, that command decides the redirect, so that the whole batch goes to the
  // leader.
  const leading = steps.find(({ command }) => command.flags.includes('write')) ?? steps[0];
  if (leading === undefined || steps.length === 1) return false;
  // Pinned keys are served separately from the rest of their hash slot, so a batch may span several
  // slots after all.
  const keys = steps.flatMap(({ command, words }) => keysOf(command, words));
  if (new Set(keys.map((key) => store.slotOf(key))).size > 1) return false;
  const elsewhere = await redirect(leading.command, leading.words, context);
  if (elsewhere !== undefined) {
    for (const { resolve } of steps) resolve(elsewhere);
    return true;
  }
  const commands = steps.map(({ words }) => words);
  try {
    const replies = await executeSlotJob({ commands, version: caller.version }, store);
    for (const [at, { resolve }] of steps.entries())
      resolve(replies[at] ?? error('ERR internal error: no reply'));
  } catch (problem) {
    const failed = toKvError(problem);
    if (failed.outcome === 'notApplied' && ownProblems.has(failed.code)) return false;
    for (const { command, resolve } of steps)
      resolve(errorReply(failed, command.flags.includes('readonly')));
  }
  return true;
}
