/**
 * Batches consecutive commands of one connection into one job.
 *
 * While one command is in flight, the following commands collect in a batch. For example, ten
 * pipelined HSETs need two Raft round trips instead of ten. If the connection's commands are ordered
 * across slots, the first command joins the batch too, and the batch may use any keys. That includes
 * a batch of reads: sent concurrently, `GET done` and `GET result` could see `done` without `result`.
 *
 * A batch executes in *steps*, each of which is one job. Usually one step has all its commands. The
 * steps are shorter if the values turn out to be large, and after a step has failed.
 */
import { KiB } from '../../runtime/bytes.js';
import { receiptBytesMax } from '../../shard/executor/job-receipts.js';
import { lightJob } from '../../shard/executor/job-size.js';
import type { Command, CommandContext } from '../definition/command.js';
import type { Argv } from '../protocol/arguments.js';
import { connectionClosedReply } from '../protocol/errors.js';
import { estimateReplyBytes, noReply } from '../protocol/reply.js';
import { snapshotBytesMax } from '../store/store.js';
import { executeStep, isRead } from './batch-step.js';
import type { Segment, StartedCommand } from './segment.js';

/** What a batch needs of its connection's pipeline. */
export interface BatchOwner {
  readonly context: CommandContext;
  readonly flow: {
    readonly expectedValueBytes: number;
    waitForReader(): Promise<void>;
  };
  /** True if the commands that have not begun to execute must be dropped. */
  readonly dropsCommands: boolean;
  /** Called with commands that have their replies, in the order of the pipeline. */
  answer(segment: Segment, answered: readonly StartedCommand[]): void;
}

/** The size limit of a batch. Batching more bytes than this gains no throughput. */
const batchBytesMax = 256 * KiB;
/** The limit on the expected replies of a step. It keeps GETs on the fast path, whose size is limited. */
const stepBytesMax = 0.75 * snapshotBytesMax;
/** A step with more commands than this is *long*. A long step must have small replies. */
const shortStepLengthMax = 128;
/**
 * The limit on the expected replies of a long step that writes. They must fit the job's receipt, from
 * which a node recovers them if the leader fails before it has answered.
 */
const writeStepBytesMax = 0.75 * receiptBytesMax;
/** A script is assumed to use this many keys or elements for each key that it names. */
const weightPerKeyMax = 8;

/**
 * Estimates the work of a command, in keys. GET and SET weigh 1, a ZADD of two members 4, and a script
 * with one key 8. The weight limits both a batch and the commands that a connection has in flight.
 */
export function weighCommand(command: Command, argv: Argv, keys: readonly Buffer[]): number {
  const keyCount = Math.max(1, keys.length);
  if (command.kind !== 'slot' || command.toWriteOperations !== undefined) return keyCount;
  if (command.loadsKeys) return weightPerKeyMax * keyCount;
  if (!command.flags.includes('write')) return keyCount;
  return Math.max(keyCount, Math.min(argv.length - 2, weightPerKeyMax * keyCount));
}

export class CommandBatch {
  /** True once the batch has a command whose reply may hold a stored value. */
  readsValues = false;
  private readonly owner: BatchOwner;
  private readonly entries: StartedCommand[] = [];
  private readonly weightMax: number;
  private totalArgumentBytes = 0;
  private totalWeight = 0;

  constructor(owner: BatchOwner) {
    this.owner = owner;
    // The batch must stay a light job, because a heavy one would queue behind those of other clients.
    this.weightMax = Math.min(lightJob.keys, owner.context.store.limits.batchLengthMax);
  }

  /** Makes room for a command, which the caller must then add. Returns false if the batch is full. */
  reserve(argv: Argv, weight: number): boolean {
    for (const { length } of argv) this.totalArgumentBytes += length;
    this.totalWeight += weight;
    return this.totalArgumentBytes <= batchBytesMax && this.totalWeight <= this.weightMax;
  }

  add(started: StartedCommand): void {
    this.entries.push(started);
    this.readsValues ||= started.values > 0;
  }

  /** Executes the batch after the earlier commands. No command may be added once `onStart` has been called. */
  async executeAfter(earlier: readonly Promise<void>[], onStart: () => void): Promise<void> {
    const { owner, entries } = this;
    await (earlier.length > 1 ? Promise.all(earlier) : earlier[0]);
    await owner.flow.waitForReader();
    onStart();
    let waiting = entries;
    let answered = 0;
    for (let lengthMax = Infinity; !owner.dropsCommands; await owner.flow.waitForReader()) {
      const step = takeStep(waiting, lengthMax, owner.flow.expectedValueBytes);
      await executeStep(step, owner.context);
      // After a failed step, the next one has a single command, and each success doubles the length.
      // That isolates the command that caused the failure in few steps.
      lengthMax = step.some(lacksReply) ? 1 : 2 * step.length;
      if (step.length > shortStepLengthMax) discardExcessReads(step);
      waiting = waiting.filter(lacksReply);
      answered = this.answerFrom(answered);
      if (waiting.length === 0) return;
    }
    for (const entry of entries.slice(answered)) entry.reply = connectionClosedReply;
    this.answerFrom(answered);
  }

  /**
   * Passes on the replies from index `start` up to the first command that has none, and returns that command's
   * index. The order matters, because the next batch waits only for the last reply.
   */
  private answerFrom(start: number): number {
    const { entries, owner } = this;
    let end = start;
    for (let first = entries[end]; first?.reply !== undefined; first = entries[end]) {
      const from = end;
      while (entries[end]?.segment === first.segment && entries[end]?.reply !== undefined) end++;
      owner.answer(first.segment, entries.slice(from, end));
    }
    return end;
  }
}

const lacksReply = ({ reply }: StartedCommand): boolean => reply === undefined;

/** Returns the first commands, as far as the limits of a step allow, but at least one. */
function takeStep(
  waiting: readonly StartedCommand[],
  lengthMax: number,
  valueBytes: number,
): readonly StartedCommand[] {
  let bytes = 0;
  let hasWrite = false;
  const end = waiting.findIndex((entry, index) => {
    bytes += entry.values * valueBytes;
    hasWrite ||= !isRead(entry);
    const isLongWrite = hasWrite && index >= shortStepLengthMax;
    return index >= lengthMax || bytes > (isLongWrite ? writeStepBytesMax : stepBytesMax);
  });
  return end < 0 ? waiting : waiting.slice(0, Math.max(1, end));
}

/**
 * If a long step has only read, and its replies are far larger than expected, the later ones are
 * discarded. Their commands execute again when the client has read the earlier ones, so a client that
 * pauses does not hold that memory.
 */
function discardExcessReads(step: readonly StartedCommand[]): void {
  let bytes = 0;
  const end = step.findIndex(
    ({ reply = noReply }) => (bytes += estimateReplyBytes(reply)) > snapshotBytesMax,
  );
  // A script must not run twice, because even a read-only one may have published a message.
  if (end >= 0 && step.every((entry) => isRead(entry) && entry.command.group !== 'scripting'))
    for (const entry of step.slice(end + 1)) entry.reply = undefined;
}
