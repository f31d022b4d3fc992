/**
 * Batches consecutive commands of one connection into one job.
 *
 * While one command is in flight, the following commands collect in a batch. For example, ten
 * pipelined HSETs need two Raft round trips instead of ten. If the connection's commands are ordered
 * across slots, the first command joins the batch too, and the batch may use any keys. That includes
 * a batch of reads: sent concurrently, `GET done` and `GET result` could see `done` without `result`.
 *
 * A batch is only an optimization, so a command never fails because of another one (rule D179).
 */
import { KiB } from '../../runtime/bytes.js';
import type { KvError } from '../../runtime/errors.js';
import { toStoredKey } from '../../slots/databases.js';
import type { Slot } from '../../slots/slot.js';
import { toKvError } from '../../wire/status.js';
import type { CommandContext } from '../definition/command.js';
import { dispatchBatch, dispatchCommandAsync } from '../execution/dispatch.js';
import { keepsConnectionOrder } from '../definition/plain-port.js';
import { executeSlotJob } from '../execution/send-job.js';
import type { Argv } from '../protocol/arguments.js';
import { connectionClosedReply, kvErrorToReply } from '../protocol/errors.js';
import { snapshotBytesMax } from '../store/store.js';
import { receiptBytesMax } from '../../shard/executor/job-receipts.js';
import { lightJob } from '../../shard/executor/job-size.js';
import type { Segment, StartedCommand } from './segment.js';

/** What a batch needs of its connection's pipeline. */
export interface BatchOwner {
  readonly context: CommandContext;
  readonly flow: { readonly expectedValueBytes: number };
  /** Resolves when the client has read most of its replies, or has disconnected. */
  waitForDrain(): Promise<void>;
  /** Called with commands that have their replies, in the order of the pipeline. */
  answer(segment: Segment, answered: readonly StartedCommand[]): void;
}

/** The size limit of a batch. Batching more bytes than this gains no throughput. */
const batchBytesMax = 256 * KiB;
/** The expected replies of a step that only reads must fit a snapshot read, with a margin. */
const readStepBytesMax = 0.75 * snapshotBytesMax;
/** The expected replies of any other step must fit a receipt, or a lost leader would make them unknown (rule D140). */
const writeStepBytesMax = 0.75 * receiptBytesMax;
/** This many commands stay in one step even if they may not fit a receipt, because each step costs a commit. */
const writeStepLengthMin = 16;
/**
 * Errors that a single command of a batch may have caused. After such an error, the commands are
 * retried in smaller steps.
 */
const singleCommandErrorCodes: ReadonlySet<string> = new Set([
  'KV_TOO_LARGE',
  'KV_INVALID',
  'KV_DISK_FULL',
  'KV_DAMAGED',
  'KV_UNIMPLEMENTED',
]);
/**
 * These commands test whether a key or slot is locked. WATCH waits only for a lock on its key, like a
 * read. A script waits for any lock on its slot, like a write. Both accept a key of any type, and
 * change no hit or miss counter.
 */
const keyProbe = [Buffer.from('watch')];
const slotProbe = ['eval_ro', 'return 0', '1'].map((word) => Buffer.from(word));
/** The batch has already waited for its slots, so a probe must not take as long again. */
const probeTimeoutMs = 2000;

export class CommandBatch {
  private readonly owner: BatchOwner;
  private readonly entries: StartedCommand[] = [];
  private totalArgumentBytes = 0;
  private totalKeys = 0;

  constructor(owner: BatchOwner) {
    this.owner = owner;
  }

  /** Makes room for a command, which the caller must then add. Returns false if the batch is full. */
  reserve(argv: Argv, keys: readonly Buffer[]): boolean {
    for (const { length } of argv) this.totalArgumentBytes += length;
    this.totalKeys += keys.length;
    // The batch must stay a light job, because a heavy one would queue behind those of other clients.
    return this.totalArgumentBytes <= batchBytesMax && this.totalKeys <= lightJob.keys;
  }

  add(started: StartedCommand): void {
    this.entries.push(started);
  }

  /**
   * Executes the batch after the earlier commands. No command may be added once `onStart` has been called.
   *
   * Usually one step executes all commands. If a step fails, the next one has a single command, and each
   * success doubles the length again. A step is also shorter if the values have turned out to be large (rule D826).
   */
  async executeAfter(earlier: readonly Promise<void>[], onStart: () => void): Promise<void> {
    const { owner, entries } = this;
    await (earlier.length > 1 ? Promise.all(earlier) : earlier[0]);
    await owner.waitForDrain();
    onStart();
    let waiting = entries;
    for (let lengthMax = Infinity, answered = 0; ; await owner.waitForDrain()) {
      const step = takeStep(waiting, lengthMax, owner.flow.expectedValueBytes);
      await executeStep(step, owner.context);
      const left = waiting.filter(({ reply }) => reply === undefined);
      lengthMax = waiting.length - left.length < step.length ? 1 : 2 * step.length;
      waiting = left;
      answered = this.answerFrom(answered);
      if (waiting.length === 0) return;
    }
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
    const needsReceipt = hasWrite && index >= writeStepLengthMin;
    return index >= lengthMax || bytes > (needsReceipt ? writeStepBytesMax : readStepBytesMax);
  });
  return end < 0 ? waiting : waiting.slice(0, Math.max(1, end));
}

/** Executes the commands together, and sets their replies. Only a single command always gets one. Never rejects. */
async function executeStep(
  entries: readonly StartedCommand[],
  context: CommandContext,
): Promise<void> {
  if (context.client.socket.destroyed) {
    for (const entry of entries) entry.reply = connectionClosedReply;
    return;
  }
  const [only] = entries;
  if (only !== undefined && entries.length === 1) {
    only.reply = await dispatchCommandAsync(only.command, only.argv, context);
    return;
  }
  const failure = await tryTogether(entries, context);
  if (failure === undefined || singleCommandErrorCodes.has(failure.code)) return;
  const isOrdered = context.client.database !== 0 || keepsConnectionOrder(context);
  const mayNeedOtherSlots =
    findKeyPerSlot(entries, context).size > 1 ||
    (context.client.database === 0 && entries.some(loadsKeys));
  if (isOrdered && mayNeedOtherSlots) await executeAroundUnavailableSlots(entries, context);
  else failAll(entries, failure);
}

/**
 * Executes the commands together, if they have a common path. If that fails without any effect, it
 * returns the error and sets no reply.
 */
async function tryTogether(
  entries: readonly StartedCommand[],
  context: CommandContext,
): Promise<KvError | undefined> {
  try {
    const replies = await dispatchBatch(entries, context);
    entries.forEach((entry, n) => {
      entry.reply = replies?.[n];
    });
  } catch (cause) {
    const failure = toKvError(cause);
    if (failure.outcome === 'notApplied' || entries.every(isRead)) return failure;
    failAll(entries, failure);
  }
  return undefined;
}

/**
 * Probes all slots of a failed batch at once, fails the commands whose slots do not answer, and
 * executes the others. Without the probe, each failing command would wait out its own timeout in turn.
 */
async function executeAroundUnavailableSlots(
  entries: readonly StartedCommand[],
  context: CommandContext,
): Promise<void> {
  const { version, database } = context.client;
  // Under overload, hundreds of batches time out in one tick, and many clients have disconnected.
  await context.store.waitForTurn();
  if (context.client.socket.destroyed) return;
  const failures = new Map<Slot, KvError>();
  const writers = entries.filter((entry) => !isRead(entry) || loadsKeys(entry));
  const wholeSlots = findKeyPerSlot(writers, context);
  await Promise.all(
    [...findKeyPerSlot(entries, context)].map(async ([slot, key]) => {
      try {
        const commands = [[...(wholeSlots.has(slot) ? slotProbe : keyProbe), key]];
        await executeSlotJob({ commands, version, database, timeoutMs: probeTimeoutMs }, context);
      } catch (cause) {
        failures.set(slot, toKvError(cause));
      }
    }),
  );
  for (const entry of entries) {
    const slots = [...findKeyPerSlot([entry], context).keys()];
    const failure = slots.map((slot) => failures.get(slot)).find(Boolean);
    // Only the probe was sent, so even a write is known to have had no effect.
    if (failure !== undefined) entry.reply = kvErrorToReply(failure, true);
  }
  const others = entries.filter(({ reply }) => reply === undefined);
  if (others.length > 1 && !context.client.socket.destroyed) await tryTogether(others, context);
}

/** Returns the slots of the commands' keys, each with one of its keys. */
function findKeyPerSlot(
  entries: readonly StartedCommand[],
  { store, client }: CommandContext,
): ReadonlyMap<Slot, Buffer> {
  const keys = entries.flatMap((entry) => entry.keys);
  return new Map(keys.map((key) => [store.slotOf(toStoredKey(client.database, key)), key]));
}

function loadsKeys({ command }: StartedCommand): boolean {
  return command.kind === 'slot' && command.loadsKeys;
}

function isRead({ command }: StartedCommand): boolean {
  return command.flags.includes('readonly');
}

function failAll(entries: readonly StartedCommand[], failure: KvError): void {
  for (const entry of entries) entry.reply = kvErrorToReply(failure, isRead(entry));
}
