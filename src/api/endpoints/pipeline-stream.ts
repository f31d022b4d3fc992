/** A Pipeline call that the lean listener serves itself. It ends with the statuses that grpc-js gives. */
import { status as statusCodes } from '@grpc/grpc-js';
import type { BatchReply, BatchRequest } from '../../../proto/messages.js';
import type { Access } from '../../auth/access.js';
import { KiB } from '../../bytes.js';
import type { Expiring } from '../../router/deadlines.js';
import type { CallTerms } from '../../router/unary.js';
import { decodeBatch, encodeBatchReply } from '../../wire/exact-ids.js';
import { frameMessage } from '../../wire/grpc-frame.js';
import { toKvError } from '../../wire/status.js';
import { encodeBlock } from '../http2/hpack-encoder.js';
import type { ServerStream, StreamConsumer } from '../http2/server-stream.js';
import { acceptedEncodings } from './compression.js';
import { MessageQueue } from './message-queue.js';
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

/** While more replies than this wait for the client, `send` waits, too. */
const waitingBytesMax = 32 * KiB;

export interface PipelineStreamOptions {
  readonly stream: ServerStream;
  readonly terms: CallTerms;
  readonly access: () => Access | undefined;
  /** Called once, with the name of the gRPC status. */
  readonly ended: (code: string) => void;
}

export class PipelineStream implements StreamConsumer, PipelineSink {
  ended = false;
  readonly access: PipelineSink['access'];
  private readonly options: PipelineStreamOptions;
  private readonly queue = new MessageQueue();
  /** Bytes of the queue that still count against the stream's window. */
  private heldBytes = 0;
  private isWhole = false;
  private hasReplied = false;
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
    this.wake?.();
  }

  onEnd(): void {
    this.isWhole = true;
    this.wake?.();
  }

  onGone(): void {
    this.leave(statusCodes.CANCELLED);
  }

  send(reply: BatchReply): Promise<void> {
    const { stream } = this.options;
    if (this.ended) return Promise.resolve();
    if (!this.hasReplied) stream.sendHead(encodeBlock(headFields));
    this.hasReplied = true;
    stream.sendBody(frameMessage(encodeBatchReply(reply)));
    if (stream.bodyBytes > waitingBytesMax) this.room ??= this.untilRead();
    return this.room ?? Promise.resolve();
  }

  private async *requests(): AsyncGenerator<BatchRequest> {
    const { queue } = this;
    const bytesMax = messageBytesMaxOf(this.options.terms.limits);
    while (!this.ended) {
      if (queue.nextBytes > bytesMax) {
        this.finish(tooLargeFields(queue.nextBytes, bytesMax));
        return;
      }
      const message = queue.take();
      // The message that the service waits for may be larger than the window.
      this.holdOnly(message === undefined ? 0 : queue.bytes);
      if (message !== undefined) yield decodeBatch(message);
      else if (this.isWhole) return;
      else await new Promise<void>((resolve) => (this.wake = resolve));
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
      const patience: Expiring = {
        deadlineMs: terms.clock.monotonicMs() + unreadMsMax,
        expire: () => {
          reject(unreadError());
        },
      };
      terms.deadlines.enter(patience);
      stream.onRoom = () => {
        terms.deadlines.leave(patience);
        this.room = undefined;
        resolve();
      };
    });
  }

  private finish(status: Readonly<Record<string, string>>): void {
    if (!this.leave(Number(status['grpc-status']))) return;
    const fields = Object.entries(status);
    this.options.stream.end(encodeBlock(this.hasReplied ? fields : [...headFields, ...fields]));
  }

  /** Ends the call and all its waits once; false when it has ended already. */
  private leave(code: number): boolean {
    if (this.ended) return false;
    this.ended = true;
    this.options.ended(statusCodes[code] ?? 'UNKNOWN');
    this.options.stream.onRoom?.();
    this.wake?.();
    return true;
  }
}

/** Has no details: "not applied" would not hold for the other batches of the stream. */
function tooLargeFields(bytes: number, bytesMax: number): Readonly<Record<string, string>> {
  return {
    'grpc-status': String(statusCodes.RESOURCE_EXHAUSTED),
    'grpc-message': `a batch is ${bytes} bytes, the limit is ${bytesMax}: send smaller batches`,
  };
}
