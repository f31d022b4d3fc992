/**
 * Turns Redis commands into a job, which the leader of its first key executes atomically. The keys
 * must share a slot, except on the plain port from cluster level 5 (see choose-path.ts).
 *
 * A job holds a single command, a batch of pipelined commands, or a transaction. The job calls the
 * commands' handlers if this node is the leader. Otherwise the job is encoded and forwarded to the
 * leader.
 */
import { randomBytes } from 'node:crypto';
import type { CommandRequest } from '../../../proto/messages.js';
import { allPermissions, type KeyGrant, type UserPermissions } from '../../auth/access.js';
import { noBytes } from '../../runtime/bytes.js';
import { ClusterFeatures } from '../../config/level.js';
import {
  type ApiLimits,
  defaultRequestBytesMax,
  recordValueBytesMax,
} from '../../config/limits.js';
import { invalid } from '../../runtime/errors.js';
import { checkKey, isValidKey, overLimitError } from '../../router/messages/convert.js';
import type {
  ForwardedRequest,
  ForwardingContext,
} from '../../router/forwarding/forwarded-request.js';
import { ReplyReservation } from '../../router/memory/reply-memory.js';
import type { BlockingOptions } from '../../shard/executor/blocked-jobs.js';
import {
  checkFieldExpiryLevel,
  expireDueFields,
} from '../../shard/values/field-expiry/expire-fields.js';
import { WrongTypeError, type TransactionKeyspace } from '../../shard/values/keyspace.js';
import { rewriteSparseCollections } from '../../shard/values/sparse-collections.js';
import { ElementBudget } from '../../shard/values/stored-elements.js';
import { getDatabasePrefix } from '../../slots/databases.js';
import { slotOf } from '../../slots/slot.js';
import { rpc } from '../../wire/rpc.js';
import {
  extractKeys,
  type CommandContext,
  type JobContext,
  type JobHost,
  type PlainPort,
} from '../definition/command.js';
import type { Argv } from '../protocol/arguments.js';
import { CommandError } from '../protocol/errors.js';
import {
  bulk,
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
import { Outbox } from '../pubsub/outbox.js';
import { stopwatch } from '../scripts/lua-interpreter.js';
import { beginChangeReport, decodeChangeReport } from '../tracking/change-report.js';
import { findReach } from './choose-path.js';
import { scriptsNeeded, SentCommands } from './forwarded-scripts.js';
import { allowsAnyKeys } from '../definition/plain-port.js';
import { countKeyLookups } from '../definition/key-lookups.js';
import { attachSession, executeExactlyOnce, type SessionTicket } from './job-sessions.js';
import { createWorkMeter, type RedisJobRequest } from '../store/store.js';
import { requireWithinBudget, upgradeRemedy } from '../../config/job-budget.js';
import { lightJob } from '../../shard/executor/job-size.js';
import { cheapStepUnits } from '../../shard/values/work-meter.js';
import { RebuildNeededError } from './restart.js';
import { JobCommands, type JobCommand } from './job-commands.js';
import { encodeCommands } from '../protocol/large-requests.js';
import { measureArgv } from '../protocol/command-reader.js';

/** What the handlers of one run of a job work on. */
interface JobRun {
  readonly keyspace: TransactionKeyspace;
  readonly job: JobContext;
  readonly reservation: ReplyReservation | undefined;
  /** True while nothing that the job does or reports depends on the old state of its keys. */
  isBlind: boolean;
}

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
  /** True if a job that has run all its commands appends a change report, for client-side caching. */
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
  /** Sent with the job if it is forwarded. */
  readonly session?: SessionTicket | undefined;
  /**
   * The 1-based position of the key that determines the coordinator and stores the receipt. From
   * cluster level 6, the client's node passes `choose`, and forwards the chosen position. If this is
   * undefined, every node derives the key as at level 5.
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
/**
 * A job with fewer keys than this is coordinated by the shard of its first key. At cluster level 5,
 * commands are counted instead of keys; see `findFirstKey`.
 */
const longJobLengthMin = 5;
/** A command with more arguments is assumed to be heavy, which saves a first attempt as a light job. */
const lightArgumentsMax = 10_000;

/**
 * Executes a client's commands atomically on the leader of their first key, and returns their replies.
 * Throws or rejects with KvError.
 */
export function executeSlotJob(
  slotJob: SlotJob,
  context: CommandContext,
): Promise<readonly Reply[]> {
  if (slotJob.encoded === undefined && isLargeRequest(slotJob))
    return prepareLargeJob(slotJob, context).then((job) => executeSlotJob(job, context));
  return context.client.tracking.settings === undefined
    ? sendJob(slotJob, context)
    : sendTrackedJob(slotJob, context);
}

function isLargeRequest({ commands }: SlotJob): boolean {
  const count = commands.reduce((sum, { length }) => sum + length, 0);
  return (
    count > lightArgumentsMax ||
    commands.reduce((sum, argv) => sum + measureArgv(argv), 0) > recordValueBytesMax
  );
}

/** Looks up and encodes the commands in advance, because the router cannot yield while it sends a job. */
async function prepareLargeJob(slotJob: SlotJob, context: CommandContext): Promise<SlotJob> {
  const { sendsHashes = context.features.has('scriptHashes') } = slotJob;
  const work = createWorkMeter(context.store);
  const [resolved, sent] = [new JobCommands(slotJob.database), new SentCommands(sendsHashes)];
  await work.pause();
  await work.forEach(slotJob.commands, (argv) => {
    resolved.add(argv);
    sent.add(argv);
    work.charge(argv.length * cheapStepUnits);
  });
  const bytes = await encodeCommands(sent.commands, work);
  return {
    ...slotJob,
    sendsHashes,
    resolved,
    encoded: { bytes, cachedScripts: sent.cachedScripts },
  };
}

/** Sends a job of a client that caches keys, and tells its tracking what the job has changed. */
async function sendTrackedJob(
  slotJob: SlotJob,
  context: CommandContext,
): Promise<readonly Reply[]> {
  const { commands, database = 0, wait } = slotJob;
  const { steps, keys } = slotJob.resolved ?? new JobCommands(database, commands);
  if (!steps.some(({ command }) => command.flags.includes('write')))
    return sendJob(slotJob, context);
  const { tracking } = context.client;
  const endWrite = tracking.beginWrite(keys, wait !== undefined);
  let replies: readonly Reply[] = [];
  try {
    replies = await sendJob({ ...slotJob, wantChanges: true }, context);
    return replies.slice(0, commands.length);
  } finally {
    endWrite?.(decodeChangeReport(replies[commands.length]));
  }
}

function sendJob(slotJob: SlotJob, context: CommandContext): Promise<readonly Reply[]> {
  const { store, client } = context;
  const getPermissions = (): UserPermissions => client.login.getPermissions() ?? allPermissions;
  const origin = { host: context, getPermissions };
  const plainPort = describePlainPort(context);
  const { sendsHashes = context.features.has('scriptHashes') } = slotJob;
  // The level is read once, because an inquiry must look where its job stores the receipt (D286).
  const firstKey = context.features.has('chosenFirstKey') ? ('choose' as const) : undefined;
  const build = (session?: SessionTicket): RedisJobRequest => {
    const wait = session?.isInquiry === true ? undefined : slotJob.wait;
    const job = Object.assign({}, slotJob, { wait, plainPort, session, sendsHashes, firstKey });
    const request = buildJobRequest(job, store.limits, origin);
    if (request.isRead && wait === undefined)
      return Object.assign(request, { isAbandoned: () => client.socket.destroyed });
    return session?.isInquiry === true ? attachSession(request, session, job.version) : request;
  };
  const hasReceipt = plainPort?.allowsAnyKeys === true || (slotJob.database ?? 0) > 0;
  const replies = hasReceipt ? executeExactlyOnce(store, build) : store.executeJob(build());
  return replies.catch(async (cause: unknown) => {
    if (!(cause instanceof RebuildNeededError)) throw cause;
    const job = { ...slotJob, ...cause.changes };
    const isEncodingStale = job.encoded !== undefined && job.sendsHashes !== sendsHashes;
    return sendJob(isEncodingStale ? await prepareLargeJob(job, context) : job, context);
  });
}

function describePlainPort(context: CommandContext): PlainPort | undefined {
  if (context.cluster !== undefined) return undefined;
  return { allowsAnyKeys: allowsAnyKeys(context), defaultDatabase: context.defaultDatabase ?? 0 };
}

/** The node that builds a job, and the user for whom it does so. */
export interface JobOrigin {
  readonly host: JobHost;
  /** Returns undefined if the permissions are unknown. Called only for a job that needs them. */
  readonly getPermissions: () => UserPermissions | undefined;
}

/**
 * Builds the request that executes a job locally or forwards it. Throws KvError for an unknown command
 * or too many keys.
 */
export function buildJobRequest(
  slotJob: SlotJob,
  limits: ApiLimits,
  { host, getPermissions }: JobOrigin,
): RedisJobRequest {
  const { database = 0, resolved = new JobCommands(database, slotJob.commands) } = slotJob;
  const { steps } = resolved;
  const loadsKeys = steps.some(({ command }) =>
    command.kind === 'slot' ? command.loadsKeys : !command.publishes,
  );
  const permissions = loadsKeys ? getPermissions() : undefined;
  const startKey = database === 0 ? slotJob.startKey : getDatabasePrefix(database);
  const needsStartKey = resolved.keys.length === 0 && loadsKeys && startKey !== undefined;
  const keys = needsStartKey ? [Buffer.from(startKey)] : resolved.keys;
  checkKeyCount(keys.length, limits, host);
  const blocking = slotJob.wait && buildBlockingOptions(resolved, slotJob.wait);
  const reach = findReach(steps, database, slotJob.plainPort?.allowsAnyKeys === true);
  const first = reach === 'oneSlot' ? 0 : findFirstKey(slotJob, steps, keys);
  const reservation =
    host.replyMemory &&
    new ReplyReservation(host.replyMemory, limits.largeReplyBytesMax, slotJob.wait?.signal);
  let job: JobContext | undefined;
  let wasBlind = false;
  let appendReport: (() => void) | undefined;
  return {
    job: {
      keys: first === 0 ? keys : keys.slice(first).concat(keys.slice(0, first)),
      canRestartInRound: true,
      isHeavy: blocking === undefined && isHeavy(steps, keys),
      hasWrittenBlindly: () => wasBlind,
      loadsKeys,
      listValueKeys: () => resolved.valueKeys,
      execute: async (keyspace) => {
        // Each run has its own outbox, so the messages of an earlier run are dropped (rule D112).
        job = createJobContext(slotJob, host, permissions, limits);
        keyspace.features = ClusterFeatures.at(host.features.level);
        const run = { keyspace, job, reservation, isBlind: false };
        const endReport =
          slotJob.wantChanges === true ? await beginChangeReport(keys, keyspace) : undefined;
        const replies = await runJob(blocking?.findWaitingSteps?.() ?? steps, run, slotJob, limits);
        wasBlind = run.isBlind;
        checkChangedKeys(keys, keyspace, limits);
        checkFieldExpiryLevel(keyspace, host.features);
        const buildReport =
          endReport && replies.length === steps.length ? await endReport() : undefined;
        appendReport = buildReport && (() => replies.push(buildReport()));
        if (slotJob.wantPosition === true)
          replies.push(...buildHistoryPositionReply(keys, keyspace));
        return replies;
      },
      onCommitted: (position) => {
        job?.outbox.send(position);
        appendReport?.();
      },
      isExclusive: slotJob.watchedAt?.some((position) => position !== '') === true,
      blocking,
    },
    timeoutMs: slotJob.timeoutMs,
    waitForRelay: () => job?.outbox.waitForRelay(),
    reach,
    reservation,
    // Only the leader keeps blocked jobs, even those that only read.
    isRead:
      blocking === undefined && steps.every(({ command }) => command.flags.includes('readonly')),
    growsData: steps.some(({ command }) => command.kind === 'slot' && command.needsDiskSpace),
    buildForwarded: (terms) => buildForwardedRequest(slotJob, permissions?.grant, first, terms),
  };
}

function createJobContext(
  { plainPort }: SlotJob,
  { broker, notifier, info, peers }: JobHost,
  permissions: UserPermissions | undefined,
  limits: ApiLimits,
): JobContext {
  const outbox = new Outbox(broker, notifier, limits.redisRequestBytesMax);
  return { permissions, limits, plainPort, scripts: plainPort && peers?.scripts, info, outbox };
}

/** Throws KvError if a job declares too many keys. */
function checkKeyCount(count: number, limits: ApiLimits, host: JobHost): void {
  if (count <= limits.batchLengthMax) return;
  checkSize('number of keys', count, limits.redisArgumentsMax, '--batch-length-max');
  if (!host.features.has('largeCommits'))
    throw overLimitError(
      'number of keys',
      count,
      limits.batchLengthMax,
      `raise --batch-length-max, ${upgradeRemedy}`,
    );
}

function isHeavy(steps: readonly JobCommand[], keys: readonly Buffer[]): boolean {
  // A light job commits in one log entry, whose read set lists every key that the job names, even one
  // that exceeds the key size limit. If the names would not fit, the job must commit in pieces.
  if (measureArgv(keys) > defaultRequestBytesMax) return true;
  return keys.length > lightJob.keys || steps.some(({ argv }) => argv.length > lightArgumentsMax);
}

/**
 * Returns the index of the key that picks the coordinator. In a long job, that is the key with the lowest
 * hash slot, so that such jobs mostly share a coordinator and its rounds. With different coordinators,
 * their rounds would often conflict. The choice ignores the slot map, so a retry finds its receipt.
 */
function findFirstKey(
  { firstKey }: SlotJob,
  steps: readonly JobCommand[],
  keys: readonly Buffer[],
): number {
  if (typeof firstKey === 'number') {
    if (firstKey > keys.length) throw invalid(`the commands have no key number ${firstKey}`);
    return firstKey - 1;
  }
  const command = steps[0]?.command;
  // A blocking command waits at the leader of its own first key, in one queue with similar commands.
  const mayBlock = command?.kind === 'slot' && command.blocking !== undefined;
  const { length } = firstKey === 'choose' && !mayBlock ? keys : steps;
  if (length < longJobLengthMin) return 0;
  const slots = keys.map((key) => slotOf(key));
  return slots.reduce((best, slot, n) => (slot < (slots[best] ?? slot) ? n : best), 0);
}

/** Runs a job's commands once, in their database. Rejects with KvError if they exceed a limit. */
async function runJob(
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
  try {
    replies = await executeJobCommands(steps, run, slotJob, limits.largeReplyBytesMax);
  } finally {
    keyspace.database = 0;
    if (reads !== undefined) reads.reservation = undefined;
  }
  // A blocking command that starts to wait has no reply yet, so it releases its reply memory.
  if (slotJob.wait !== undefined && replies.every(isNil)) reservation?.release();
  // A job with a large reply ends its batch. A batch runs again if one of its jobs gets no reply
  // memory, so each later job could otherwise make this one repeat its work.
  if (reservation !== undefined && reservation.bytes > 0) keyspace.chargeMemory(Infinity);
  keyspace.chargeMemory(job.outbox.bytes);
  checkSize(
    'size of a value in bytes',
    keyspace.findLongestStringBytes(),
    limits.redisStringBytesMax,
    '--value-bytes-max',
  );
  return rewriteSparseCollections(keyspace)?.then(() => replies) ?? replies;
}

/**
 * Throws KvError if a job has changed an empty or oversized key (rule D234). Any command may name
 * such a key, and finds it absent.
 */
function checkChangedKeys(
  keys: readonly Buffer[],
  keyspace: TransactionKeyspace,
  limits: ApiLimits,
): void {
  for (const key of keys)
    if (!isValidKey(key, limits) && keyspace.getRevision(key) < 0) checkKey(key, limits);
}

function isBlindWrite({ command, argv }: JobCommand): boolean {
  const operations = command.kind === 'slot' ? command.toWriteOperations?.(argv) : undefined;
  return operations?.every(({ kind }) => kind === 'put') === true;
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
async function wasCreatedAndDeleted(
  { command, argv }: JobCommand,
  keyspace: TransactionKeyspace,
  position: string,
): Promise<boolean> {
  const keys = extractKeys(command, argv);
  for (let at = 0; at < keys.length; at += lightJob.keys) {
    const answers = keys
      .slice(at, at + lightJob.keys)
      .map(async (key) => keyspace.getRevision(key) === 0 && keyspace.hadValueSince(position, key));
    if ((await Promise.all(answers)).includes(true)) return true;
    await keyspace.work.yieldIfDue(answers.length);
  }
  return false;
}

function checkSize(what: string, size: number, limit: number, remedy: string): void {
  if (size > limit) throw overLimitError(what, size, limit, remedy);
}

interface JobBlocking extends BlockingOptions<readonly Reply[]> {
  /** Returns the steps of a blocking stream read, whose handler changes once the job has been blocked. */
  readonly findWaitingSteps?: () => readonly JobCommand[];
}

function buildBlockingOptions(
  { steps: [step], keys }: JobCommands,
  wait: WaitOptions,
): JobBlocking | undefined {
  const blocking = step?.command.kind === 'slot' ? step.command.blocking : undefined;
  if (step === undefined || blocking === undefined) return undefined;
  const { argv } = step;
  let hasBlocked = wait.waitedMs > 0;
  const isEmpty = ([reply]: readonly Reply[]): boolean => {
    const mustBlock = reply !== undefined && isNil(reply);
    hasBlocked ||= mustBlock;
    return mustBlock;
  };
  const { ms: timeoutMs, waitedMs, signal, measureElapsedMs } = wait;
  const options = { timeoutMs, waitedMs, signal, measureElapsedMs, type: blocking.type, isEmpty };
  if (blocking.type !== 'stream') return { keys: keys.slice(0, blocking.keysMax), ...options };
  return {
    ...options,
    keys,
    isReady: blocking.createReadinessCheck(argv, keys),
    findWaitingSteps: () => [{ ...step, execute: hasBlocked ? blocking.resume : blocking.begin }],
  };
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
    run.reservation?.require(bytes);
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

/** Returns at least 1, because a forwarded wait of 0 ms means that the command does not block. */
function findRemainingMs({ ms, measureElapsedMs }: WaitOptions): number {
  return Math.max(1, Math.ceil(ms - (measureElapsedMs?.() ?? 0)));
}

function buildForwardedRequest(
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
