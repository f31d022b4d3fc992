/** A Pipeline call that the lean listener serves itself. It ends with the statuses that grpc-js gives. */
import { status as statusCodes } from '@grpc/grpc-js';
import type { BatchReply, BatchRequest } from '../../../proto/messages.js';
import type { UserPermissions } from '../../auth/access.js';
import { KiB } from '../../bytes.js';
import { KvError, messageOf } from '../../errors.js';
import type { DeadlineWaiter } from '../../router/deadlines.js';
import type { RpcEnvironment } from '../../router/unary.js';
import { decodeBatch, encodeBatchReply } from '../../wire/exact-ids.js';
import { frameMessage } from '../../wire/grpc-frame.js';
import { toKvError } from '../../wire/status.js';
import { encodeBlock } from '../http2/hpack-encoder.js';
import type { ServerStream, StreamConsumer } from '../http2/server-stream.js';
import { acceptedEncodings } from './compression.js';
import { MessageQueue } from './message-queue.js';
import { asPipelineError, type Evictable, type RequestBudget } from './request-budget.js';
import {
  messageBytesMaxOf,
  unreadError,
  unreadMsMax,
  type PipelineSink,
  type StreamMethods,
} from './stream-methods.js';
import { replyContentType, statusFields } from './unary-call.js';

const headFields = [
  [':status', '200'],
  ['content-type', replyContentType],
  ['grpc-accept-encoding', acceptedEncodings],
] as const;

/** `send` waits once so many replies wait for the client, as in grpc-js, and they have more than these bytes. */
const waitingMax = 16;
const waitingBytesMax = 32 * KiB;
/** Other work gets its turn after so many batches: those that are refused wait for nothing. */
const batchesPerTurn = 256;

export interface PipelineStreamOptions {
  readonly stream: ServerStream;
  readonly terms: RpcEnvironment;
  readonly budget: RequestBudget;
  readonly access: () => UserPermissions | undefined;
  /** Called once, with the name of the gRPC status. */
  readonly ended: (code: string) => void;
}

export class PipelineStream implements StreamConsumer, PipelineSink, Evictable {
  ended = false;
  readonly access: PipelineSink['access'];
  private readonly options: PipelineStreamOptions;
  private readonly queue = new MessageQueue();
  /** Bytes of the queue that still count against the stream's window. */
  private heldBytes = 0;
  private isWhole = false;
  /** Size of all replies so far. */
  private replyBytes = 0;
  private patience: DeadlineWaiter | undefined;
  private wake: (() => void) | undefined;
  /** Resolves when the client has room again. */
  private room: Promise<void> | undefined;

  constructor(options: PipelineStreamOptions) {
    this.options = options;
    this.access = options.access;
  }

  /** Never rejects: an error becomes the status of the call. */
  async serve(method: StreamMethods['pipeline']): Promise<void> {
    try {
      await method(this.requests(), this);
      this.finish({ 'grpc-status': String(statusCodes.OK) });
    } catch (error) {
      this.finish(statusFields(toKvError(error)));
    }
  }

  onData(bytes: Buffer): void {
    if (this.ended) return;
    this.queue.push(bytes);
    this.heldBytes += bytes.length;
    this.options.budget.hold(this, this.queue.bytes);
    this.wake?.();
  }

  onEnd(): void {
    this.isWhole = true;
    this.wake?.();
  }

  onGone(): void {
    this.leave(statusCodes.CANCELLED);
  }

  evict(error: KvError): void {
    this.finish(statusFields(asPipelineError(error)));
  }

  send(reply: BatchReply): Promise<void> {
    const { stream } = this.options;
    if (this.ended) return Promise.resolve();
    if (this.replyBytes === 0) stream.sendHead(encodeBlock(headFields));
    const framed = frameMessage(encodeBatchReply(reply));
    this.replyBytes += framed.length;
    stream.sendBody(framed);
    if (stream.body.length >= waitingMax && stream.bodyBytes > waitingBytesMax)
      this.room ??= this.untilRead();
    return this.room ?? Promise.resolve();
  }

  private async *requests(): AsyncGenerator<BatchRequest> {
    const { queue } = this;
    const { limits, clock } = this.options.terms;
    const bytesMax = messageBytesMaxOf(limits);
    // During each wait bytes may arrive or the call may end, so each round looks at both anew.
    for (let count = 1; !this.ended; count++) {
      if (queue.nextBytes > bytesMax) {
        this.finish(tooLargeFields(queue.nextBytes, bytesMax));
        return;
      }
      const message = queue.take();
      if (message !== undefined) this.options.budget.hold(this, queue.bytes);
      // The message that the service waits for may be larger than the window.
      this.holdOnly(message === undefined ? 0 : queue.bytes);
      if (message !== undefined) yield batchIn(message);
      else if (this.isWhole) return;
      else await new Promise<void>((resolve) => (this.wake = resolve));
      if (count % batchesPerTurn === 0)
        await new Promise<void>((resolve) => {
          clock.atEndOfTick(resolve);
        });
    }
  }

  private holdOnly(bytes: number): void {
    if (this.heldBytes <= bytes) return;
    this.options.stream.consumed(this.heldBytes - bytes);
    this.heldBytes = bytes;
  }

  private untilRead(): Promise<void> {
    const { stream, terms } = this.options;
    return new Promise((resolve, reject) => {
      this.watch(reject);
      stream.onRoom = () => {
        if (this.patience !== undefined) terms.deadlines.remove(this.patience);
        this.room = undefined;
        resolve();
      };
    });
  }

  /** Fails when the client takes nothing for too long; a slow one may take its time. */
  private watch(fail: (error: Error) => void): void {
    const { stream, terms } = this.options;
    const taken = this.replyBytes - stream.bodyBytes;
    this.patience = {
      deadlineMs: terms.clock.monotonicMs() + unreadMsMax,
      expire: () => {
        if (this.replyBytes - stream.bodyBytes > taken) this.watch(fail);
        else fail(unreadError(unreadMsMax));
      },
    };
    terms.deadlines.add(this.patience);
  }

  private finish(status: Readonly<Record<string, string>>): void {
    if (!this.leave(Number(status['grpc-status']))) return;
    const fields = Object.entries(status);
    this.options.stream.end(encodeBlock(this.replyBytes > 0 ? fields : [...headFields, ...fields]));
  }

  /** Ends the call and all its waits once; false when it has ended already. */
  private leave(code: number): boolean {
    if (this.ended) return false;
    this.ended = true;
    this.options.ended(statusCodes[code] ?? 'UNKNOWN');
    this.queue.clear();
    this.options.budget.release(this);
    this.options.stream.onRoom?.();
    this.wake?.();
    return true;
  }
}

function batchIn(message: Buffer): BatchRequest {
  try {
    return decodeBatch(message);
  } catch (cause) {
    throw new KvError(`a batch is malformed protobuf: ${messageOf(cause)}`, {
      code: 'KV_INTERNAL',
      outcome: 'unknown',
      cause,
    });
  }
}

/** Has no details: "not applied" would not hold for the other batches of the stream. */
function tooLargeFields(bytes: number, bytesMax: number): Readonly<Record<string, string>> {
  return {
    'grpc-status': String(statusCodes.RESOURCE_EXHAUSTED),
    'grpc-message': `a batch is ${bytes} bytes, the limit is ${bytesMax}: send smaller batches`,
  };
}
