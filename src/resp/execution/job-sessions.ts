/**
 * Finds out whether a forwarded job took effect when its leader was lost.
 *
 * Applications that were written for one Redis server cannot handle UNKNOWN: a worker whose BRPOP
 * gets it has lost the element. So on the plain port, the leader stores the replies of a
 * forwarded job with its writes, in a receipt. If they do not arrive, this node sends an inquiry to
 * the next leader. The inquiry returns the receipt, or else stores an empty one, which stops the job
 * from taking effect later. The job can then safely run again.
 *
 * The lost leader may not have sent the messages of a script that it has committed. Sending them again
 * could double them, so the leader that answers from the receipt disconnects their subscribers instead.
 *
 *   receipt  = count u32, then each reply (length u32, bytes), [channels, if a script has published]
 *   channels = count u32, then each: is sharded u8, name (length u32, bytes)
 */
import { randomBytes } from 'node:crypto';
import type { CommandRequest } from '../../../proto/messages.js';
import type { ClusterFeatures } from '../../config/level.js';
import { ByteReader, ByteWriter } from '../../runtime/bytes.js';
import { sumBy } from '../../runtime/collections.js';
import { invalid, KvError } from '../../runtime/errors.js';
import { commandTimeoutError, commandTimeoutMs } from '../../router/calls/command-deadline.js';
import { isReplyLost } from '../../router/forwarding/delivery-errors.js';
import { receiptBytesMax } from '../../shard/executor/job-receipts.js';
import type { JobSession } from '../../shard/executor/job.js';
import { encodeReply, type Reply, type RespVersion } from '../protocol/reply.js';
import type { Channel } from '../pubsub/broker.js';
import type { ScriptChannels } from '../pubsub/script-channels.js';
import type { RedisJobRequest, Store } from '../store/store.js';
import { decodeOnePhaseReceipt } from './one-phase-replies.js';
import { RebuildNeededError } from './restart.js';
import { receiptLifetimeMs } from '../../shard/apply/fixed-limits.js';

const sessionIdBytes = 16;
/** The number of lost leaders after which a job or its inquiry fails with an unknown outcome. */
const attemptsMax = 4;
/** After this time, a missing receipt proves nothing, because it may have expired. */
const inquiryMsMax = receiptLifetimeMs - 10_000;

/** Identifies one run of a job. */
export interface SessionTicket {
  readonly id: Uint8Array;
  readonly sequence: number;
  /** True if the job must not run, and only its outcome is wanted. No replies mean no effect. */
  readonly isInquiry: boolean;
  /** The leader sets this if the receipt may wait in the shard's receipt buffer. */
  readonly mayBeBuffered?: boolean;
}

/** A request with the channels that its receipt must list. */
export type BuiltJobRequest = RedisJobRequest & { readonly channels: ScriptChannels };

type Replies = readonly Reply[];

type JobStore = Pick<Store, 'executeJob' | 'monotonicMs' | 'wallMs'>;

/**
 * The last tickets of the sessions without a job. Reuse keeps the stored sessions few. A session returns
 * here only when no attempt of its job can still arrive, because its next job may overwrite the receipt.
 */
const idleSessions: SessionTicket[] = [];

/** Returns the ticket of a forwarded job, if it has one. Throws KvError if that is malformed. */
export function decodeTicket(
  request: CommandRequest,
  features: ClusterFeatures,
): SessionTicket | undefined {
  const { session, database = 0, plainPort } = request;
  if (!session) return undefined;
  const { id, sequence = 0, isInquiry = false } = session;
  const hasReceipts = database > 0 || plainPort?.allowsAnyKeys === true;
  if (id?.length !== sessionIdBytes || !Number.isSafeInteger(sequence) || !hasReceipts)
    throw invalid(
      `a session needs an id of ${sessionIdBytes} bytes, and the plain port or a numbered database`,
    );
  // The receipt of an inquiry stops an attempt that may still arrive, so nothing may overwrite it.
  const mayBeBuffered = !isInquiry && features.has('receiptBuffer');
  return { id: Buffer.from(id), sequence, isInquiry, mayBeBuffered };
}

/** Makes a job store a receipt or, if the ticket is an inquiry, do nothing but that. */
export function attachSession(
  request: BuiltJobRequest,
  ticket: SessionTicket,
  version: RespVersion,
): RedisJobRequest {
  const session = toJobSession(ticket, version, request.channels);
  if (!ticket.isInquiry) return { ...request, job: { ...request.job, session } };
  // The receipt lies in the slot of the first key, so no other shard is needed.
  const job = { keys: request.job.keys.slice(0, 1), execute: () => Promise.resolve([]), session };
  return { ...request, job, reach: 'oneSlot', growsData: false };
}

/** Describes a ticket's session to the executor. A receipt without bytes stands for large replies. */
function toJobSession(
  ticket: SessionTicket,
  version: RespVersion,
  channels: ScriptChannels,
): JobSession<Replies> {
  return {
    id: ticket.id,
    sequence: ticket.sequence,
    mayBeBuffered: ticket.mayBeBuffered,
    encodeResult: (replies) => {
      const writer = new ByteWriter();
      writer.u32(replies.length);
      let size = 0;
      for (const reply of replies) {
        // Check the length before encoding, because copying a string of many megabytes would block the event loop.
        if (reply.kind === 'bulk' && reply.value.length > receiptBytesMax) return new Uint8Array();
        const encoded = encodeReply(reply, version);
        if ((size += encoded.length) > receiptBytesMax) return new Uint8Array();
        writer.lengthPrefixed(encoded);
      }
      const published = channels.list();
      if (sumBy(published, ({ channel }) => channel.length) > receiptBytesMax)
        return new Uint8Array();
      if (published.length > 0) encodeChannels(writer, published);
      const bytes = writer.finish();
      return bytes.length > receiptBytesMax ? new Uint8Array() : bytes;
    },
    decodeResult: (bytes) => {
      if (bytes.length === 0)
        throw new KvError('the reply was too large to keep', {
          code: 'KV_SESSION_FORGOTTEN',
          outcome: 'unknown',
        });
      const onePhaseReplies = decodeOnePhaseReceipt(bytes);
      if (onePhaseReplies !== undefined) return onePhaseReplies;
      const reader = new ByteReader(bytes);
      const replies = reader.list((): Reply => ({
        kind: 'encoded',
        bytes: reader.lengthPrefixed(),
      }));
      // The receipt is committed, so this report is right even if the present run is repeated.
      if (reader.position < bytes.length) channels.reportLoss(decodeChannels(reader));
      return replies;
    },
  };
}

/** Release 0.6.0 ignores the bytes that follow the replies, so they need no cluster level. */
function encodeChannels(writer: ByteWriter, channels: readonly Channel[]): void {
  writer.u32(channels.length);
  for (const { channel, isSharded } of channels) {
    writer.bool(isSharded);
    writer.lengthPrefixed(channel);
  }
}

function decodeChannels(reader: ByteReader): readonly Channel[] {
  return reader.list(() => ({
    isSharded: reader.bool(),
    channel: Buffer.from(reader.lengthPrefixed()),
  }));
}

/**
 * Executes the job that `build` returns, exactly once. A blocking command that had no effect gets no
 * replies, so that its caller resends it with the time that is left. `onRecovered` is called if the
 * replies come from a receipt, because the job's own reply was lost. Rejects with KvError.
 */
export async function executeExactlyOnce(
  store: JobStore,
  build: (ticket: SessionTicket) => RedisJobRequest,
  onRecovered: (replies: Replies) => void = () => undefined,
): Promise<Replies> {
  for (let attempt = 1; ; attempt++) {
    const { id, sequence } = idleSessions.pop() ?? { id: randomBytes(sessionIdBytes), sequence: 0 };
    const ticket = { id, sequence: sequence + 1, isInquiry: false };
    const request = build(ticket);
    const startedMs = store.monotonicMs();
    const startedWallMs = store.wallMs();
    const route = { isForwarded: false };
    try {
      const replies = await store.executeJob(trackRoute(request, route));
      idleSessions.push(ticket);
      return replies;
    } catch (cause) {
      if (cause instanceof RebuildNeededError) idleSessions.push(ticket);
      if (!route.isForwarded || !isReplyLost(cause)) throw cause;
      if (!request.isRead) {
        const replies = await inquire(store, build({ ...ticket, isInquiry: true }), cause);
        if (replies.length > 0) {
          onRecovered(replies);
          return replies;
        }
        // A receipt also expires if the clocks step forward, or while this machine is suspended.
        const ageMs = Math.max(store.monotonicMs() - startedMs, store.wallMs() - startedWallMs);
        if (ageMs > inquiryMsMax) throw cause;
      }
      if (request.job.blocking !== undefined) return [];
      // The job has had no effect, and would only time out again.
      if (isTimeout(cause)) throw commandTimeoutError('notApplied');
      if (attempt === attemptsMax) throw cause;
    }
  }
}

/** Returns the replies in a job's receipt. If that fails, rejects with the job's own failure. */
async function inquire(
  store: JobStore,
  inquiry: RedisJobRequest,
  failure: unknown,
): Promise<Replies> {
  const timeoutMs = isTimeout(failure) ? inquiryMsMax - commandTimeoutMs : undefined;
  for (let attempt = 1; ; attempt++) {
    try {
      return await store.executeJob({ ...inquiry, timeoutMs });
    } catch (cause) {
      if (!isReplyLost(cause) || isTimeout(cause) || attempt === attemptsMax) throw failure;
    }
  }
}

function isTimeout(cause: unknown): boolean {
  return cause instanceof KvError && cause.code === 'KV_DEADLINE';
}

/**
 * Makes a request record where it was sent last. It gets no receipt if it runs on this node, which
 * learns the outcome from its own log.
 */
function trackRoute(request: RedisJobRequest, route: { isForwarded: boolean }): RedisJobRequest {
  const { job, buildForwarded } = request;
  return {
    ...request,
    job: {
      ...job,
      execute: (keyspace) => {
        route.isForwarded = false;
        return job.execute(keyspace);
      },
    },
    buildForwarded: (context) => {
      route.isForwarded = true;
      return buildForwarded(context);
    },
  };
}
