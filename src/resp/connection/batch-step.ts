/**
 * Executes one step of a batch, that is, several pipelined commands as one job.
 *
 * A batch is only an optimization, so a command never fails because of another one. For
 * example, if the shard of `b` is down, `SET a 1`, `SET b 2`, `SET c 3` fails only its second command.
 */
import type { KvError } from '../../runtime/errors.js';
import { toStoredKey } from '../../slots/databases.js';
import type { Slot } from '../../slots/slot.js';
import { toKvError } from '../../wire/status.js';
import type { CommandContext } from '../definition/command.js';
import { keepsConnectionOrder } from '../definition/plain-port.js';
import { dispatchBatch, dispatchCommandAsync } from '../execution/dispatch.js';
import { executeSlotJob } from '../execution/send-job.js';
import { kvErrorToReply } from '../protocol/errors.js';
import type { StartedCommand } from './segment.js';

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
const probesPerTurn = 128;

/**
 * Executes the commands together, and sets their replies. If a step of several commands fails without
 * effect, some or all of them get no reply, and the caller must execute those again. Never rejects.
 */
export async function executeStep(
  entries: readonly StartedCommand[],
  context: CommandContext,
): Promise<void> {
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
    [...findKeyPerSlot(entries, context)].map(async ([slot, key], index) => {
      // The probes of a long step start over several ticks.
      for (let turns = Math.floor(index / probesPerTurn); turns > 0; turns--)
        await context.store.waitForTurn();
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

export function isRead({ command }: StartedCommand): boolean {
  return command.flags.includes('readonly');
}

function failAll(entries: readonly StartedCommand[], failure: KvError): void {
  for (const entry of entries) entry.reply = kvErrorToReply(failure, isRead(entry));
}
