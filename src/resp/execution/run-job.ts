/** Runs a job's commands once, by calling their handlers on the keyspace that an executor provides. */
import type { ApiLimits } from '../../config/limits.js';
import { overLimitError } from '../../router/messages/convert.js';
import type { ReplyReservation } from '../../router/memory/reply-memory.js';
import { splitIntoChunks } from '../../runtime/collections.js';
import { expireDueFields } from '../../shard/values/field-expiry/expire-fields.js';
import { WrongTypeError, type TransactionKeyspace } from '../../shard/values/keyspace.js';
import { rewriteSparseCollections } from '../../shard/values/sparse-collections.js';
import { ElementBudget } from '../../shard/values/stored-elements.js';
import { extractKeys, type JobContext } from '../definition/command.js';
import { CommandError } from '../protocol/errors.js';
import {
  encodeLargeReply,
  encodeReply,
  error,
  isAggregate,
  smallReplyBytesMax,
  isNil,
  estimateReplyBytes,
  type Reply,
  type RespVersion,
} from '../protocol/reply.js';
import { stopwatch } from '../scripts/lua-interpreter.js';
import { ScriptRestartError, type ScriptRestarts } from '../scripts/lua.js';
import { countKeyLookups } from '../definition/key-lookups.js';
import { requireWithinBudget } from '../../config/job-budget.js';
import { lightJob } from '../../shard/executor/job-size.js';
import type { JobCommand } from './job-commands.js';
import type { SlotJob } from './slot-job.js';

/** What the handlers of one run of a job work on. */
interface JobRun {
  readonly keyspace: TransactionKeyspace;
  job: JobContext;
  readonly reservation: ReplyReservation;
  /** True while nothing that the job does or reports depends on the old state of its keys. */
  isBlind: boolean;
}

/** Outlives the runs of the few jobs that a script has restarted. */
const scriptRestartsByJob = new WeakMap<SlotJob, ScriptRestarts>();

/** Runs a job's commands once, in their database. Rejects with KvError if they exceed a limit. */
export async function runJob(
  steps: readonly JobCommand[],
  run: JobRun,
  slotJob: SlotJob,
  limits: ApiLimits,
): Promise<Reply[]> {
  const { keyspace, job, reservation } = run;
  const reads = keyspace.work instanceof ElementBudget ? keyspace.work : undefined;
  let replies: Reply[];
  keyspace.database = slotJob.database ?? 0;
  keyspace.limits = limits;
  keyspace.onEvent = job.outbox.createEventListener();
  // A write is not blind if a notification or change report reveals whether its key existed.
  run.isBlind =
    keyspace.reach === 'anySlot' && keyspace.onEvent === undefined && slotJob.wantChanges !== true;
  if (reads !== undefined) reads.reservation = reservation;
  const scriptRestarts = scriptRestartsByJob.get(slotJob);
  if (scriptRestarts !== undefined) run.job = { ...job, scriptRestarts };
  try {
    replies = await executeJobCommands(steps, run, slotJob, limits.largeReplyBytesMax);
  } catch (cause) {
    if (cause instanceof ScriptRestartError) scriptRestartsByJob.set(slotJob, cause.restarts);
    throw cause;
  } finally {
    keyspace.database = 0;
    if (reads !== undefined) reads.reservation = undefined;
  }
  // A blocking command that starts to wait has no reply yet, so it releases its reply memory.
  if (slotJob.wait !== undefined && replies.every(isNil)) reservation.release();
  // A job with a large reply ends its batch. A batch runs again if one of its jobs gets no reply
  // memory, so each later job could otherwise make this one repeat its work.
  if (reservation.bytes > 0) keyspace.chargeMemory(Infinity);
  keyspace.chargeMemory(job.outbox.bytes);
  checkSize(
    'size of a value in bytes',
    keyspace.findLongestStringBytes(),
    limits.redisStringBytesMax,
    '--value-bytes-max',
  );
  return rewriteSparseCollections(keyspace)?.then(() => replies) ?? replies;
}

async function executeJobCommands(
  steps: readonly JobCommand[],
  run: JobRun,
  { expected = [], watchedAt = [], version }: SlotJob,
  bytesMax: number,
): Promise<Reply[]> {
  const replies: Reply[] = [];
  let bytes = 0;
  const startMs = steps.length > 1 ? stopwatch.monotonicMs() : 0;
  for (const [index, step] of steps.entries()) {
    // Limit the total time of a job's scripts too, because its slots and coordinator wait for all of them.
    if (index > 0 && step.command.kind === 'slot' && step.command.loadsKeys)
      requireWithinBudget('milliseconds', Math.floor(stopwatch.monotonicMs() - startMs));
    if (run.keyspace.work.charge()) await run.keyspace.work.pause();
    run.isBlind &&= isBlindWrite(step);
    run.keyspace.areWritesFinal = index === steps.length - 1 && step.command.group !== 'scripting';
    // Expired hash fields are deleted before a command sees its keys. EVAL and WATCH, which both have
    // `forbiddenInScripts`, are exceptions: each command of a script deletes the fields itself, and WATCH
    // must report the key's committed revision. EXEC runs each WATCH again to detect changes. That run
    // does delete the fields, so a field that has expired since WATCH aborts the transaction.
    if (
      run.keyspace.mayHaveDueFields &&
      (!step.command.forbiddenInScripts || index < expected.length)
    )
      await expireDueFields(run.keyspace, extractKeys(step.command, step.argv));
    const counting = countKeyLookups(step.command, step.argv, run.keyspace);
    if (counting !== undefined) await counting;
    const reply = await executeHandler(step, run, version);
    const expectedReply = expected[index];
    if (expectedReply !== undefined && !encodeReply(reply, version).equals(expectedReply)) break;
    const position = watchedAt[index] ?? '';
    if (position !== '' && (await wasCreatedAndDeleted(step, run.keyspace, position))) break;
    // The total size is limited, because a transaction could repeat one large value ten thousand
    // times in its replies.
    bytes += estimateReplyBytes(reply);
    checkSize(
      'size of the replies in bytes',
      bytes,
      bytesMax,
      'read less in one transaction or command, for example with a smaller range or count',
    );
    run.reservation.require(bytes);
    if (bytes <= smallReplyBytesMax || !isAggregate(reply)) replies.push(reply);
    else
      replies.push({
        kind: 'encoded',
        bytes: await encodeLargeReply(reply, version, run.keyspace.work),
      });
  }
  return replies;
}

async function executeHandler(
  { command, execute, argv }: JobCommand,
  { keyspace, job }: JobRun,
  version: RespVersion,
): Promise<Reply> {
  try {
    keyspace.useTimeOf?.(extractKeys(command, argv)[0], command.group === 'stream');
    if (command.flags.includes('write')) {
      keyspace.raiseReadLimit();
      keyspace.rejectLeases(() => extractKeys(command, argv));
    }
    return await execute(argv.slice(1), keyspace, job, version);
  } catch (cause) {
    // A command that throws one of these errors has changed nothing, so the job's other commands
    // still take effect.
    if (cause instanceof CommandError || cause instanceof WrongTypeError)
      return error(cause.message);
    throw cause;
  }
}

function isBlindWrite({ command, argv }: JobCommand): boolean {
  const operations = command.kind === 'slot' ? command.toWriteOperations?.(argv) : undefined;
  return operations?.every(({ kind }) => kind === 'put') === true;
}

/**
 * Returns whether a watched key that is missing now has existed at some time since the given
 * position in the slot's change history.
 */
async function wasCreatedAndDeleted(
  { command, argv }: JobCommand,
  keyspace: TransactionKeyspace,
  position: string,
): Promise<boolean> {
  const keys = extractKeys(command, argv);
  for (const chunk of splitIntoChunks(keys, lightJob.keys)) {
    const answers = chunk.map(
      async (key) => keyspace.getRevision(key) === 0 && keyspace.hadValueSince(position, key),
    );
    if ((await Promise.all(answers)).includes(true)) return true;
    await keyspace.work.yieldIfDue(answers.length);
  }
  return false;
}

export function checkSize(what: string, size: number, limit: number, remedy: string): void {
  if (size > limit) throw overLimitError(what, size, limit, remedy);
}
