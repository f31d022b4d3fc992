/** Pipeline: batches on one stream, each answered as soon as it is done. */
import type {
  BatchReply,
  BatchRequest,
  OperationMessage,
  OperationResultMessage,
} from '../../proto/messages.js';
import type { UserPermissions } from '../auth/access.js';
import type { KvError } from '../errors.js';
import type { Expiring } from '../router/deadlines.js';
import type { ExactId } from '../wire/exact-ids.js';
import type { PipelineSink } from './endpoints/stream-methods.js';
import { ReplyRoom } from './endpoints/reply-flow.js';
import { fitted, replyBytesMaxOf, valueBytesOf } from './reply-size.js';
import { toErrorDetail, toKvError } from '../wire/status.js';
import { deadlineError, deadlineOf } from './endpoints/unary-call.js';
import type { CallContext, CallTerms, UnaryDone } from '../router/unary.js';

/** Batches in work on one stream; further ones wait unread. */
const depthMax = 256;

/** Calls exactly one of `done` and, for a request that is wrong as a whole, `refuse`. */
export type RunBatch = (
  request: BatchRequest,
  call: CallContext,
  done: (reply: BatchReply) => void,
  refuse: UnaryDone,
) => void;

export class BatchPipeline {
  private readonly terms: CallTerms;
  private readonly run: RunBatch;
  private readonly sink: PipelineSink;
  private readonly room: ReplyRoom;
  private readonly underWay = new Set<Promise<void>>();
  private onBroken: (error: unknown) => void = () => undefined;

  constructor(terms: CallTerms, run: RunBatch, sink: PipelineSink) {
    this.terms = terms;
    this.run = run;
    this.sink = sink;
    this.room = new ReplyRoom(terms.limits);
  }

  /** Rejects as soon as the client leaves a reply unread for too long, also while it sends nothing more. */
  async serve(requests: AsyncIterable<BatchRequest & ExactId>): Promise<void> {
    const broken = new Promise<never>((_, reject) => {
      this.onBroken = reject;
    });
    await Promise.race([this.answerAll(requests), broken]);
  }

  private async answerAll(requests: AsyncIterable<BatchRequest & ExactId>): Promise<void> {
    const { room, underWay } = this;
    for await (const request of requests) {
      const mayBeLarge = request.operations?.some(bringsValue) === true;
      while (underWay.size > 0 && (underWay.size >= depthMax || !room.has(mayBeLarge)))
        await Promise.race(underWay);
      // The client may have gone away, or stopped reading: no point in more work then.
      if (this.sink.ended) break;
      const work = this.answer(request, mayBeLarge)
        .catch(this.onBroken)
        .finally(() => underWay.delete(work));
      underWay.add(work);
    }
    await Promise.all(underWay);
  }

  private async answer(request: BatchRequest & ExactId, mayBeLarge: boolean): Promise<void> {
    const { room, sink } = this;
    room.begin(mayBeLarge);
    const reply = await this.replyTo(request);
    const results = this.fitted(reply.results ?? [], request);
    const bytes = bytesOf(results);
    room.end(mayBeLarge, bytes);
    const { id = 0, exactId } = request;
    const named: BatchReply & ExactId = { ...reply, results, id, ...(exactId && { exactId }) };
    await sink.send(named);
    room.taken(bytes);
  }

  private fitted(
    results: OperationResultMessage[],
    { header }: BatchRequest,
  ): OperationResultMessage[] {
    const [bytes, bytesMax] = [bytesOf(results), replyBytesMaxOf(header, this.terms.limits)];
    return bytes <= bytesMax ? results : fitted(results, { bytes, bytesMax });
  }

  private replyTo(request: BatchRequest): Promise<BatchReply> {
    const { clock, limits, deadlines } = this.terms;
    return new Promise((resolve) => {
      const timeoutMs = request.timeoutMs || undefined;
      const deadlineMs = deadlineOf(timeoutMs, clock.monotonicMs(), limits);
      const call = new PipelineCall(deadlineMs, (reply) => {
        deadlines.leave(call);
        resolve(reply);
      });
      const failAll = (error: KvError): void => {
        call.answer(allFailed(request, error));
      };
      call.onExpire = failAll;
      deadlines.enter(call);
      try {
        call.access = this.sink.access();
      } catch (error) {
        failAll(toKvError(error));
        return;
      }
      this.run(
        request,
        call,
        (reply) => {
          call.answer(reply);
        },
        (error) => {
          failAll(toKvError(error));
        },
      );
    });
  }
}

function bytesOf(results: readonly OperationResultMessage[]): number {
  return results.reduce((sum, result) => sum + valueBytesOf(result), 0);
}

function bringsValue({ get, put, delete: remove }: OperationMessage): boolean {
  return Boolean(get) || put?.returnPrevious === true || remove?.returnPrevious === true;
}

function allFailed(request: BatchRequest, error: KvError): BatchReply {
  const detail = toErrorDetail(error);
  return { results: (request.operations ?? []).map(() => ({ error: detail })) };
}

/** One batch of a stream as a call with a deadline of its own. */
class PipelineCall implements CallContext, Expiring {
  readonly forwarded = false;
  access: UserPermissions | undefined;
  ended = false;
  mayHaveApplied = false;
  onExpire: (error: KvError) => void = () => undefined;
  readonly deadlineMs: number;
  private readonly done: (reply: BatchReply) => void;

  constructor(deadlineMs: number, done: (reply: BatchReply) => void) {
    this.deadlineMs = deadlineMs;
    this.done = done;
  }

  expire(): void {
    this.onExpire(deadlineError(this.mayHaveApplied));
  }

  answer(reply: BatchReply): void {
    if (this.ended) return;
    this.ended = true;
    this.done(reply);
  }
}
