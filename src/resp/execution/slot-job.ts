/**
 * Turns Redis commands on one slot into a job for the optimistic executor on that slot's leader.
 *
 * A job is atomic, and holds a single command, a batch of pipelined commands, or a transaction. The
 * job calls the commands' handlers if this node is the leader. Otherwise the job is encoded and
 * forwarded to the leader.
 */
import { randomBytes } from 'node:crypto';
import type { CommandRequest } from '../../../proto/messages.js';
import { MiB } from '../../bytes.js';
import type { ApiLimits } from '../../config/limits.js';
import { KvError } from '../../errors.js';
import { overLimit } from '../../router/convert.js';
import type { Onward, OnwardTerms } from '../../router/forwarded-request.js';
import { WrongType, type Keyspace } from '../../shard/values/keyspace.js';
import { rpc } from '../../wire/rpc.js';
import {
  CommandError,
  keysOf,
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
  replyBytes,
  type Reply,
  type RespVersion,
} from '../protocol/reply.js';
import type { WorkParts } from './store.js';

interface Step {
  readonly command: SlotCommand;
  readonly words: Argv;
}

export interface SlotWork {
  readonly commands: readonly Argv[];
  /**
   * The encoded replies that the first commands must produce, which is how EXEC checks its WATCH
   * commands. The job stops at the first mismatch, and returns no reply for that command.
   */
  readonly expected?: readonly Uint8Array[];
  /**
   * For each entry of `expected`, the slot position that its WATCH recorded, or ''. A missing key
   * must not have existed since that position.
   */
  readonly watchedAt?: readonly string[];
  /** Set by WATCH. If a key is missing, the job appends the slot's position as an extra reply. */
  readonly wantPosition?: boolean;
  readonly version: RespVersion;
  /** The wait parameters, if the job consists of one blocking command. */
  readonly wait?: Wait | undefined;
}

export interface Wait {
  /** The longest time for which the leader may keep the command blocked. */
  readonly ms: number;
  /** The time for which the client has already been blocked in earlier attempts. */
  readonly waitedMs: number;
  /** Aborting this signal ends the wait early. */
  readonly signal?: AbortSignal | undefined;
}

export const waitIdBytes = 16;
const noId = new Uint8Array();

/** Executes the commands atomically on the leader of their slot, and returns their replies. Throws or rejects with KvError. */
export function executeSlotJob(
  slotWork: SlotWork,
  store: CommandContext['store'],
): Promise<readonly Reply[]> {
  return store.perform(workRequest(slotWork, store.limits));
}

/**
 * Builds the request that executes a job locally or forwards it. Throws KvError for an unknown
 * command or too many keys.
 */
export function workRequest(slotWork: SlotWork, limits: ApiLimits): WorkParts {
  const steps = slotWork.commands.map(stepOf);
  const commands = steps.map(({ command, words }) => command.rewriteForLeader?.(words) ?? words);
  const keys = steps.flatMap(({ command, words }) => keysOf(command, words));
  checkSize('number of keys', keys.length, limits.batchLengthMax);
  return {
    work: {
      keys,
      act: async (keyspace) => {
        const replies = await actAll(steps, keyspace, slotWork, limits.largeReplyBytesMax);
        checkSize('size of a value in bytes', keyspace.longestString(), limits.valueBytesMax);
        return slotWork.wantPosition === true
          ? [...replies, ...positionOf(keys, keyspace)]
          : replies;
      },
      isExclusive: slotWork.watchedAt?.some((position) => position !== '') === true,
      patience: slotWork.wait && patienceOf(steps, slotWork.wait),
    },
    isRead: steps.every(({ command }) => command.flags.includes('readonly')),
    grows: steps.some(({ command }) => command.needsDiskSpace),
    onward: (terms) => onward({ ...slotWork, commands }, terms),
  };
}

function positionOf(keys: readonly Buffer[], keyspace: Keyspace): readonly Reply[] {
  const { position } = keyspace;
  const hasAbsent = keys.some((key) => keyspace.revisionOf(key) === 0);
  return hasAbsent && position !== undefined ? [bulk(position)] : [];
}

/**
 * Returns whether a watched key that is missing now has existed at some time since the given
 * position.
 */
function cameAndWent({ command, words }: Step, keyspace: Keyspace, position = ''): boolean {
  if (position === '') return false;
  return keysOf(command, words).some(
    (key) => keyspace.revisionOf(key) === 0 && keyspace.hadValueSince(position, key),
  );
}

function checkSize(what: string, size: number, limit: number): void {
  if (size > limit) throw overLimit(what, size, limit);
}

function stepOf(words: Argv): Step {
  const command = findCommand(words[0]);
  if (command?.kind === 'slot') return { command, words };
  const name = words[0]?.toString('latin1').toLowerCase() ?? '';
  throw new KvError(`this node does not know the command ${name}: it may be of an older version`, {
    code: 'KV_UNIMPLEMENTED',
    outcome: 'notApplied',
  });
}

function patienceOf([step]: readonly Step[], wait: Wait): WorkParts['work']['patience'] {
  const { blocking } = step?.command ?? {};
  if (step === undefined || blocking === undefined) return undefined;
  const keys = keysOf(step.command, step.words).slice(0, blocking.keysMax);
  const isEmpty = ([reply]: readonly Reply[]): boolean => reply !== undefined && isNil(reply);
  return { ...wait, keys, type: blocking.type, isEmpty };
}

async function actAll(
  steps: readonly Step[],
  keyspace: Keyspace,
  { expected = [], watchedAt = [], version }: SlotWork,
  bytesMax: number,
): Promise<readonly Reply[]> {
  const replies: Reply[] = [];
  let bytes = 0;
  for (const [at, step] of steps.entries()) {
    const reply = await act(step, keyspace);
    const wanted = expected[at];
    if (wanted !== undefined && !encodeReply(reply, version).equals(wanted)) break;
    if (cameAndWent(step, keyspace, watchedAt[at])) break;
    replies.push(reply);
    // The total size is limited, because a transaction could repeat one large value ten thousand
    // times in its replies.
    bytes += replyBytes(reply);
    checkSize('size of the replies in bytes', bytes, bytesMax);
    const sentMax = sentBytesMax(keysOf(step.command, step.words).length);
    checkSize('size of the reply in bytes', replyBytes(reply, sentElementBytes), sentMax);
  }
  return replies;
}

/** The approximate RESP framing of one element: its length prefix and line endings. */
const sentElementBytes = 8;

/**
 * Returns the size limit of one command's reply. The limit allows each key's value about once, but
 * not one value repeated ten thousand times.
 */
function sentBytesMax(keys: number): number {
  return (6 + 2 * keys) * MiB;
}

async function act({ command, words }: Step, keyspace: Keyspace): Promise<Reply> {
  try {
    return await command.execute(words.slice(1), keyspace);
  } catch (problem) {
    // A command that throws one of these errors has changed nothing, so the job's other commands
    // still take effect.
    if (problem instanceof CommandError || problem instanceof WrongType)
      return error(problem.message);
    throw problem;
  }
}

function onward(
  { commands, expected = [], watchedAt = [], wantPosition = false, version, wait }: SlotWork,
  { mapVersion, onMapVersion }: OnwardTerms,
): Onward<readonly Reply[]> {
  const signal = wait?.signal;
  const waitId = signal === undefined ? noId : randomBytes(waitIdBytes);
  return {
    path: rpc.command.path,
    blocking: signal && {
      signal,
      endRequest: () => rpc.command.request.encode({ endWaitId: waitId }),
    },
    request: () =>
      rpc.command.request.encode({
        header: { mapVersion },
        commands: commands.map((words) => ({ words: [...words] })),
        protocol: version,
        expected: [...expected],
        watchedAt: [...watchedAt],
        wantPosition,
        ...(wait === undefined ? {} : { waitMs: wait.ms, waitedMs: wait.waitedMs, waitId }),
      }),
    result: (bytes) => {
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
export function slotWorkOf(request: CommandRequest, signal?: AbortSignal): SlotWork {
  const { commands = [], protocol, expected = [], waitMs = 0, waitedMs = 0 } = request;
  const { watchedAt = [], wantPosition = false } = request;
  return {
    expected,
    watchedAt,
    wantPosition,
    wait: waitMs === 0 ? undefined : { ms: waitMs, waitedMs, signal },
    commands: commands.map(({ words = [] }) => words.map((word) => Buffer.from(word))),
    version: protocol === 3 ? 3 : 2,
  };
}
