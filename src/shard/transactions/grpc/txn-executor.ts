/**
 * Executes gRPC writes that span slots as jobs of a round: a Txn, a put with a lease of another slot,
 * and the end of such a lease. They are evaluated by the same code that `apply` uses for one slot.
 *
 * Invariant: a write with a session takes effect once. Its session record is in the slot of its
 * first key, as if all its keys were there. So a retry finds the result even after a pin has split or
 * joined the keys.
 */
import { KeyKind } from '../../../../storage/index.js';
import { KvError } from '../../../runtime/errors.js';
import { noKey } from '../../../slots/slot.js';
import { encodeForFingerprint } from '../../apply/codecs/operation-codec.js';
import type { LeaseId, Write, WriteResult } from '../../apply/command.js';
import { encodeResult } from '../../apply/codecs/result-codec.js';
import {
  answerRetry,
  classifyWrite,
  computeFingerprint,
  hasRoomForResult,
  rememberResult,
  trimRoundResult,
} from '../../apply/sessions/sessions.js';
import {
  evaluateWrite,
  omitIfOverBudget,
  type ReserveBytes,
} from '../../apply/commands/slot-write-applier.js';
import {
  growsData,
  listChangedKeys,
  listValueKeys,
  listWriteKeys,
  refused,
} from '../../apply/commands/write-slot.js';
import type { Call } from '../../base/call.js';
import { tryReserve } from '../../base/reply-budget.js';
import { fillSessionDeadlines } from '../../writes/session-deadlines.js';
import { diskFullError } from '../../base/shard-errors.js';
import type { AppliedWrites } from '../../writes/write-request.js';
import type { RoundExecutor, RoundJob, RoundPosition, RoundRunner } from '../job.js';
import {
  countMembers,
  loadLeases,
  readLeaseContents,
  type LeaseContents,
} from './lease-records.js';
import { WorkingSet } from './working-set.js';
import { RoundStore } from './round-store.js';
import { hasUnjoinedString, joinResultStrings } from '../../apply/commands/join-results.js';
import { attachAgain } from './kept-leases.js';

/** Reports a job's result, once its round is validated. */
type Deliver = (position: RoundPosition | undefined) => void;

interface TxnJob extends RoundJob {
  /** The lease whose members the job reads, if it revokes or shows one. */
  readonly lease: LeaseId | undefined;
  /** Loads what the job needs besides its declared keys, unless that is loaded already. */
  readonly load: (records: WorkingSet) => Promise<unknown>;
  readonly execute: (records: WorkingSet) => Promise<Deliver>;
}

/** A round takes no further job once the leases that it revokes or shows have this many keys in total. */
const leaseMembersMax = 1000;

const txnExecutor: RoundExecutor<TxnJob> = {
  async execute(queued, reader) {
    const records = new WorkingSet(reader);
    const jobs: TxnJob[] = [];
    let members = 0;
    for (const job of queued) {
      if (members >= leaseMembersMax) break;
      members += job.lease === undefined ? 0 : countMembers(records, job.lease);
      jobs.push(job);
    }
    // Load concurrently, so that the jobs share calls, and all find out at once if a shard is unavailable.
    await Promise.all(jobs.map((job) => job.load(records)));
    const finished = new Map<TxnJob, Deliver>();
    for (const job of jobs) finished.set(job, await job.execute(records));
    return { parts: records.listParts(), finished, needsWholeChanges: true };
  },
};

/**
 * Runs a write in a round, and rejects with KvError. The result's `getPositions` ignores its
 * argument, and returns the positions of all the write's slots.
 */
export function writeInRound(
  runner: RoundRunner,
  write: Write,
  call: Call,
): Promise<AppliedWrites> {
  const { operation, session: given } = write;
  const keys = listWriteKeys(operation);
  const isReadOnly = listChangedKeys(operation).length === 0;
  // A read needs no session, because it can safely be repeated.
  const session = isReadOnly ? undefined : given;
  return new Promise((resolve, reject) => {
    const load = (records: WorkingSet): Promise<unknown> =>
      Promise.all([
        session && records.loadRecord(keys[0] ?? noKey, KeyKind.session, session.clientId),
        loadLeases(records, operation, job),
      ]);
    const execute = async (records: WorkingSet): Promise<Deliver> => {
      // An earlier job of the round may have filled a lease.
      await loadLeases(records, operation, job);
      // Only the last execution may use up the reply's budget.
      const budget = call.replyBudget && { ...call.replyBudget };
      const bytesBefore = budget?.bytes ?? 0;
      const reserveBytes: ReserveBytes = (bytes) => tryReserve(budget, bytes);
      const store = new RoundStore(records, write);
      const result = await executeWrite(
        { records, store, reserveBytes, job },
        { operation, session },
      );
      if (result instanceof KvError)
        return () => {
          reject(result);
        };
      const returned = omitIfOverBudget(result, reserveBytes);
      const results = [
        hasUnjoinedString(returned)
          ? await records.runSteps(joinResultStrings(store, returned))
          : returned,
      ];
      return (position) => {
        if (call.replyBudget && budget) call.replyBudget.bytes += budget.bytes - bytesBefore;
        resolve({
          results,
          logTimeMs: position?.logTimeMs ?? 0,
          getPositions: () => records.listPositions([...keys, ...store.changedKeys]),
        });
      };
    };
    const lease = operation.kind === 'revoke' ? operation : undefined;
    const valueKeys = listValueKeys(operation);
    const job: TxnJob = { keys, valueKeys, call, isReadOnly, lease, load, execute, reject };
    runner.submit(job, txnExecutor);
  });
}

/** Reads a lease and its keys at one instant. Resolves to undefined if the lease has ended. */
export function readLeaseInRound(
  runner: RoundRunner,
  lease: LeaseId,
  call: Call,
): Promise<LeaseContents | undefined> {
  return new Promise((resolve, reject) => {
    const load = (records: WorkingSet): Promise<LeaseContents | undefined> =>
      readLeaseContents(records, lease, job);
    const execute = async (records: WorkingSet): Promise<Deliver> => {
      const contents = await load(records);
      return () => {
        resolve(contents);
      };
    };
    const keys = [lease.key];
    const job: TxnJob = { keys, call, isReadOnly: true, lease, load, execute, reject };
    runner.submit(job, txnExecutor);
  });
}

interface WriteContext {
  readonly records: WorkingSet;
  readonly store: RoundStore;
  readonly reserveBytes: ReserveBytes;
  readonly job: RoundJob;
}

/** Answers a retry from its session record, or else evaluates the write and records its result. */
async function executeWrite(context: WriteContext, write: Write): Promise<WriteResult | KvError> {
  const { records, store } = context;
  const { operation } = write;
  const [key = noKey] = listWriteKeys(operation);
  const { logMs } = records.getSlot(key).time;
  const stamped = fillSessionDeadlines([write], logMs);
  if (stamped instanceof KvError) return stamped;
  const isOnFullDisk = (each: Uint8Array): boolean => records.getSlot(each).isDiskFull;
  if (growsData(operation) && listChangedKeys(operation).some(isOnFullDisk)) return diskFullError();
  const session = stamped[0]?.session;
  if (session === undefined) return evaluate(context, operation);

  const record = records.getSession(key, session.clientId);
  const fingerprint = computeFingerprint(encodeForFingerprint(operation));
  const verdict = classifyWrite(record, session, fingerprint, logMs);
  if (verdict.kind === 'refused') return refused(verdict.refusal);
  if (verdict.kind === 'repeated') return answerRetry(operation, verdict.result);

  const result = await evaluate(context, operation);
  const isKeptWhole = hasRoomForResult(record, session, result);
  const kept = isKeptWhole ? result : trimRoundResult(result, store.changedKeys.length > 0);
  store.storeSessionResult(key, { session, fingerprint, result: encodeResult(kept), isKeptWhole });
  // A retry may be among the later jobs of this round.
  const change = store.getChangeNumber(key);
  const remembered = rememberResult(record, session, fingerprint, {
    result: kept,
    change,
    isKeptWhole,
  });
  records.setSession(key, session.clientId, remembered);
  return result;
}

async function evaluate(
  context: WriteContext,
  operation: Write['operation'],
): Promise<WriteResult> {
  const { records, store, reserveBytes, job } = context;
  const result = await records.runSteps(evaluateWrite(store, operation, reserveBytes));
  if (store.unmarkedKeys.size > 0)
    await attachAgain(context, [...store.unmarkedKeys.values()], job);
  return result;
}
