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
import { extractKeys, type CommandContext, type SlotCommand } from '../definition/command.js';
import { dispatchBatch, dispatchCommandAsync } from '../execution/dispatch.js';
import { keepsConnectionOrder } from '../definition/plain-port.js';
import { executeSlotJob } from '../execution/send-job.js';
import type { Argv } from '../protocol/arguments.js';
import { connectionClosedReply, kvErrorToReply } from '../protocol/errors.js';
import type { Reply } from '../protocol/reply.js';
import { lightJob } from '../../shard/executor/job-size.js';

interface BatchedCommand {
  readonly command: SlotCommand;
  readonly argv: Argv;
  readonly done: (reply: Reply) => void;
  /** Set once the batch has produced the command's reply. */
  reply: Reply | undefined;
}

/** The size limit of a batch. Batching more bytes than this gains no throughput. */
const batchBytesMax = 256 * KiB;
/**
 * Errors that a single command of a batch may have caused. After such an error, the commands are
 * retried one by one.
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
  private readonly entries: BatchedCommand[] = [];
  private hasStarted = false;
  private totalArgumentBytes = 0;
  private totalKeys = 0;

  /**
   * Creates a batch that executes once `earlier` resolves. `waitForDrain` resolves to true when the
   * client has read most of its replies, and to false if the client has disconnected, in which case
   * the commands are dropped.
   */
  constructor(
    earlier: Promise<unknown>,
    context: CommandContext,
    waitForDrain: () => Promise<boolean>,
  ) {
    void earlier.then(async () => {
      const isConnected = await waitForDrain();
      this.hasStarted = true;
      const { entries } = this;
      if (isConnected) await executeBatch(entries, context);
      // The replies are given in order, because the next batch waits only for the last one.
      for (const entry of entries)
        entry.done(
          entry.reply ??
            ((await waitForDrain())
              ? await dispatchCommandAsync(entry.command, entry.argv, context)
              : connectionClosedReply),
        );
    });
  }

  /** Adds a command, whose reply `done` gets later. Returns false if the batch has already started or is full. */
  add(command: SlotCommand, argv: Argv, done: BatchedCommand['done']): boolean {
    for (const { length } of argv) this.totalArgumentBytes += length;
    if (this.hasStarted || this.totalArgumentBytes > batchBytesMax) return false;
    // The batch must stay a light job, because a heavy one would queue behind those of other clients.
    this.totalKeys += extractKeys(command, argv).length;
    if (this.totalKeys > lightJob.keys) return false;
    this.entries.push({ command, argv, done, reply: undefined });
    return true;
  }
}

/**
 * Executes the commands together, and sets their replies. The caller must execute any command
 * without a reply on its own. Never rejects.
 */
async function executeBatch(
  entries: readonly BatchedCommand[],
  context: CommandContext,
): Promise<void> {
  if (entries.length < 2) return;
  const failure = await tryTogether(entries, context);
  if (failure === undefined || singleCommandErrorCodes.has(failure.code)) return;
  const isOrdered = context.client.database !== 0 || keepsConnectionOrder(context);
  const mayNeedOtherSlots =
    findKeyPerSlot(entries, context).size > 1 ||
    (context.client.database === 0 && entries.some(({ command }) => command.loadsKeys));
  if (isOrdered && mayNeedOtherSlots) await executeAroundUnavailableSlots(entries, context);
  else failAll(entries, failure);
}

/**
 * Executes the commands together, if they have a common path. If that fails without any effect, it
 * returns the error and sets no reply.
 */
async function tryTogether(
  entries: readonly BatchedCommand[],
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
  entries: readonly BatchedCommand[],
  context: CommandContext,
): Promise<void> {
  const { version, database } = context.client;
  // Under overload, hundreds of batches time out in one tick, and many clients have disconnected.
  await context.store.waitForTurn();
  if (context.client.socket.destroyed) return;
  const failures = new Map<Slot, KvError>();
  const writers = entries.filter((entry) => !isRead(entry) || entry.command.loadsKeys);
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
  entries: readonly BatchedCommand[],
  { store, client }: CommandContext,
): ReadonlyMap<Slot, Buffer> {
  const keys = entries.flatMap(({ command, argv }) => extractKeys(command, argv));
  return new Map(keys.map((key) => [store.slotOf(toStoredKey(client.database, key)), key]));
}

function isRead({ command }: BatchedCommand): boolean {
  return command.flags.includes('readonly');
}

function failAll(entries: readonly BatchedCommand[], failure: KvError): void {
  for (const entry of entries) entry.reply = kvErrorToReply(failure, isRead(entry));
}
