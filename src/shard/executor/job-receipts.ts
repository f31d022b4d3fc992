/**
 * Adds the receipts of jobs to their commit, and answers a job that already has one.
 *
 * A job's first run assumes that it has no receipt. If it has one, `apply` rejects the commit as a
 * conflict, and the next run looks for the receipt.
 */
import { KeyKind, slotKey } from '../../../storage/index.js';
import { mapAwaitable, type Awaitable } from '../../runtime/awaitable.js';
import { KiB, toMapKey } from '../../runtime/bytes.js';
import { KvError } from '../../runtime/errors.js';
import { noKey, type Slot } from '../../slots/slot.js';
import type { Receipt } from '../apply/commands/optimistic-commit.js';
import { findReceipt, pickLatestRecord } from '../apply/sessions/receipts.js';
import type { ShardMachine } from '../apply/shard-machine.js';
import { writeSetTooLargeError } from '../values/collection-value.js';
import type { TransactionKeyspace } from '../values/keyspace.js';
import type { Job, JobSession } from './job.js';

/** The size limit of all results in the receipts of one commit, and therefore of each. */
export const receiptBytesMax = 256 * KiB;

/** Reads the record of a job's session, which lies in the slot of the job's first key. */
export type SessionReader = (
  job: Job<unknown>,
  sessionId: Uint8Array,
) => Awaitable<Uint8Array | undefined>;

export function createSessionReader(machine: ShardMachine): SessionReader {
  return ({ keys }, sessionId) =>
    readSession(machine, machine.findSlot(keys[0] ?? noKey), sessionId);
}

/** Reads a session's record in a slot, together with its buffered results or its buffered receipt. */
export function readSession(
  machine: ShardMachine,
  slot: Slot,
  sessionId: Uint8Array,
): Awaitable<Uint8Array | undefined> {
  const { instance } = machine.live.slotState(slot);
  const key = slotKey(machine.prefix, { slot, instance }, KeyKind.session, sessionId);
  return mapAwaitable(
    machine.engine.getManyWithinBytes([key], Infinity),
    ([stored]) =>
      machine.sessionBuffer.find(sessionId)?.mergeInto(slot, stored ?? undefined) ??
      pickLatestRecord(stored ?? undefined, machine.receiptBuffer.find(sessionId)),
  );
}

export class JobReceipts {
  private readonly readSession: SessionReader;
  /** The jobs that may have a receipt, for example because their commit was rejected. */
  private readonly conflicted = new WeakSet<Job<unknown>>();
  /** The jobs that were answered from their receipt, and need no new one. */
  private readonly settled = new WeakSet<Job<unknown>>();

  constructor(readSession: SessionReader) {
    this.readSession = readSession;
  }

  /** Makes the job's next runs look for its receipt. */
  lookUpFirst(job: Job<unknown>): void {
    if (job.session !== undefined) this.conflicted.add(job);
  }

  /** Returns true if the job's last run only returned the result of an earlier commit. */
  isSettled(job: Job<unknown>): boolean {
    return this.settled.has(job);
  }

  /** Runs a job, unless it has a receipt. Rejects like `job.execute`. */
  execute(job: Job<unknown>, keyspace: TransactionKeyspace): Promise<unknown> {
    if (job.session === undefined || !this.conflicted.has(job)) return job.execute(keyspace);
    return this.executeAfterConflict(job, job.session, keyspace);
  }

  private async executeAfterConflict(
    job: Job<unknown>,
    session: JobSession<unknown>,
    keyspace: TransactionKeyspace,
  ): Promise<unknown> {
    this.settled.delete(job);
    const stored = await this.readSession(job, session.id);
    const receipt = findReceipt(stored, session.sequence);
    if (receipt === undefined) return job.execute(keyspace);
    if (receipt === 'superseded')
      throw new KvError('the session has gone on to a later command', {
        code: 'KV_SESSION_FORGOTTEN',
        outcome: 'unknown',
      });
    this.settled.add(job);
    return session.decodeResult(receipt);
  }

  /** Builds the receipts for these results. Throws if the batch must be split. */
  build(results: ReadonlyMap<Job<unknown>, unknown>): readonly Receipt[] {
    const receipts = new Map<string, Receipt>();
    let bytes = 0;
    for (const [job, value] of results) {
      if (job.session === undefined || this.settled.has(job)) continue;
      const { id: sessionId, sequence, mayBeBuffered } = job.session;
      // `apply` compares a receipt only with earlier commits.
      if (receipts.has(toMapKey(sessionId))) throw new Error('two jobs of one session in a commit');
      const result = job.session.encodeResult(value);
      receipts.set(toMapKey(sessionId), {
        kind: 'receipt',
        sessionId,
        sequence,
        result,
        mayBeBuffered,
      });
      bytes += result.length;
    }
    if (bytes > receiptBytesMax) throw writeSetTooLargeError('bytes', bytes, receiptBytesMax);
    return [...receipts.values()];
  }
}
