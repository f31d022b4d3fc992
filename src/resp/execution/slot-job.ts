/**
 * Turns Redis commands on one slot into a job, which the slot's leader executes atomically with
 * optimistic concurrency control.
 *
 * A job holds a single command, a batch of pipelined commands, or a transaction. The job calls the
 * commands' handlers if this node is the leader. Otherwise the job is encoded and forwarded to the
 * leader.
 */
import { randomBytes } from 'node:crypto';
import type { CommandRequest } from '../../../proto/messages.js';
import { MiB } from '../../bytes.js';
import type { ApiLimits } from '../../config/limits.js';
import { KvError } from '../../errors.js';
import { overLimitError } from '../../router/convert.js';
import type { ForwardedRequest, ForwardingContext } from '../../router/forwarded-request.js';
import { WrongTypeError, type TransactionKeyspace } from '../../shard/values/keyspace.js';
import { toStoredKey } from '../../slots/databases.js';
import { rpc } from '../../wire/rpc.js';
import {
  CommandError,
  extractKeys,
  type Argv,
  type CommandContext,
  type SlotCommand,
} from '../command.js';
import { findCommand } from '../command-table.js';
import {
  bulk,
  encodeReply,
  error,
  isNil,
  estimateReplyBytes,
  type Reply,
  type RespVersion,
} from '../protocol/reply.js';
import type { RedisJobRequest } from './store.js';

interface JobCommand {
  readonly command: SlotCommand;
  readonly argv: Argv;
}

export interface SlotJob {
  readonly commands: readonly Argv[];
  /** The database in which the commands name their keys. The default is 0. */
  readonly database?: number;
  /**
   * The encoded replies that the first commands must produce, which is how EXEC checks its WATCH
   * commands. The job stops at the first mismatch, and returns no reply for that command.
   */
  readonly expected?: readonly Uint8Array[];
  /**
   * For each entry of `expected`, the position in the slot's change history that its WATCH
   * recorded, or ''. The job stops if a watched key is missing now but has existed since that
   * position.
   */
  readonly watchedAt?: readonly string[];
  /**
   * True for WATCH. If a key is missing, the job then appends an extra reply with the current
   * position in the slot's change history.
   */
  readonly wantPosition?: boolean;
  readonly version: RespVersion;
  /** The wait parameters, if the job consists of one blocking command. */
  readonly wait?: WaitOptions | undefined;
}

export interface WaitOptions {
  /** The longest time for which the leader may keep the command blocked. */
  readonly ms: number;
  /** The time for which the client has already been blocked in earlier attempts. */
  readonly waitedMs: number;
  /** Aborting this signal ends the wait early. */
  readonly signal?: AbortSignal | undefined;
}

export const waitIdBytes = 16;
const noWaitId = new Uint8Array();

/** Executes the commands atomically on the leader of their slot, and returns their replies. Throws or rejects with KvError. */
export function executeSlotJob(
  slotJob: SlotJob,
  store: CommandContext['store'],
): Promise<readonly Reply[]> {
  return store.executeJob(buildJobRequest(slotJob, store.limits));
}

/**
 * Builds the request that executes a job locally or forwards it. Throws KvError for an unknown
 * command or too many keys.
 */
export function buildJobRequest(slotJob: SlotJob, limits: ApiLimits): RedisJobRequest {
  const steps = slotJob.commands.map(resolveCommand);
  const commands = steps.map(({ command, argv }) => command.rewriteForLeader?.(argv) ?? argv);
  const { database = 0 } = slotJob;
  const keys = steps.flatMap((step) => extractStoredKeys(step, database));
  checkSize('number of keys', keys.length, limits.batchLengthMax);
  return {
    job: {
      keys,
      execute: async (keyspace) => {
        let replies: readonly Reply[];
        keyspace.database = database;
        try {
          replies = await executeJobCommands(steps, keyspace, slotJob, limits.largeReplyBytesMax);
        } finally {
          keyspace.database = 0;
        }
        checkSize(
          'size of a value in bytes',
          keyspace.findLongestStringBytes(),
          limits.valueBytesMax,
        );
        return slotJob.wantPosition === true
          ? [...replies, ...buildHistoryPositionReply(keys, keyspace)]
          : replies;
      },
      isExclusive: slotJob.watchedAt?.some((position) => position !== '') === true,
      blocking: slotJob.wait && buildBlockingOptions(steps, slotJob.wait, database),
    },
    isRead: steps.every(({ command }) => command.flags.includes('readonly')),
    growsData: steps.some(({ command }) => command.needsDiskSpace),
    buildForwarded: (terms) => buildForwardedRequest({ ...slotJob, commands }, terms),
  };
}

function extractStoredKeys({ command, argv }: JobCommand, database: number): readonly Buffer[] {
  const keys = extractKeys(command, argv);
  return database === 0 ? keys : keys.map((key) => toStoredKey(database, key));
}

function buildHistoryPositionReply(
  keys: readonly Buffer[],
  keyspace: TransactionKeyspace,
): readonly Reply[] {
  const { position } = keyspace;
  const hasMissingKey = keys.some((key) => keyspace.getRevision(key) === 0);
  return hasMissingKey && position !== undefined ? [bulk(position)] : [];
}

/**
 * Returns whether a watched key that is missing now has existed at some time since the given
 * position in the slot's change history.
 */
function wasCreatedAndDeleted(
  { command, argv }: JobCommand,
  keyspace: TransactionKeyspace,
  position = '',
): boolean {
  if (position === '') return false;
  return extractKeys(command, argv).some(
    (key) => keyspace.getRevision(key) === 0 && keyspace.hadValueSince(position, key),
  );
}

function checkSize(what: string, size: number, limit: number): void {
  if (size > limit) throw overLimitError(what, size, limit);
}

function resolveCommand(argv: Argv): JobCommand {
  const command = findCommand(argv[0]);
  if (command?.kind === 'slot') return { command, argv };
  const name = argv[0]?.toString('latin1').toLowerCase() ?? '';
  throw new KvError(`this node does not know the command ${name}: it may be of an older version`, {
    code: 'KV_UNIMPLEMENTED',
    outcome: 'notApplied',
  });
}

function buildBlockingOptions(
  [step]: readonly JobCommand[],
  wait: WaitOptions,
  database: number,
): RedisJobRequest['job']['blocking'] {
  const { blocking } = step?.command ?? {};
  if (step === undefined || blocking === undefined) return undefined;
  const keys = extractStoredKeys(step, database).slice(0, blocking.keysMax);
  const isEmpty = ([reply]: readonly Reply[]): boolean => reply !== undefined && isNil(reply);
  return { ...wait, timeoutMs: wait.ms, keys, type: blocking.type, isEmpty };
}

async function executeJobCommands(
  steps: readonly JobCommand[],
  keyspace: TransactionKeyspace,
  { expected = [], watchedAt = [], version }: SlotJob,
  bytesMax: number,
): Promise<readonly Reply[]> {
  const replies: Reply[] = [];
  let bytes = 0;
  for (const [index, step] of steps.entries()) {
    const reply = await executeHandler(step, keyspace);
    const expectedReply = expected[index];
    if (expectedReply !== undefined && !encodeReply(reply, version).equals(expectedReply)) break;
    if (wasCreatedAndDeleted(step, keyspace, watchedAt[index])) break;
    replies.push(reply);
    // The total size is limited, because a transaction could repeat one large value ten thousand
    // times in its replies.
    bytes += estimateReplyBytes(reply);
    checkSize('size of the replies in bytes', bytes, bytesMax);
    const wireBytesMax = getReplyBytesMax(extractKeys(step.command, step.argv).length);
    checkSize(
      'size of the reply in bytes',
      estimateReplyBytes(reply, wireElementBytes),
      wireBytesMax,
    );
  }
  return replies;
}

/** The approximate RESP framing of one element: its length prefix and line endings. */
const wireElementBytes = 8;

/**
 * Returns the size limit of one command's reply. The limit grows with the number of keys, so that
 * the reply can hold each key's value about once, but not one value repeated thousands of times.
 */
function getReplyBytesMax(keys: number): number {
  return (6 + 2 * keys) * MiB;
}

async function executeHandler(
  { command, argv }: JobCommand,
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  try {
    return await command.execute(argv.slice(1), keyspace);
  } catch (cause) {
    // A command that throws one of these errors has changed nothing, so the job's other commands
    // still take effect.
    if (cause instanceof CommandError || cause instanceof WrongTypeError)
      return error(cause.message);
    throw cause;
  }
}

function buildForwardedRequest(
  {
    commands,
    expected = [],
    watchedAt = [],
    wantPosition = false,
    version,
    wait,
    database = 0,
  }: SlotJob,
  { mapVersion, onMapVersion }: ForwardingContext,
): ForwardedRequest<readonly Reply[]> {
  const signal = wait?.signal;
  const waitId = signal === undefined ? noWaitId : randomBytes(waitIdBytes);
  return {
    path: rpc.command.path,
    blocking: signal && {
      signal,
      encodeUnblockRequest: () => rpc.command.request.encode({ endWaitId: waitId }),
    },
    encodeRequest: () =>
      rpc.command.request.encode({
        header: { mapVersion },
        commands: commands.map((argv) => ({ words: [...argv] })),
        protocol: version,
        database,
        expected: [...expected],
        watchedAt: [...watchedAt],
        wantPosition,
        ...(wait === undefined ? {} : { waitMs: wait.ms, waitedMs: wait.waitedMs, waitId }),
      }),
    decodeReply: (bytes) => {
      const { header, replies = [] } = rpc.command.reply.decode(bytes);
      onMapVersion(header?.mapVersion);
      return replies.map((encoded) => ({ kind: 'encoded', bytes: encoded }));
    },
  };
}

/**
 * Decodes a job that another node has forwarded. Aborting `signal` ends the wait of a blocking
 * command.
 */
export function decodeSlotJob(request: CommandRequest, signal?: AbortSignal): SlotJob {
  const { commands = [], protocol, expected = [], waitMs = 0, waitedMs = 0 } = request;
  const { watchedAt = [], wantPosition = false, database = 0 } = request;
  return {
    database,
    expected,
    watchedAt,
    wantPosition,
    wait: waitMs === 0 ? undefined : { ms: waitMs, waitedMs, signal },
    commands: commands.map(({ words: argv = [] }) => argv.map((arg) => Buffer.from(arg))),
    version: protocol === 3 ? 3 : 2,
  };
}
