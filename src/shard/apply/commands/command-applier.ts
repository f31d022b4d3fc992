/**
 * The transition function of a shard's replicated state machine. Its outcome depends only on the
 * commands and the previous state, so all replicas agree. For example, a TTL counts from the
 * log time, not from a clock. A rejection is a result; an exception is a bug and stops the node.
 */
import { KeyKind } from '../../../../storage/index.js';
import type { ResultBudget } from '../../../group/state-machine.js';
import { noKey, type Slot } from '../../../slots/slot.js';
import { applyAdvance } from './apply-advance.js';
import { applyClosure, refuseWhileClosed } from './apply-closure.js';
import { applyFloor, raiseAllToFloor } from './apply-floor.js';
import { applyPinStep } from './apply-pin.js';
import { applyStandbyStep } from './apply-standby.js';
import type { ApplySteps } from '../apply-steps.js';
import { applyMigrationStep } from './apply-migration.js';
import type { Command, DecodedWrite, DueRecord } from '../codecs/command-codec.js';
import { applyElementMutation, applyKeyMutation } from './apply-mutation.js';
import { isElementMutation, type OptimisticCommit } from './optimistic-commit.js';
import type {
  CommandResult,
  CommitResult,
  Transaction,
  WriteOperation,
  WriteResult,
} from '../command.js';
import { collectionIdBytes } from '../../values/element-codec.js';
import { completeReceipt, isSettled, storeReceipt } from '../sessions/receipts.js';
import { expireSession, SessionWrite } from '../sessions/stored-sessions.js';
import { standbySteps, type MigrationStep } from '../../migration/migration-step.js';
import { isServing } from '../../migration/slot-state.js';
import { getCollectionId } from '../codecs/value-codec.js';
import {
  evaluateOperation,
  evaluateTransaction,
  evaluateWrite,
  omitIfOverBudget,
  type ReserveBytes,
} from './slot-write-applier.js';
import { isTransient, listCollectionIds, StoredValues } from '../state/stored-values.js';
import { applyRoundCommand } from '../transactions/round-applier.js';
import { applyStagedCommand } from '../transactions/stage-applier.js';
import type { WorkingState } from '../state/working-state.js';
import {
  findReceiptKey,
  isOnePhase,
  isSingleKey,
  listWriteKeys,
  refused,
  refuseInSlot,
  resolveOnePhaseSlots,
  resolveSlot,
  resolveWriteSlot,
  resolveKeysSlot,
  findHashSlot,
  spansSlots,
} from './write-slot.js';
import { ShardStore, SlotStore } from '../state/write-store.js';
import { hasUnjoinedString, joinResultStrings } from './join-results.js';

export class CommandApplier {
  private readonly state: WorkingState;
  private readonly values: StoredValues;

  constructor(state: WorkingState) {
    this.state = state;
    this.values = new StoredValues(state);
  }

  /** Drops what has expired from the buffers, and returns the new log time. */
  private advanceLogTime(command: Command): number {
    // Log time is monotonic, even if a new leader's clock is behind.
    this.state.logTimeMs = Math.max(this.state.logTimeMs, command.logTimeMs);
    const { logTimeMs } = this.state;
    this.state.sessionBuffer.dropExpired(logTimeMs, this.state.batch);
    this.state.receiptBuffer.dropExpired(logTimeMs, this.state.batch);
    return logTimeMs;
  }

  /**
   * Applies one command. `reserveResult` limits the bytes of the values that its results return.
   */
  *apply(command: Command, reserveResult: ResultBudget): ApplySteps<CommandResult> {
    const logTimeMs = this.advanceLogTime(command);
    const refusal = this.state.closure.isClosed ? refuseWhileClosed(command, logTimeMs) : undefined;
    if (refusal !== undefined) return refusal;
    switch (command.kind) {
      case 'writes': {
        const results: WriteResult[] = [];
        const reserveBytes: ReserveBytes = (bytes) => reserveResult(results.length, bytes);
        for (const write of command.writes) {
          const { operation } = write;
          let result: WriteResult;
          // Fast path for simple writes: a nested generator would cost as much as the write itself.
          if (operation.kind !== 'transaction' && isSingleKey(operation)) {
            yield operation.key;
            result = this.applyOperation(operation, write, reserveBytes);
          } else if (isOnePhase(operation))
            result = yield* this.applyOnePhase(operation, write, reserveBytes);
          else result = yield* this.applyWrite(write, reserveBytes);
          results.push(hasUnjoinedString(result) ? yield* joinResultStrings(this, result) : result);
        }
        return { logTimeMs, results };
      }
      case 'expire':
        yield* this.applyExpiry(command.due);
        return { logTimeMs, results: [] };
      case 'time':
      case 'hash':
      case 'verify':
      case 'recount':
      case 'flush': // `ShardMachine` does the work of these two, because that takes engine calls.
        return { logTimeMs, results: [] };
      case 'journal':
        this.state.hasLevel4Records = true;
        this.state.hasSlotJournal = true;
        return { logTimeMs, results: [] };
      case 'closure':
        applyClosure(this.state, command.closure);
        return { logTimeMs, results: [] };
      case 'found':
        // Only the first bootstrap command counts, even if a later leader proposes it again.
        this.state.initialSlots ??= command.slots;
        raiseAllToFloor(this.state);
        return { logTimeMs, results: [] };
      case 'step':
        yield* this.applyStep(command.step);
        return { logTimeMs, results: [] };
      case 'floor':
        applyFloor(this.state, command.floor);
        return { logTimeMs, results: [] };
      case 'advance':
        return { logTimeMs, results: [], advancedSlots: applyAdvance(this.state, command.slots) };
      case 'checkpoints':
        this.state.leaseCheckpoints.applyChanges(this.state, command.changes);
        return { logTimeMs, results: [] };
      case 'pin':
        applyPinStep(this.state, command.step);
        return { logTimeMs, results: [] };
      case 'runs':
        return { logTimeMs, results: [], commitResults: yield* this.applyCommits(command.commits) };
      case 'prepare':
      case 'commit':
      case 'finish':
      case 'forget':
        return { logTimeMs, results: [], votes: yield* applyRoundCommand(this.state, command) };
      case 'stage':
      case 'decide':
      case 'finishPiece':
        return { logTimeMs, results: [], votes: [yield* applyStagedCommand(this.state, command)] };
    }
  }

  private *applyExpiry(records: readonly DueRecord[]): ApplySteps<void> {
    for (const [n, due] of records.entries()) {
      // Yield between records, so that a long command cannot block the event loop. The first
      // record is already loaded.
      if (n > 0) yield due.key;
      this.removeIfExpired(due);
    }
  }

  private *applyStep(step: MigrationStep): ApplySteps<void> {
    if (step.kind === 'checkpoints')
      yield* this.state.leaseCheckpoints.applyImport(this.state, step);
    if (standbySteps.has(step.kind)) yield* applyStandbyStep(this.state, step);
    applyMigrationStep(this.state, step);
  }

  // ---- single writes

  /** Reads the content of an expanded string from its chunks, for the result of a write. */
  joinString(key: Uint8Array, metadata: Uint8Array): Promise<Uint8Array> {
    return this.state.joinString(this.state.findSlot(key), metadata);
  }

  private applyOperation(
    operation: WriteOperation,
    write: DecodedWrite,
    reserveBytes: ReserveBytes,
  ): WriteResult {
    const { slot, rejection } = resolveSlot(this.state.findSlot(operation.key), this.state);
    if (rejection !== undefined) return rejection;
    if (this.state.locks.has(slot)) return refuseInSlot(slot, 'moving');
    const attempt = write.session && new SessionWrite(this.state, slot, write, write.session);
    const answer = attempt?.findAnswer();
    if (answer !== undefined) return answer;
    const store = new SlotStore(this.state, this.values, slot, write);
    const result = evaluateOperation(store, operation);
    attempt?.remember(result, store.ensureChangeNumber(operation.key));
    return omitIfOverBudget(result, reserveBytes);
  }

  private *applyWrite(write: DecodedWrite, reserveBytes: ReserveBytes): ApplySteps<WriteResult> {
    // Ownership is checked at apply time, never against a cached map. A routing rejection
    // writes no session record, so the client can retry at the owner with the same session.
    const { slot, rejection: routingRejection } = resolveWriteSlot(write, this.state);
    const { session, operation } = write;
    const isAcrossPin =
      routingRejection?.refusal === 'tooManySlots' && findHashSlot(write) === slot;
    if (routingRejection !== undefined && !isAcrossPin) return routingRejection;
    // A prepared round has locked the slot, and has already assigned its next revisions.
    if (this.state.locks.has(slot)) return refuseInSlot(slot, 'moving');
    // A write without keys has no slot and was rejected above, so `noKey` is never used.
    const [key = noKey] = listWriteKeys(operation);
    yield key;
    const attempt = session && new SessionWrite(this.state, slot, write, session);
    const answer = attempt?.findAnswer();
    if (answer !== undefined) return answer;
    // Reject only after the session check: this may be the retry of a write that was applied before
    // its keys were split across slots.
    if (routingRejection !== undefined) return routingRejection;
    const store = new SlotStore(this.state, this.values, slot, write);
    const result = yield* evaluateWrite(store, operation, reserveBytes);
    // The lease has keys in other slots. Store no result, because a round retries with this session.
    if (spansSlots(result)) return result;
    if (attempt !== undefined) {
      yield key;
      attempt.remember(result, store.ensureChangeNumber(key));
    }
    return omitIfOverBudget(result, reserveBytes);
  }

  private *applyOnePhase(
    commit: Transaction,
    write: DecodedWrite,
    reserveBytes: ReserveBytes,
  ): ApplySteps<WriteResult> {
    const store = this.openShardStore(commit, write.keepsLeases === true);
    if (store === undefined) return refused('tooManySlots');
    const { state } = this;
    const { receipt } = commit;
    if (receipt === undefined) return yield* evaluateTransaction(store, commit, reserveBytes);
    const key = findReceiptKey(commit, receipt);
    const slot = state.findSlot(key);
    const { instance } = state.slot(slot);
    const id = { slot, instance, kind: KeyKind.session, key: receipt.sessionId };
    yield { kind: 'record', id };
    // An inquiry or another attempt came first. The leader then runs the job, which finds that receipt.
    if (isSettled(state, slot, receipt)) return refused('tooManySlots');
    const result = yield* evaluateTransaction(store, commit, reserveBytes);
    // A rejection stores no receipt, because the job must still be able to commit.
    if (result.kind !== 'transaction') return result;
    yield { kind: 'record', id };
    const change = store.ensureChangeNumber(key);
    storeReceipt(state, slot, completeReceipt(receipt, result.results), change);
    return result;
  }

  /** Returns the store for a one-phase commit, or undefined if it cannot have all its slots. */
  private openShardStore(transaction: Transaction, keepsLeases: boolean): ShardStore | undefined {
    const { state } = this;
    const keys = listWriteKeys(transaction);
    const slots = resolveOnePhaseSlots(keys, state, (slot) => state.locks.has(slot));
    return slots && new ShardStore(state, this.values, { keys, slots }, keepsLeases);
  }

  // ---- optimistic commits

  private *applyCommits(commits: readonly OptimisticCommit[]): ApplySteps<CommitResult[]> {
    this.state.hasLevel4Records = true;
    const results: CommitResult[] = [];
    for (const commit of commits) results.push(yield* this.applyCommit(commit));
    return results;
  }

  private *applyCommit(commit: OptimisticCommit): ApplySteps<CommitResult> {
    const { readSet, writeSet, receipts = [] } = commit;
    const { slot, rejection: routingRejection } = resolveKeysSlot(
      readSet.map(({ key }) => key),
      this.state,
    );
    if (routingRejection !== undefined) {
      const { refusal } = routingRejection;
      // A cross-slot rejection means that some keys moved to their own slot (a pin) after the
      // leader executed the job, so treat it as a conflict.
      return refusal === 'wrongShard' || refusal === 'moving' ? refusal : 'changed';
    }
    if (this.state.locks.has(slot)) return 'moving';
    for (const { key, revision } of readSet) {
      yield key;
      if ((this.values.read(slot, key)?.revision ?? 0) !== revision) return 'changed';
    }
    for (const receipt of receipts) {
      yield receipt;
      if (isSettled(this.state, slot, receipt)) return 'changed';
    }
    if (writeSet.length === 0 && receipts.length === 0) return 'applied';
    const revision = this.state.nextChange(slot);
    for (const receipt of receipts) {
      yield receipt;
      storeReceipt(this.state, slot, receipt, revision);
    }
    if (isSortedSetRepair(writeSet)) this.state.repairedSlots.push(slot);
    const liveCollections = listCollectionIds(writeSet);
    for (const [n, mutation] of writeSet.entries()) {
      if (isElementMutation(mutation)) {
        yield mutation;
        applyElementMutation(this.state, slot, mutation, revision);
        continue;
      }
      yield mutation.key;
      applyKeyMutation(this.values, slot, mutation, {
        revision,
        ordinal: n,
        liveCollections,
        cause: isTransient(writeSet, n) ? 'transient' : 'job',
      });
    }
    return 'applied';
  }

  /** Removes a due record after rechecking it: an overwritten key or renewed session stays. */
  private removeIfExpired(due: DueRecord): void {
    const slot = due.slot as Slot;
    if (!isServing(this.state.slot(slot)) || due.dueMs > this.state.logTimeMs) return;
    const isKey = due.kind === 'key';
    if (this.state.locks.has(slot) || (isKey && this.isInPinTransfer(slot, due.key))) {
      // The sweep assumes that its records were removed, so it must be told to come back.
      this.state.dueTimes.lowerTo(slot, due.dueMs);
      return;
    }
    if (due.kind === 'element') {
      this.removeGarbage(slot, KeyKind.element, due.key);
      return;
    }
    this.state.unscheduleExpiry(slot, due);
    if (isKey) this.expireKey(slot, due);
    else if (due.kind === 'session') expireSession(this.state, slot, due.key);
    else this.removeGarbage(slot, KeyKind.garbage, due.key);
  }

  /** Removes an element of a deleted collection, or its garbage marker after the last element. */
  private removeGarbage(
    slot: Slot,
    kind: typeof KeyKind.element | typeof KeyKind.garbage,
    key: Uint8Array,
  ): void {
    if (this.state.get(slot, KeyKind.garbage, key.subarray(0, collectionIdBytes)) === undefined)
      return;
    // Allocate no change number if there is nothing to remove. A migration's target expects a
    // record for every change number, and would stall.
    if (this.state.get(slot, kind, key) === undefined) return;
    this.state.nextChange(slot);
    this.state.remove(slot, kind, key);
  }

  /**
   * Returns whether `key` is a large collection that is moving between this slot and a pin (a slot
   * split off for hot keys). Its elements may be in both slots, so its expiry waits until the move
   * is complete.
   */
  private isInPinTransfer(slot: Slot, key: Uint8Array): boolean {
    return (
      this.state.findSlot(key) !== slot &&
      getCollectionId(this.values.readIncludingExpired(slot, key)) !== undefined
    );
  }

  private expireKey(slot: Slot, due: DueRecord): void {
    const value = this.values.readIncludingExpired(slot, due.key);
    if (value?.revision !== due.revision || value.expiresAtMs !== due.dueMs) return;
    this.values.expireValue(slot, due.key, value);
  }
}

/**
 * Returns whether a write set repairs a sorted set. No other write stores a sorted set's metadata
 * and changes nothing else.
 */
function isSortedSetRepair([first, second]: OptimisticCommit['writeSet']): boolean {
  const isSortedSet = first?.kind === 'store' && first.type === 'zset' && first.isExpanded === true;
  return isSortedSet && second === undefined;
}
