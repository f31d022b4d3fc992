/**
 * Executes blocking commands such as BLPOP by long polling.
 *
 * The slot's leader queues blocked commands in arrival order, but keeps each for only a few
 * seconds. This node then resends the command, so a blocked client follows its slot to a new
 * leader.
 */
import { isTransientError } from '../../router/router.js';
import { toKvError } from '../../wire/status.js';
import { parseTimeoutArg, type Argv } from '../protocol/arguments.js';
import type { BlockingSpec, CommandContext, SlotCommand } from '../definition/command.js';
import { isNil, nilArray, type Reply } from '../protocol/reply.js';
import { executeSlotJob } from './send-job.js';

const pollTimeoutMs = 5000;

/**
 * Parses the timeout argument, and returns 0 if it is invalid. The command's handler on the leader
 * then reports the error, so that arguments are validated in the same order as in Redis.
 */
function parseTimeoutOrZero(arg: Buffer | undefined): number {
  try {
    return parseTimeoutArg(arg);
  } catch {
    return 0;
  }
}

/**
 * Executes a blocking command until it pops an element, times out or is unblocked. Rejects with
 * KvError.
 */
export async function executeBlockingCommand(
  { flags }: SlotCommand,
  blocking: BlockingSpec,
  argv: Argv,
  context: CommandContext,
): Promise<Reply> {
  const { store, client } = context;
  const startedMs = store.monotonicMs();
  const timeoutMs =
    blocking.type === 'stream'
      ? (blocking.findTimeoutMs(argv) ?? 0)
      : parseTimeoutOrZero(argv.at(blocking.timeoutIndex));
  const signal = client.unblockSignal;
  const isUnblocked = (): boolean => signal?.aborted === true;
  const { database } = client;
  let resolved: Argv | undefined;
  for (let hasFailed = false; !isUnblocked();) {
    const waitedMs = Math.floor(store.monotonicMs() - startedMs);
    const hasTimedOut = waitedMs >= timeoutMs;
    // The router may resend this attempt to a new leader, which must not restart its timeout.
    const measureElapsedMs = (): number => store.monotonicMs() - startedMs - waitedMs;
    const wait = hasTimedOut
      ? undefined
      : { ms: Math.min(pollTimeoutMs, timeoutMs - waitedMs), waitedMs, signal, measureElapsedMs };
    try {
      resolved ??=
        blocking.type === 'stream'
          ? await blocking.resolveArguments(argv, (commands) =>
              executeSlotJob({ commands, version: 2, database }, context),
            )
          : argv;
      const job = { commands: [resolved], version: client.version, database, wait };
      const [reply = nilArray] = await executeSlotJob(job, context);
      if (!isNil(reply)) return reply;
      // After its timeout, a command makes one last attempt that does not wait, in which XREADGROUP
      // records that its consumer was seen. XREAD, the only read-only blocking command, skips that
      // attempt, because it would fail with WRONGTYPE if the key's type had changed during the wait.
      const isOver = flags.includes('readonly') && store.monotonicMs() - startedMs >= timeoutMs;
      if (hasTimedOut || isOver) return nilArray;
      hasFailed = false;
    } catch (cause) {
      const failure = toKvError(cause);
      if (isUnblocked() && failure.outcome === 'notApplied') break;
      // A transient error, such as a leader change, is retried once so that the command reaches the
      // new leader. A read can also be repeated if its reply was lost.
      const isLostRead = failure.outcome === 'unknown' && flags.includes('readonly');
      if (hasFailed || !(isLostRead || isTransientError(failure))) throw cause;
      hasFailed = true;
    }
  }
  return client.unblockReply;
}
