/**
 * Executes blocking commands such as BLPOP by long polling.
 *
 * The slot's leader queues blocked commands in arrival order, but keeps each for only a few
 * seconds. This node then resends the command, so a blocked client follows its slot to a new
 * leader.
 */
import { isPassing } from '../../router/dispatch.js';
import { toKvError } from '../../wire/status.js';
import { timeoutIn } from '../protocol/arguments.js';
import type { Argv, BlockingSpec, CommandContext } from '../command.js';
import { isNil, nilArray, type Reply } from '../protocol/reply.js';
import { executeSlotJob } from './slot-job.js';

const pieceMs = 5000;

/**
 * Parses the timeout argument. An invalid timeout gives 0, so that the leader reports the error in
 * the same order of checks as Redis.
 */
function patienceMs(word: Buffer | undefined): number {
  try {
    return timeoutIn(word);
  } catch {
    return 0;
  }
}

/**
 * Executes a blocking command until it pops an element, times out or is unblocked. Rejects with
 * KvError.
 */
export async function waitForReply(
  blocking: BlockingSpec,
  words: Argv,
  { store, caller }: CommandContext,
): Promise<Reply> {
  const beganMs = store.monotonicMs();
  const ms = patienceMs(words.at(blocking.timeoutIndex));
  const signal = caller.unblocked;
  const isUnblocked = (): boolean => signal?.aborted === true;
  for (let hasFailed = false; !isUnblocked();) {
    const waitedMs = Math.floor(store.monotonicMs() - beganMs);
    const isOver = waitedMs >= ms;
    const wait = isOver ? undefined : { ms: Math.min(pieceMs, ms - waitedMs), waitedMs, signal };
    try {
      const work = { commands: [words], version: caller.version, wait };
      const [reply = nilArray] = await executeSlotJob(work, store);
      if (!isNil(reply)) return reply;
      if (isOver) return nilArray;
      hasFailed = false;
    } catch (problem) {
      const failure = toKvError(problem);
      if (isUnblocked() && failure.outcome === 'notApplied') break;
      // A transient error, such as a leader change, is retried once so that the command reaches the
      // new leader.
      if (hasFailed || !isPassing(failure)) throw problem;
      hasFailed = true;
    }
  }
  return caller.farewell;
}
