/**
 * Automatic batching: operations that start in the same event-loop tick are sent together.
 * Operations for the same node and shard share a queue. Batches are taken from a queue whenever its
 * sender has capacity. For example, 100 concurrent puts to two shards become two batches.
 * Behind many writes in flight, new ones may first linger (write-linger.ts).
 *
 * There are limits on the number and size of pending operations, on the length and size of a batch,
 * and on the batches in flight per stream.
 */
import type { BatchReply, OperationResultMessage } from '../../../proto/messages.js';
import { addToGroup } from '../../runtime/collections.js';
import { KvError, notAppliedError, overloadedError } from '../../runtime/errors.js';
import type { Clock } from '../../runtime/clock.js';
import { closedError } from '../connections.js';
import { detachResult, type Operation } from './operation.js';
import type { Slot } from '../../slots/slot.js';
import { TransientMap, TransientSet } from '../../runtime/transient-map.js';
import { oncePerTick } from '../../runtime/tasks.js';
import type { Routes } from '../routing/routes.js';
import type { RequestContext } from '../log-time.js';
import { sleepUnlessAborted } from '../retried-calls.js';
import { cancelledError } from '../unary-call.js';
import type { SessionTracker } from '../session-tracker.js';
import type { BatchSender } from './senders.js';
import { PerSlotWriteLimiter } from './slot-windows.js';
import { WriteLinger } from './write-linger.js';
import { detailToError } from '../../wire/status.js';
import { unwrapResult } from '../../wire/operations.js';

/**
 * The maximum number of operations in a batch. The server accepts 10,000 by default, but smaller
 * batches pipeline better.
 */
const batchLengthMax = 1000;
/**
 * The maximum size of a batch, well below the server's default request limit of 4 MiB. A larger
 * operation is sent alone.
 */
const batchBytesMax = 1024 * 1024;
/**
 * The budget for the values in one reply, which is half of the largest message that the connection
 * accepts.
 */
const replyBytesMax = 32 * 1024 * 1024;
/**
 * A batch may always request this many values, because their reply fits even if each has 1 MiB. A
 * read whose larger value does not fit is repeated alone.
 */
const valuesPerBatchMin = 32;
/**
 * Reply sizes are estimated on the assumption that values are up to this many times as large as the
 * largest recent one.
 */
const valueSizeSafetyFactor = 8;
export const pendingOperationsMax = 200_000;
export const pendingBytesMax = 256 * 1024 * 1024;

/** The operations that wait to be sent to one node for one shard. */
interface BatchQueue {
  readonly endpoint: string;
  /** If true, a non-leader replies with the leader's address instead of forwarding. */
  readonly redirect: boolean;
  readonly sender: BatchSender;
  /** The maximum number of operations in one batch. */
  readonly lengthMax: number;
  /** The timeout of this attempt, which is the same for all operations in the queue. */
  readonly timeoutMs: number;
  operations: Operation[];
}

type FailedOperation = readonly [Operation, KvError];

export interface BatcherOptions {
  readonly clock: Clock;
  readonly routes: Routes;
  readonly sessions: SessionTracker;
  readonly batchSender: BatchSender;
  /** Sends the operations that must not share a batch. */
  readonly unarySender: BatchSender;
  /** The longest time for which writes wait for a larger batch. */
  readonly lingerMs: number;
  /** Called with the reply to each batch, before its operations are resolved. */
  readonly onReply: (reply: BatchReply) => void;
}

export class Batcher {
  private readonly options: BatcherOptions;
  private readonly pendingOperations = new TransientSet<Operation>();
  private pendingBytes = 0;
  /** Operations that were submitted, or became due for a retry, in this tick or while writes linger. */
  private unrouted: Operation[] = [];
  private readonly scheduleRouting: () => void;
  private readonly linger: WriteLinger;
  private readonly queues = new TransientMap<string, BatchQueue>();
  /**
   * The size of the largest recently received value. It shrinks by 5 % with each reply, so that old
   * values stop counting.
   */
  private recentValueBytes = replyBytesMax / valuesPerBatchMin / valueSizeSafetyFactor;
  /**
   * Limits the unanswered writes per slot. A batched write is an `Operation`, and a unary write is a
   * callback that releases it.
   */
  private readonly writeWindows = new PerSlotWriteLimiter<Operation | (() => void)>((write) => {
    if (typeof write === 'function') write();
    else this.enqueue(write);
  });
  private closed = false;

  constructor(options: BatcherOptions) {
    this.options = options;
    this.linger = new WriteLinger(options.clock, options.lingerMs, () => {
      this.routeAndSendOperations();
    });
    // Flushing in a microtask would miss the operations that callers start in response to this
    // tick's replies.
    this.scheduleRouting = oncePerTick(options.clock, () => {
      if (!this.linger.holds(this.unrouted)) this.routeAndSendOperations();
    });
  }

  submit(operation: Operation): void {
    if (this.closed) {
      operation.fail(closedError('notApplied'));
      return;
    }
    if (
      this.pendingOperations.size >= pendingOperationsMax ||
      this.pendingBytes + operation.bytes > pendingBytesMax
    ) {
      operation.fail(queueFullError());
      return;
    }
    this.pendingOperations.add(operation);
    this.pendingBytes += operation.bytes;
    const window = operation.isWrite ? operation.hashSlot : undefined;
    operation.onSettled = () => {
      this.pendingOperations.delete(operation);
      this.pendingBytes -= operation.bytes;
      if (window !== undefined) this.writeWindows.removeWrite(window, operation);
    };
    if (window === undefined) this.enqueue(operation);
    else this.writeWindows.addWrite(window, operation);
  }

  /** Sends a unary write with `send`, as soon as its slot's window of unanswered writes has room. */
  async sendInWindow<R>(
    slot: Slot,
    { deadline, signal }: RequestContext,
    send: () => Promise<R>,
  ): Promise<R> {
    const { clock } = this.options;
    const wait: { isAdmitted: boolean; controller?: AbortController } = { isAdmitted: false };
    const admit = (): void => {
      wait.isAdmitted = true;
      wait.controller?.abort(null);
    };
    this.writeWindows.addWrite(slot, admit);
    try {
      while (!wait.isAdmitted) {
        if (signal?.aborted === true) throw cancelledError('notApplied');
        if (clock.wallMs() >= deadline) throw windowDeadlineError();
        wait.controller = new AbortController();
        await sleepUnlessAborted(clock, deadline - clock.wallMs(), [
          signal,
          wait.controller.signal,
        ]);
      }
      return await send();
    } finally {
      this.writeWindows.removeWrite(slot, admit);
    }
  }

  close(): void {
    this.closed = true;
    for (const operation of this.pendingOperations) {
      operation.fail(closedError(operation.inFlight ? 'unknown' : 'notApplied'));
    }
    this.unrouted = [];
    this.linger.cancel();
    this.queues.clear();
    this.options.batchSender.close();
    this.options.unarySender.close();
  }

  private enqueue(operation: Operation): void {
    this.unrouted.push(operation);
    this.scheduleRouting();
  }

  private routeAndSendOperations(): void {
    const { unrouted } = this;
    this.unrouted = [];
    for (const operation of unrouted) {
      if (!operation.settled) this.selectQueue(operation).operations.push(operation);
    }
    this.sendReadyBatches();
  }

  private selectQueue(operation: Operation): BatchQueue {
    const { sendAlone, bytes, attempts, anyReplica, mayWait } = operation;
    const { routes, batchSender, unarySender: unary } = this.options;
    const slot = this.findSlot(operation);
    const endpoint = anyReplica
      ? routes.pickReplicaEndpoint(slot)
      : routes.pickLeaderEndpoint(slot);
    const redirect = attempts.wantsRedirect && slot !== undefined && !anyReplica;
    const single = sendAlone || bytes > batchBytesMax;
    const shard = slot === undefined ? undefined : routes.findShard(slot);
    const { timeoutMs } = attempts;
    const name = `${endpoint} ${redirect ? 'redirect' : 'forward'} ${single ? 'alone' : (shard ?? '')} ${timeoutMs} ${mayWait}`;
    let queue = this.queues.get(name);
    if (queue === undefined) {
      const sender = single ? unary : batchSender;
      const lengthMax = single ? 1 : batchLengthMax;
      queue = { endpoint, redirect, sender, lengthMax, timeoutMs, operations: [] };
      this.queues.set(name, queue);
    }
    return queue;
  }

  private findSlot({ slotHint, key }: Operation): Slot | undefined {
    return slotHint ?? (key && this.options.routes.findSlot(key));
  }

  /**
   * Sends batches from the queues in round-robin order, until the queues are empty or their senders
   * are full.
   */
  private sendReadyBatches(): void {
    for (let sent = true; sent;) {
      sent = false;
      for (const [name, queue] of this.queues) {
        if (queue.operations.length === 0) this.queues.delete(name);
        else if (queue.sender.hasCapacity(queue.endpoint)) {
          this.sendBatch(queue);
          sent = true;
        }
      }
    }
  }

  private sendBatch(queue: BatchQueue): void {
    const batch = this.dequeueBatch(queue);
    const [first] = batch;
    if (first === undefined) return;
    const { routes, sessions } = this.options;
    let deadline = first.deadline;
    for (const operation of batch) {
      if (operation.session) sessions.refresh(operation.session);
      operation.inFlight = true;
      operation.endpoint = queue.endpoint;
      deadline = Math.max(deadline, operation.deadline);
    }
    const request = {
      header: routes.buildHeader(queue.redirect),
      operations: batch.map(({ message }) => message),
      // Even a batch of one must not wait long, because its stream has few batches in flight.
      merged: queue.lengthMax > 1,
      timeoutMs: Math.max(1, Math.min(queue.timeoutMs, deadline - this.options.clock.wallMs())),
    };
    const endBatch = this.linger.beginBatch(batch);
    queue.sender.send({ endpoint: queue.endpoint, request, deadline }, (error, reply) => {
      endBatch();
      if (this.unrouted.length > 0) this.scheduleRouting();
      for (const operation of batch) operation.inFlight = false;
      if (reply !== undefined) this.handleReply(queue.endpoint, batch, reply);
      else if (error !== undefined) this.handleBatchFailure(queue.endpoint, batch, error);
      this.sendReadyBatches();
    });
  }

  /**
   * Removes the next batch from a queue. Operations that timed out or were cancelled while queued
   * are dropped, so the batch may be empty.
   */
  private dequeueBatch(queue: BatchQueue): Operation[] {
    const valuesMax = Math.max(
      valuesPerBatchMin,
      replyBytesMax / (this.recentValueBytes * valueSizeSafetyFactor),
    );
    const batch: Operation[] = [];
    let bytes = 0;
    let values = 0;
    let taken = 0;
    for (const operation of queue.operations) {
      const full =
        batch.length >= queue.lengthMax ||
        (batch.length > 0 && bytes + operation.bytes > batchBytesMax) ||
        values >= valuesMax;
      if (full) break;
      taken += 1;
      if (operation.settled) continue;
      batch.push(operation);
      bytes += operation.bytes;
      if (operation.returnsValue) values += 1;
    }
    queue.operations = queue.operations.slice(taken);
    return batch;
  }

  private handleReply(endpoint: string, batch: readonly Operation[], reply: BatchReply): void {
    this.options.routes.onSuccess(endpoint, reply.header?.mapVersion);
    this.options.onReply(reply);
    const failures: FailedOperation[] = [];
    this.recentValueBytes = Math.max(16, this.recentValueBytes * 0.95);
    for (const [at, operation] of batch.entries()) {
      const result: OperationResultMessage = reply.results?.[at] ?? {};
      const error = findResultError(result, endpoint);
      if (error !== undefined) failures.push([operation, error]);
      else {
        this.recentValueBytes = Math.max(this.recentValueBytes, detachResult(result, reply));
        operation.resolve(result);
      }
    }
    this.retryOrFail(endpoint, failures, batch.length);
  }

  /**
   * Handles the failure of a whole batch. If the node is unreachable, operations queued for it are
   * routed again.
   */
  private handleBatchFailure(endpoint: string, batch: readonly Operation[], error: KvError): void {
    if (error.fields.unreachable === true) {
      // Mark the node as unreachable first, so that the requeued operations do not choose it again.
      this.options.routes.onFailure(undefined, endpoint, error);
      for (const queue of this.queues.values()) {
        if (queue.endpoint !== endpoint) continue;
        const { operations } = queue;
        queue.operations = [];
        for (const operation of operations) this.enqueue(operation);
      }
    }
    const failures = batch.map((operation): FailedOperation => [operation, error]);
    this.retryOrFail(endpoint, failures, batch.length);
  }

  /**
   * Retries or fails each rejected operation of a batch. Operations with the same retry delay share
   * one timer.
   */
  private retryOrFail(
    endpoint: string,
    failures: readonly FailedOperation[],
    length: number,
  ): void {
    const waiting = new Map<number, Operation[]>();
    for (const [operation, error] of failures) {
      if (operation.settled) continue;
      const waitMs = this.waitMs(endpoint, operation, error, length);
      if (waitMs === undefined) operation.fail(error);
      else addToGroup(waiting, waitMs, operation);
    }
    for (const [waitMs, operations] of waiting) {
      const requeue = (): void => {
        for (const operation of operations) if (!operation.settled) this.enqueue(operation);
      };
      if (waitMs === 0) requeue();
      // This timer is unreferenced because each operation's deadline timer already keeps the
      // process alive.
      else this.options.clock.after(waitMs, requeue, { keepsProcessAlive: false });
    }
  }

  /**
   * Records a failed attempt, and returns the delay before the next one, or undefined if the
   * operation must fail.
   */
  private waitMs(
    endpoint: string,
    operation: Operation,
    error: KvError,
    length: number,
  ): number | undefined {
    const waitMs = operation.attempts.recordFailure(endpoint, error, operation.deadline);
    // One bad operation makes a whole batch, or a whole stream, fail with the same error. Resending
    // the operations one by one isolates it.
    const isBadRequest = error.code === 'KV_TOO_LARGE' || error.code === 'KV_INVALID';
    if (isBadRequest && !operation.sendAlone && (length > 1 || error.outcome === 'unknown')) {
      operation.sendAlone = true;
      return 0;
    }
    operation.mayWait ||= error.code === 'KV_MOVING';
    // Retry the write alone. In a batch, it could wait for its slot beyond its own deadline.
    if (
      error.code === 'KV_MOVING' &&
      operation.deadline - this.options.clock.wallMs() < operation.attempts.timeoutMs
    )
      operation.sendAlone ||= operation.isWrite;
    const { routes } = this.options;
    routes.onFailure(this.findSlot(operation), endpoint, error);
    operation.slotHint = operation.key && routes.findSlotHint(operation.key, error);
    return waitMs;
  }
}

/** Returns the error of an operation's result, or undefined if the operation succeeded. */
function findResultError(result: OperationResultMessage, endpoint: string): KvError | undefined {
  if (result.error) return detailToError(result.error);
  if (unwrapResult(result) !== undefined) return undefined;
  return new KvError(`${endpoint}: the reply has no result for this operation`, {
    code: 'KV_INTERNAL',
    outcome: 'unknown',
  });
}

function windowDeadlineError(): KvError {
  return notAppliedError(
    'KV_DEADLINE',
    'the deadline passed while earlier writes to its slot were unanswered',
  );
}

function queueFullError(): KvError {
  return overloadedError(
    `more than ${pendingOperationsMax} operations or ${pendingBytesMax} bytes are waiting in this client: ` +
      'await some before you start others',
  );
}
