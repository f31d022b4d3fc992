/**
 * Commands of one pipeline on one slot. While the first of them runs, those behind it are gathered, and go to the leader
 * of the slot together: each by itself would cost a round to a majority.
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

/** Larger commands gain nothing. */
const bytesMax = 256 * KiB;
/** One command may be the reason for such an error: the others are carried out without it. */
const ownProblems: ReadonlySet<string> = new Set(['KV_TOO_LARGE', 'KV_INVALID', 'KV_DISK_FULL']);

export class Gathering {
  private readonly steps: Step[] = [];
  private hasBegun = false;
  private bytes = 0;

  /**
   * Begins behind the earlier commands on the slot. `whenTaken`: the client has taken most of its replies; false: it has
   * gone, and its commands are not carried out.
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

  /** The reply of one more command; undefined: it comes too late, or there is no room for it. */
  add(command: SlotCommand, words: Argv): Promise<Reply> | undefined {
    this.bytes += words.reduce((sum, { byteLength }) => sum + byteLength, 0);
    if (this.hasBegun || this.bytes > bytesMax) return undefined;
    return new Promise((resolve) => {
      this.steps.push({ command, words, resolve });
    });
  }
}

/** False: they have to be carried out one by one. Never rejects. */
async function carryOutTogether(steps: readonly Step[], context: CommandContext): Promise<boolean> {
  const { store, caller } = context;
  // Where one of them changes something, all go to the leader.
  const leading = steps.find(({ command }) => command.flags.includes('write')) ?? steps[0];
  if (leading === undefined || steps.length === 1) return false;
  // Keys of a pin are served apart from the rest of their hash slot.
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
