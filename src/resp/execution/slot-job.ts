/**
 * Describes a job: a single command, a batch of pipelined commands, or a transaction, which the leader of
 * its first key executes atomically. The keys must share a slot, except on the plain port
 * (see choose-path.ts). This file also encodes and decodes the description, for a job whose
 * leader is another node.
 */
import type { StaleLevel } from '../../shard/reads/read-gate.js';
import { randomBytes } from 'node:crypto';
import type { CommandRequest } from '../../../proto/messages.js';
import type { KeyGrant } from '../../auth/access.js';
import { noBytes } from '../../runtime/bytes.js';
import { recordValueBytesMax } from '../../config/limits.js';
import type {
  ForwardedRequest,
  ForwardingContext,
} from '../../router/forwarding/forwarded-request.js';
import { rpc } from '../../wire/rpc.js';
import type { PlainPort } from '../definition/command.js';
import type { Argv } from '../protocol/arguments.js';
import type { Reply, RespVersion } from '../protocol/reply.js';
import { scriptsNeeded, SentCommands } from './forwarded-scripts.js';
import type { SessionTicket } from './job-sessions.js';
import type { JobCommands } from './job-commands.js';

export interface SlotJob {
  readonly commands: readonly Argv[];
  /** Set if the commands have already been looked up. */
  readonly resolved?: JobCommands;
  /** Set if the commands have already been encoded for forwarding. */
  readonly encoded?: { readonly bytes: Buffer; readonly cachedScripts: number[] } | undefined;
  /** The database in which the commands name their keys. The default is 0. */
  readonly database?: number;
  /** In database 0, a script that declares no key executes in the slot of this key. */
  readonly startKey?: Uint8Array | undefined;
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
  /**
   * True if a job that has run all its commands appends a change report, for client-side caching. A job
   * with a script then also appends the undeclared keys that it has read.
   */
  readonly wantChanges?: boolean;
  readonly version: RespVersion;
  /** The wait parameters, if the job consists of one blocking command. */
  readonly wait?: WaitOptions | undefined;
  /** Replaces the default timeout of a job that does not block. */
  readonly timeoutMs?: number;
  /** `executeSlotJob` sets this for a client of the plain port. */
  readonly plainPort?: PlainPort | undefined;
  /** True if the job is forwarded with the hashes of its scripts instead of their sources. */
  readonly sendsHashes?: boolean;
  /** True if the leader should try a one-phase commit instead of the forwarded job. */
  readonly prefersOnePhase?: boolean;
  /** The job may read at this level if it only reads, stays in one slot and is not forwarded. */
  readonly staleLevel?: StaleLevel | undefined;
  /** Sent with the job if it is forwarded. */
  readonly session?: SessionTicket | undefined;
  /**
   * The 1-based position of the key that determines the coordinator and stores the receipt. The node of a
   * Redis client passes `choose`, and forwards the chosen position. For a gRPC client it is undefined.
   */
  readonly firstKey?: number | 'choose' | undefined;
}

export interface WaitOptions {
  /** The longest time for which the leader may keep the command blocked. */
  readonly ms: number;
  /** The time for which the client has already been blocked in earlier attempts. */
  readonly waitedMs: number;
  /** Returns how much of `ms` has passed. Without it, the time counts from the job's arrival. */
  readonly measureElapsedMs?: () => number;
  /** Aborting this signal ends the wait early. */
  readonly signal?: AbortSignal | undefined;
}

export const waitIdBytes = 16;

/** Returns at least 1, because a forwarded wait of 0 ms means that the command does not block. */
function findRemainingMs({ ms, measureElapsedMs }: WaitOptions): number {
  return Math.max(1, Math.ceil(ms - (measureElapsedMs?.() ?? 0)));
}

export function buildForwardedRequest(
  {
    commands,
    expected = [],
    watchedAt = [],
    wantPosition = false,
    wantChanges = false,
    version,
    wait,
    database = 0,
    startKey,
    session,
    plainPort,
    sendsHashes = false,
    prefersOnePhase = false,
    firstKey,
    encoded,
  }: SlotJob,
  grant: KeyGrant | undefined,
  firstKeyIndex: number,
  { mapVersion, onMapVersion }: ForwardingContext,
): ForwardedRequest<readonly Reply[]> {
  const sent = new SentCommands(sendsHashes, encoded === undefined ? commands : []);
  const tail = (encoded?.bytes.length ?? 0) > recordValueBytesMax ? encoded?.bytes : undefined;
  const addEncoded = (rest: Uint8Array): Uint8Array =>
    encoded === undefined || tail !== undefined ? rest : Buffer.concat([rest, encoded.bytes]);
  const signal = wait?.signal;
  const waitId = signal === undefined ? noBytes : randomBytes(waitIdBytes);
  return {
    path: rpc.command.path,
    tail,
    blocking: signal && {
      signal,
      encodeUnblockRequest: () => rpc.command.request.encode({ endWaitId: waitId }),
    },
    encodeRequest: () =>
      addEncoded(
        rpc.command.request.encode({
          header: { mapVersion },
          commands: sent.commands.map((argv) => ({ words: [...argv] })),
          // An inquiry runs no script, and a new leader must answer it whatever its cache holds.
          cachedScripts: session?.isInquiry === true ? [] : (encoded ?? sent).cachedScripts,
          protocol: version,
          database,
          expected: [...expected],
          watchedAt: [...watchedAt],
          wantPosition,
          wantChanges,
          grant: grant && { user: grant.user, read: [...grant.read], write: [...grant.write] },
          startKey: startKey ?? noBytes,
          session: session && {
            firstKeyPosition: firstKey === undefined ? 0 : firstKeyIndex + 1,
            prefersOnePhase,
            ...session,
          },
          plainPort,
          ...(wait === undefined
            ? {}
            : { waitMs: findRemainingMs(wait), waitedMs: wait.waitedMs, waitId }),
        }),
      ),
    decodeReply: (bytes) => {
      const { header, replies = [], needsScripts = false } = rpc.command.reply.decode(bytes);
      onMapVersion(header?.mapVersion);
      if (needsScripts && sendsHashes) return scriptsNeeded;
      return replies.map((reply) => ({ kind: 'encoded', bytes: reply }));
    },
  };
}

/**
 * Decodes a job that another node has forwarded. Aborting `signal` ends the wait of a blocking
 * command.
 */
export function decodeSlotJob(
  request: CommandRequest,
  commands: readonly Argv[],
  signal?: AbortSignal,
): SlotJob {
  const { protocol, expected = [], waitMs = 0, waitedMs = 0 } = request;
  const { watchedAt = [], wantPosition = false, database = 0, plainPort } = request;
  return {
    database,
    plainPort: plainPort
      ? {
          allowsAnyKeys: plainPort.allowsAnyKeys === true,
          defaultDatabase: plainPort.defaultDatabase ?? 0,
        }
      : undefined,
    firstKey: request.session?.firstKeyPosition || undefined,
    prefersOnePhase: request.session?.prefersOnePhase === true,
    startKey: request.startKey?.length ? request.startKey : undefined,
    expected,
    watchedAt,
    wantPosition,
    wantChanges: request.wantChanges === true,
    wait: waitMs === 0 ? undefined : { ms: waitMs, waitedMs, signal },
    commands,
    version: protocol === 3 ? 3 : 2,
  };
}
