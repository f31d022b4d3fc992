/**
 * Automatic batching: operations that start in the same event-loop tick are sent together.
 * Operations for the same node and shard share a queue, called a lane. Batches are taken from a
 * lane whenever its sender has capacity. For example, 100 concurrent puts to two shards become two
 * batches.
 *
 * There are limits on the number and size of pending operations, on the length and size of a batch,
 * and on the batches in flight per stream.
 */
import type { BatchReply, OperationResultMessage } from '../../../proto/messages.js';
import { KvError } from '../../errors.js';
import { attemptMsMax } from '../attempts.js';
import { closedError } from '../connections.js';
import { ownedResult, type Operation } from './operation.js';
import type { Slot } from '../../slots/slot.js';
import type { Routes } from '../routing/routes.js';
import type { Sender } from './senders.js';
import { SlotWindows } from './slot-windows.js';
import { errorOfDetail } from '../../wire/status.js';
import { resultOf } from '../../wire/operations.js';

/** The server's default limit is 10,000 operations, but smaller batches pipeline better. */
const batchLengthMax = 1000;
/**
 * The server's default request limit is 4 MiB. An operation that is larger than a batch is sent
 * alone.
 */
const batchBytesMax = 1024 * 1024;
/**
 * The budget for the values in one reply, which is half of the largest message that the connection
 * accepts.
 */
const replyBytesMax = 32 * 1024 * 1024;
/**
 * A batch may always request this many values, because their reply fits even if each has the
 * default maximum of 1 MiB.
 */
const valuesMin = 32;
/**
 * Reply sizes are estimated on the assumption that values are up to this many times as large as the
 * largest recent one.
 */
const valueGrowth = 8;
const liveMax = 200_000;
const liveBytesMax = 256 * 1024 * 1024;

interface Lane {
  readonly endpoint: string;
  readonly redirect: boolean;
  readonly sender: Sender;
  /** The maximum number of operations in one batch. */
  readonly lengthMax: number;
  operations: Operation[];
}

type Refused = readonly [Operation, KvError];

export interface BatcherOptions {
  readonly routes: Routes;
  readonly together: Sender;
  /** Sends the operations that must not share a batch. */
  readonly alone: Sender;
  readonly onReply: (reply: BatchReply) => void;
}

export class Batcher {
  private readonly options: BatcherOptions;
  private readonly live = new Set<Operation>();
  private liveBytes = 0;
  /** Operations that were submitted, or became due for a retry, in this event-loop tick. */
  private fresh: Operation[] = [];
  private readonly lanes = new Map<string, Lane>();
  /** The size of the largest recent value, decayed with each reply. */
  private valueBytes = replyBytesMax / valuesMin / valueGrowth;
  private readonly windows = new SlotWindows((operation) => {
    this.enqueue(operation);
  });
  private closed = false;

  constructor(options: BatcherOptions) {
    this.options = options;
  }

  submit(operation: Operation): void {
    if (this.closed) {
      operation.fail(closedError('notApplied'));
      return;
    }
    if (this.live.size >= liveMax || this.liveBytes + operation.bytes > liveBytesMax) {
      operation.fail(fullError());
      return;
    }
    this.live.add(operation);
    this.liveBytes += operation.bytes;
    const window = operation.isWrite ? operation.home : undefined;
    operation.onSettled = () => {
      this.live.delete(operation);
      this.liveBytes -= operation.bytes;
      if (window !== undefined) this.windows.leave(window, operation);
    };
    if (window === undefined) this.enqueue(operation);
    else this.windows.enter(window, operation);
  }

  close(): void {
    this.closed = true;
    for (const operation of this.live) {
      operation.fail(closedError(operation.flying ? 'unknown' : 'notApplied'));
    }
    this.fresh = [];
    this.lanes.clear();
    this.options.together.close();
    this.options.alone.close();
  }

  private enqueue(operation: Operation): void {
    // Flushing in a microtask would miss the operations that callers start in response to this
    // tick's replies.
    if (this.fresh.length === 0) setImmediate(this.flush);
    this.fresh.push(operation);
  }

  private readonly flush = (): void => {
    const { fresh } = this;
    this.fresh = [];
    for (const operation of fresh) {
      if (!operation.settled) this.laneOf(operation).operations.push(operation);
    }
    this.pump();
  };

  private laneOf(operation: Operation): Lane {
    const { alone, bytes, attempts, anyReplica } = operation;
    const { routes, together, alone: unary } = this.options;
    const slot = this.slotOf(operation);
    const endpoint = anyReplica ? routes.nextEndpoint(slot) : routes.endpointOf(slot);
    const redirect = attempts.redirect && slot !== undefined && !anyReplica;
    const single = alone || bytes > batchBytesMax;
    const shard = slot === undefined ? undefined : routes.shardOf(slot);
    const name = `${endpoint} ${redirect ? 'redirect' : 'forward'} ${single ? 'alone' : (shard ?? '')}`;
    let lane = this.lanes.get(name);
    if (lane === undefined) {
      const sender = single ? unary : together;
      const lengthMax = single ? 1 : batchLengthMax;
      lane = { endpoint, redirect, sender, lengthMax, operations: [] };
      this.lanes.set(name, lane);
    }
    return lane;
  }

  private slotOf({ hint, key }: Operation): Slot | undefined {
    return hint ?? (key && this.options.routes.slotOf(key));
  }

  /**
   * Sends batches from the lanes in round-robin order, until the lanes are empty or their senders
   * are full.
   */
  private pump(): void {
    for (let sent = true; sent;) {
      sent = false;
      for (const [name, lane] of this.lanes) {
        if (lane.operations.length === 0) this.lanes.delete(name);
        else if (lane.sender.hasRoom(lane.endpoint)) {
          this.sendFrom(lane);
          sent = true;
        }
      }
    }
  }

  private sendFrom(lane: Lane): void {
    const batch = this.cut(lane);
    const [first] = batch;
    if (first === undefined) return;
    const { routes } = this.options;
    let deadline = first.deadline;
    for (const operation of batch) {
      operation.flying = true;
      operation.endpoint = lane.endpoint;
      deadline = Math.max(deadline, operation.deadline);
    }
    const request = {
      header: { redirect: lane.redirect, mapVersion: routes.mapVersion },
      operations: batch.map(({ message }) => message),
      timeoutMs: Math.max(1, Math.min(attemptMsMax, deadline - Date.now())),
    };
    lane.sender.send({ endpoint: lane.endpoint, request, deadline }, (error, reply) => {
      for (const operation of batch) operation.flying = false;
      if (reply !== undefined) this.take(lane.endpoint, batch, reply);
      else if (error !== undefined) this.takeFailure(lane.endpoint, batch, error);
      this.pump();
    });
  }

  /**
   * Removes the next batch from a lane. Operations that settled while queued are dropped, so the
   * batch may be empty.
   */
  private cut(lane: Lane): Operation[] {
    const valuesMax = Math.max(valuesMin, replyBytesMax / (this.valueBytes * valueGrowth));
    const batch: Operation[] = [];
    let bytes = 0;
    let values = 0;
    let taken = 0;
    for (const operation of lane.operations) {
      const full =
        batch.length >= lane.lengthMax ||
        (batch.length > 0 && bytes + operation.bytes > batchBytesMax) ||
        values >= valuesMax;
      if (full) break;
      taken += 1;
      if (operation.settled) continue;
      batch.push(operation);
      bytes += operation.bytes;
      if (operation.returnsValue) values += 1;
    }
    lane.operations = lane.operations.slice(taken);
    return batch;
  }

  private take(endpoint: string, batch: readonly Operation[], reply: BatchReply): void {
    this.options.routes.reached(endpoint, reply.header?.mapVersion);
    this.options.onReply(reply);
    const refused: Refused[] = [];
    this.valueBytes = Math.max(16, this.valueBytes * 0.95);
    for (const [at, operation] of batch.entries()) {
      const result: OperationResultMessage = reply.results?.[at] ?? {};
      const error = errorOfResult(result, endpoint);
      if (error !== undefined) refused.push([operation, error]);
      else {
        this.valueBytes = Math.max(this.valueBytes, ownedResult(result, reply));
        operation.resolve(result);
      }
    }
    this.takeRefused(endpoint, refused, batch.length);
  }

  /**
   * Handles the failure of a whole batch. If the node is unreachable, operations queued for it are
   * routed again.
   */
  private takeFailure(endpoint: string, batch: readonly Operation[], error: KvError): void {
    if (error.fields.unreachable === true) {
      // Mark the node as unreachable first, so that the requeued operations do not choose it again.
      this.options.routes.onFailure(undefined, endpoint, error);
      for (const lane of this.lanes.values()) {
        if (lane.endpoint !== endpoint) continue;
        const { operations } = lane;
        lane.operations = [];
        for (const operation of operations) this.enqueue(operation);
      }
    }
    const refused = batch.map((operation): Refused => [operation, error]);
    this.takeRefused(endpoint, refused, batch.length);
  }

  /**
   * Retries or fails each rejected operation of a batch. Operations with the same retry delay share
   * one timer.
   */
  private takeRefused(endpoint: string, refused: readonly Refused[], length: number): void {
    const waiting = new Map<number, Operation[]>();
    for (const [operation, error] of refused) {
      if (operation.settled) continue;
      const waitMs = this.waitMs(endpoint, operation, error, length);
      const others = waitMs === undefined ? undefined : waiting.get(waitMs);
      if (waitMs === undefined) operation.fail(error);
      else if (others === undefined) waiting.set(waitMs, [operation]);
      else others.push(operation);
    }
    for (const [waitMs, operations] of waiting) {
      if (waitMs === 0) this.resume(operations);
      // This timer is unreferenced because each operation's deadline timer already keeps the
      // process alive.
      else setTimeout(this.resume, waitMs, operations).unref();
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
    const waitMs = operation.attempts.next(endpoint, error, operation.deadline);
    // One bad operation makes a whole batch, or a whole stream, fail with the same error. Resending
    // the operations one by one isolates it.
    const wrong = error.code === 'KV_TOO_LARGE' || error.code === 'KV_INVALID';
    if (wrong && !operation.alone && (length > 1 || error.outcome === 'unknown')) {
      operation.alone = true;
      return 0;
    }
    const { routes } = this.options;
    routes.onFailure(this.slotOf(operation), endpoint, error);
    operation.hint = operation.key && routes.hinted(operation.key, error);
    return waitMs;
  }

  private readonly resume = (operations: readonly Operation[]): void => {
    for (const operation of operations) if (!operation.settled) this.enqueue(operation);
  };
}

/** Returns the error of an operation's result, or undefined if the operation succeeded. */
function errorOfResult(result: OperationResultMessage, endpoint: string): KvError | undefined {
  if (result.error) return errorOfDetail(result.error);
  if (resultOf(result) !== undefined) return undefined;
  return new KvError(`${endpoint}: the reply has no result for this operation`, {
    code: 'KV_INTERNAL',
    outcome: 'unknown',
  });
}

function fullError(): KvError {
  return new KvError(
    `more than ${liveMax} operations or ${liveBytesMax} bytes are waiting in this client: ` +
      'await some before you start others',
    { code: 'KV_OVERLOADED', outcome: 'notApplied' },
  );
}
