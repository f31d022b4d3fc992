/** Commands on the values of one slot as one piece of work, for the leader of the slot. */
import { randomBytes } from 'node:crypto';
import type { CommandRequest } from '../../../proto/messages.js';
import { MiB } from '../../bytes.js';
import type { ApiLimits } from '../../config/limits.js';
import { KvError } from '../../errors.js';
import { overLimitError } from '../../router/convert.js';
import type { ForwardedRequest, ForwardingContext } from '../../router/forwarded-request.js';
import { WrongTypeError, type Keyspace } from '../../shard/values/keyspace.js';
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
  /** Encoded replies that the first commands must have. One with another reply is the end, and has none. */
  readonly expected?: readonly Uint8Array[];
  /** For each of `expected`, the position that its WATCH got, or ''. Keys without a value must have had none since. */
  readonly watchedAt?: readonly string[];
  /** For WATCH: if a key has no value, a further reply has the position of the slot. */
  readonly wantPosition?: boolean;
  readonly version: RespVersion;
  /** For one command that waits for a value. */
  readonly wait?: Wait | undefined;
}

export interface Wait {
  /** How long the leader may keep it. */
  readonly ms: number;
  /** How long the client has waited before. */
  readonly waitedMs: number;
  /** Ends the wait early. */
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

/** Throws KvError for a command that this node does not know. */
export function workRequest(slotWork: SlotWork, limits: ApiLimits): WorkParts {
  const steps = slotWork.commands.map(stepOf);
  const commands = steps.map(({ command, words }) => command.rewriteForLeader?.(words) ?? words);
  const keys = steps.flatMap(({ command, words }) => keysOf(command, words));
  checkSize('number of keys', keys.length, limits.batchLengthMax);
  return {
    job: {
      keys,
      execute: async (keyspace) => {
        const replies = await actAll(steps, keyspace, slotWork, limits.largeReplyBytesMax);
        checkSize(
          'size of a value in bytes',
          keyspace.findLongestStringBytes(),
          limits.valueBytesMax,
        );
        return slotWork.wantPosition === true
          ? [...replies, ...positionOf(keys, keyspace)]
          : replies;
      },
      isExclusive: slotWork.watchedAt?.some((position) => position !== '') === true,
      blocking: slotWork.wait && patienceOf(steps, slotWork.wait),
    },
    isRead: steps.every(({ command }) => command.flags.includes('readonly')),
    growsData: steps.some(({ command }) => command.needsDiskSpace),
    buildForwarded: (terms) => onward({ ...slotWork, commands }, terms),
  };
}

function positionOf(keys: readonly Buffer[], keyspace: Keyspace): readonly Reply[] {
  const { position } = keyspace;
  const hasAbsent = keys.some((key) => keyspace.getRevision(key) === 0);
  return hasAbsent && position !== undefined ? [bulk(position)] : [];
}

/** Tells whether a key of a WATCH came and went since that position. */
function cameAndWent({ command, words }: Step, keyspace: Keyspace, position = ''): boolean {
  if (position === '') return false;
  return keysOf(command, words).some(
    (key) => keyspace.getRevision(key) === 0 && keyspace.hadValueSince(position, key),
  );
}

function checkSize(what: string, size: number, limit: number): void {
  if (size > limit) throw overLimitError(what, size, limit);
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

function patienceOf([step]: readonly Step[], wait: Wait): WorkParts['job']['blocking'] {
  const { blocking } = step?.command ?? {};
  if (step === undefined || blocking === undefined) return undefined;
  const keys = keysOf(step.command, step.words).slice(0, blocking.keysMax);
  const isEmpty = ([reply]: readonly Reply[]): boolean => reply !== undefined && isNil(reply);
  return { ...wait, timeoutMs: wait.ms, keys, type: blocking.type, isEmpty };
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
    // One value may stand in the replies ten thousand times.
    bytes += replyBytes(reply);
    checkSize('size of the replies in bytes', bytes, bytesMax);
    const sentMax = sentBytesMax(keysOf(step.command, step.words).length);
    checkSize('size of the reply in bytes', replyBytes(reply, sentElementBytes), sentMax);
  }
  return replies;
}

/** Line ends and the length of an element. */
const sentElementBytes = 8;

/** A command brings its keys' values about once: a client must not have one value sent ten thousand times. */
function sentBytesMax(keys: number): number {
  return (6 + 2 * keys) * MiB;
}

async function act({ command, words }: Step, keyspace: Keyspace): Promise<Reply> {
  try {
    return await command.execute(words.slice(1), keyspace);
  } catch (problem) {
    // Such a command has changed nothing, and the others stand.
    if (problem instanceof CommandError || problem instanceof WrongTypeError)
      return error(problem.message);
    throw problem;
  }
}

function onward(
  { commands, expected = [], watchedAt = [], wantPosition = false, version, wait }: SlotWork,
  { mapVersion, onMapVersion }: ForwardingContext,
): ForwardedRequest<readonly Reply[]> {
  const signal = wait?.signal;
  const waitId = signal === undefined ? noId : randomBytes(waitIdBytes);
  return {
    path: rpc.command.path,
    blocking: signal && {
      signal,
      encodeUnblockRequest: () => rpc.command.request.encode({ endWaitId: waitId }),
    },
    encodeRequest: () =>
      rpc.command.request.encode({
        header: { mapVersion },
        commands: commands.map((words) => ({ words: [...words] })),
        protocol: version,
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

/** What another node has passed on. `signal` ends its wait. */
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
