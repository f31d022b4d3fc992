/**
 * Implements the Pipeline RPC, a bidirectional stream of batches. Batches execute concurrently, and
 * each reply is sent as soon as it is ready.
 */
import type { BatchReply, BatchRequest, OperationResultMessage } from '../../../proto/messages.js';
import type { KvError } from '../../runtime/errors.js';
import {
  callCost,
  ConnectionQueue,
  estimateCost,
  overloadError,
} from '../../router/admission/admission-queue.js';
import type { Cohort } from '../../router/admission/concurrency-limit.js';
import type { CallReservation } from '../../router/memory/call-memory.js';
import type { DeadlineWaiter } from '../../router/calls/deadlines.js';
import { nextTick } from '../../runtime/waits.js';
import { Call } from '../../shard/base/call.js';
import type { ExactId } from '../../wire/exact-ids.js';
import { sumValueBytes, unwrapOperation } from '../../wire/operations.js';
import { withFields } from '../../wire/own-fields.js';
import { adaptRetriedReply } from '../grpc/retried-call.js';
import type { PipelineSink } from '../grpc/stream-methods.js';
import { parkIntervalMs, ReplyBudget } from '../grpc/reply-flow.js';
import { fitResultsToLimit, getReplyBytesMax, returnsValue } from './reply-size.js';
import { toErrorDetail, toKvError } from '../../wire/status.js';
import { deadlineError, computeDeadline } from '../grpc/unary-call.js';
import type { RpcEnvironment, UnaryDone } from '../../router/calls/unary.js';
import { TransientSet } from '../../runtime/transient-map.js';
import { batchWaves } from './waves.js';

/**
 * The maximum number of batches in flight per stream. Further requests stay unread, which applies
 * backpressure.
 */
const batchesInFlightMax = 256;
/** The same limit while the node's memory is contended. */
const contendedBatchesMax = 4;
/** The memory of the objects that one running operation of a batch needs. */
export const operationOverheadBytes = 512;

/**
 * Executes a batch and calls exactly one callback: `done` with the reply, or `reject` if the
 * request as a whole is invalid.
 */
export type BatchExecutor = (
  request: BatchRequest,
  call: Call,
  done: (reply: BatchReply) => void,
  reject: UnaryDone,
) => void;

export class BatchPipeline {
  private readonly environment: RpcEnvironment;
  private readonly executor: BatchExecutor;
  /** The stream to which replies are sent. */
  private readonly sink: PipelineSink;
  private readonly replyBudget: ReplyBudget;
  private readonly queue: ConnectionQueue | undefined;
  private readonly batchesInFlight = new TransientSet<Promise<void>>();
  private operationsSinceYield = 0;
  private onCapacity: () => void = () => undefined;
  private onStreamError: (error: unknown) => void = () => undefined;

  constructor(terms: RpcEnvironment, run: BatchExecutor, sink: PipelineSink) {
    this.environment = terms;
    this.executor = run;
    this.sink = sink;
    this.replyBudget = new ReplyBudget(terms);
    this.queue = terms.admission && new ConnectionQueue(terms.admission);
  }

  /**
   * Serves the stream until the requests end. Rejects as soon as a reply cannot be sent, even
   * while waiting for the next request.
   */
  async serve(requests: AsyncIterable<BatchRequest & ExactId>): Promise<void> {
    const streamFailed = new Promise<never>((_, reject) => {
      this.onStreamError = reject;
    });
    await Promise.race([this.serveBatches(requests), streamFailed]);
  }

  private async serveBatches(requests: AsyncIterable<BatchRequest & ExactId>): Promise<void> {
    // A `for await` loop would keep the previous batch alive while it waits for the next one.
    const iterator = requests[Symbol.asyncIterator]();
    const accept = (next: IteratorResult<BatchRequest & ExactId>): boolean | Promise<boolean> =>
      next.done !== true && this.acceptBatch(next.value);
    while (await iterator.next().then(accept)) {
      // One read from the socket can bring many batches, and awaiting those does not yield.
      if (this.operationsSinceYield < batchWaves.length) continue;
      await nextTick(this.environment.clock);
      this.operationsSinceYield = 0;
    }
    await iterator.return?.();
    await Promise.all(this.batchesInFlight);
  }

  /** Starts or refuses a batch. The result is true when the next may be read, or false if the stream has ended. */
  private acceptBatch(request: BatchRequest & ExactId): boolean | Promise<boolean> {
    this.operationsSinceYield += request.operations?.length ?? 0;
    const mayBeLarge = request.operations?.some(returnsValue) === true;
    const reservation = this.environment.memory?.reserve(estimateBatchBytes(request));
    // A batch over the memory limit fails at once. If it waited, every stream could hold several.
    if (reservation?.isRefused === true) {
      const reply = this.adaptReply(request, failAllOperations(request, reservation.createError()));
      reservation.release();
      const { id = 0, exactId } = request;
      const sent = this.sink.send({ ...reply, id, ...(exactId && { exactId }) });
      return this.waitAfterRefusal(sent, mayBeLarge);
    }
    if (this.hasCapacity(mayBeLarge)) return this.launchBatch(request, mayBeLarge, reservation);
    return this.waitForCapacity(mayBeLarge).then(() =>
      this.launchBatch(request, mayBeLarge, reservation),
    );
  }

  /** Keeps the backpressure on the stream, so that a brief shortage does not fail its whole backlog. */
  private async waitAfterRefusal(sent: Promise<void>, mayBeLarge: boolean): Promise<boolean> {
    await sent;
    if (!this.hasCapacity(mayBeLarge)) await this.waitForCapacity(mayBeLarge);
    return !this.sink.ended;
  }

  /** Adds a batch to those in flight, or returns false if the client has disconnected or stopped reading. */
  private launchBatch(
    request: BatchRequest & ExactId,
    mayBeLarge: boolean,
    reservation: CallReservation | undefined,
  ): boolean {
    if (this.sink.ended) {
      reservation?.release();
      return false;
    }
    const work = this.serveBatch(request, mayBeLarge, reservation)
      .catch(this.onStreamError)
      .finally(() => {
        reservation?.release();
        this.batchesInFlight.delete(work);
        this.onCapacity();
      });
    this.batchesInFlight.add(work);
    return true;
  }

  private async waitForCapacity(mayBeLarge: boolean): Promise<void> {
    const stopParking = this.environment.clock.every(parkIntervalMs, () => {
      this.replyBudget.parkSlowCalls();
      this.onCapacity();
    });
    while (this.batchesInFlight.size > 0 && !this.hasCapacity(mayBeLarge))
      await new Promise<void>((resolve) => (this.onCapacity = resolve));
    stopParking();
  }

  private hasCapacity(mayBeLarge: boolean): boolean {
    const countMax =
      this.environment.memory?.isContended === true ? contendedBatchesMax : batchesInFlightMax;
    return this.batchesInFlight.size < countMax && this.replyBudget.hasCapacity(mayBeLarge);
  }

  private async serveBatch(
    request: BatchRequest & ExactId,
    mayBeLarge: boolean,
    reservation: CallReservation | undefined,
  ): Promise<void> {
    const { replyBudget, sink } = this;
    const generation = replyBudget.begin(mayBeLarge);
    const reply = await this.executeBatch(request, reservation);
    const results = this.fitResultsToReplyLimit(
      this.adaptReply(request, reply).results ?? [],
      request,
    );
    const bytes = sumValueBytes(results);
    replyBudget.end(mayBeLarge, bytes, generation);
    const { id = 0, exactId } = request;
    await sink.send(withFields(reply, { results, id, ...(exactId && { exactId }) }));
    replyBudget.releaseBytes(bytes);
  }

  private adaptReply(request: BatchRequest, reply: BatchReply): BatchReply {
    return this.sink.isRetried ? adaptRetriedReply(request, reply) : reply;
  }

  private fitResultsToReplyLimit(
    results: OperationResultMessage[],
    { header }: BatchRequest,
  ): OperationResultMessage[] {
    const [bytes, bytesMax] = [
      sumValueBytes(results),
      getReplyBytesMax(header, this.environment.limits),
    ];
    return bytes <= bytesMax ? results : fitResultsToLimit(results, { bytes, bytesMax });
  }

  private executeBatch(
    request: BatchRequest,
    reservation: CallReservation | undefined,
  ): Promise<BatchReply> {
    const { queue } = this;
    const { clock, limits, deadlines } = this.environment;
    const nowMs = clock.monotonicMs();
    const deadlineMs = computeDeadline(request.timeoutMs || undefined, nowMs, limits);
    if (queue?.refuses(deadlineMs - nowMs) === true)
      return Promise.resolve(failAllOperations(request, overloadError));
    const cost = callCost + estimateCost(request.operations?.length ?? 0, reservation?.bytes ?? 0);
    return new Promise((resolve) => {
      let cohort: Cohort | undefined;
      const call = new PipelineCall(deadlineMs, (reply) => {
        deadlines.remove(call);
        if (queue?.remove(waiter) === false) queue.end(cohort, cost);
        resolve(reply);
      });
      const waiter = {
        onAdmitted: (): void => {
          cohort = queue?.begin(cost);
          this.startBatch(request, call);
        },
      };
      call.reservation = reservation;
      call.fail = (error) => {
        call.answer(failAllOperations(request, error));
      };
      deadlines.add(call);
      if (queue?.request(waiter, cost, call) !== false) waiter.onAdmitted();
    });
  }

  private startBatch(request: BatchRequest, call: PipelineCall): void {
    if (this.sink.ended) {
      call.expire();
      return;
    }
    try {
      call.access = this.sink.access();
      this.executor(
        request,
        call,
        (reply) => {
          call.answer(reply);
        },
        (error) => {
          call.fail(toKvError(error));
        },
      );
    } catch (error) {
      call.fail(toKvError(error));
    }
  }
}

function estimateBatchBytes({ operations = [] }: BatchRequest): number {
  let bytes = operations.length * operationOverheadBytes;
  for (const operation of operations)
    bytes +=
      (unwrapOperation(operation)?.request.key.length ?? 0) + (operation.put?.value?.length ?? 0);
  return bytes;
}

function failAllOperations(request: BatchRequest, error: KvError): BatchReply {
  const detail = toErrorDetail(error);
  return { results: (request.operations ?? []).map(() => ({ error: detail })) };
}

/** The request context of one batch in a Pipeline stream, with its own deadline. */
class PipelineCall extends Call implements DeadlineWaiter {
  declare reservation: CallReservation | undefined;
  /** Answers all operations of the batch with the error. */
  fail: (error: KvError) => void = () => undefined;
  private readonly onReply: (reply: BatchReply) => void;

  constructor(deadlineMs: number, done: (reply: BatchReply) => void) {
    super(deadlineMs);
    this.onReply = done;
  }

  expire(): void {
    this.fail(deadlineError(this.mayHaveApplied));
  }

  answer(reply: BatchReply): void {
    if (this.ended) return;
    this.end();
    this.onReply(reply);
  }
}
