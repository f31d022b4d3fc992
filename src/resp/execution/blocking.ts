/**
 * Commands that wait for a value, for example BLPOP. The leader of the slot keeps them in their order, for a few
 * seconds at a time: so they find the slot again when another node leads it.
 */
import { isTransientError } from '../../router/dispatch.js';
import { toKvError } from '../../wire/status.js';
import { timeoutIn } from '../protocol/arguments.js';
import type { Argv, BlockingSpec, CommandContext } from '../command.js';
import { isNil, nilArray, type Reply } from '../protocol/reply.js';
import { executeSlotJob } from './slot-job.js';

const pieceMs = 5000;

/** 0 for a word that is no timeout: the leader refuses it, behind other mistakes. */
function patienceMs(word: Buffer | undefined): number {
  try {
    return timeoutIn(word);
  } catch {
    return 0;
  }
}

/** `words` with the name. Rejects with KvError. */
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
      // The leader has let it go: the next one is asked.
      if (hasFailed || !isTransientError(failure)) throw problem;
      hasFailed = true;
    }
  }
  return caller.farewell;
}
