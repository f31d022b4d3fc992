/**
 * Batches the pipelined commands of one connection that address the same slot.
 *
 * While one command is in flight, the following commands collect in a batch, which then goes to the
 * slot's leader as one job. For example, ten pipelined HSETs on one key need two Raft round trips
 * instead of ten. In a numbered database the first command joins the batch too, so the commands
 * that arrive together are not interleaved with those of other clients.
 */
import { KiB } from '../../bytes.js';
import { toKvError } from '../../wire/status.js';
import { extractKeys, type Argv, type CommandContext, type SlotCommand } from '../command.js';
import { dispatchCommandAsync } from '../execution/dispatch.js';
import { connectionClosedReply, kvErrorToReply } from '../protocol/errors.js';
import { findRedirect } from '../cluster/redirects.js';
import { error, type Reply } from '../protocol/reply.js';
import { executeSlotJob } from '../execution/slot-job.js';

interface BatchedCommand {
  readonly command: SlotCommand;
  readonly argv: Argv;
  readonly resolve: (reply: Reply) => void;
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
  'KV_UNIMPLEMENTED',
]);

export class CommandBatch {
  private readonly entries: BatchedCommand[] = [];
  private hasStarted = false;
  private totalArgumentBytes = 0;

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
      if (isConnected && (await executeBatch(this.entries, context))) return;
      for (const { command, argv, resolve } of this.entries)
        resolve(
          (await waitForDrain())
            ? await dispatchCommandAsync(command, argv, context)
            : connectionClosedReply,
        );
    });
  }

  /**
   * Adds a command and returns its future reply. Returns undefined if the batch has already started
   * or is full.
   */
  add(command: SlotCommand, argv: Argv): Promise<Reply> | undefined {
    this.totalArgumentBytes += argv.reduce((sum, { byteLength }) => sum + byteLength, 0);
    if (this.hasStarted || this.totalArgumentBytes > batchBytesMax) return undefined;
    return new Promise((resolve) => {
      this.entries.push({ command, argv, resolve });
    });
  }
}

/**
 * Executes the commands as one job. Returns false if they must execute one by one instead. Never
 * rejects.
 */
async function executeBatch(
  entries: readonly BatchedCommand[],
  context: CommandContext,
): Promise<boolean> {
  const { store, client } = context;
  // The redirect check uses a write command if the batch has one, because the whole batch must then
  // go to the leader.
  const routingEntry = entries.find(({ command }) => command.flags.includes('write')) ?? entries[0];
  if (routingEntry === undefined || entries.length === 1) return false;
  // A pinned key is stored in a dedicated slot, so keys with the same hash slot may still be in
  // different slots. Such a batch cannot execute as one job.
  const keys = entries.flatMap(({ command, argv }) => extractKeys(command, argv));
  const { version, database } = client;
  if (database === 0 && new Set(keys.map((key) => store.slotOf(key))).size > 1) return false;
  const redirectReply = await findRedirect(routingEntry.command, routingEntry.argv, context);
  if (redirectReply !== undefined) {
    for (const { resolve } of entries) resolve(redirectReply);
    return true;
  }
  const commands = entries.map(({ argv }) => argv);
  try {
    const replies = await executeSlotJob({ commands, version, database }, context);
    for (const [index, { resolve }] of entries.entries())
      resolve(replies[index] ?? error('ERR internal error: no reply'));
  } catch (cause) {
    const failure = toKvError(cause);
    if (failure.outcome === 'notApplied' && singleCommandErrorCodes.has(failure.code)) return false;
    for (const { command, resolve } of entries)
      resolve(kvErrorToReply(failure, command.flags.includes('readonly')));
  }
  return true;
}
