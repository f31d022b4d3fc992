/**
 * One unary call, whatever carries it: collects its body, keeps its deadline, and gives exactly one
 * answer. gRPC over HTTP/2 is a POST whose body is one framed message, answered by headers, one framed
 * message and trailers with the status.
 */
import type { UserPermissions } from '../../auth/access.js';
import { KvError } from '../../errors.js';
import type { Expiring } from '../../router/deadlines.js';
import { acceptedEncodings, decompress } from './compression.js';
import {
  encodeGrpcMessage,
  framePrefixBytes,
  parseUnaryBody,
  parseTimeoutMs,
} from '../../wire/grpc-frame.js';
import type { ApiLimits } from '../../config/limits.js';
import type { FlowingCall, ReplyFlow } from './reply-flow.js';
import { uncountedBytesMax, type Evictable, type RequestBudget } from './request-budget.js';
import { toStatusTrailers, toKvError } from '../../wire/status.js';
import { stepMigrationPath, type CallContext, type UnaryMethod } from '../../router/unary.js';

export const replyContentType = 'application/grpc+proto';

/** The error of a call whose deadline passed. */
export function deadlineError(mayHaveApplied: boolean): KvError {
  const outcome = mayHaveApplied ? 'unknown' : 'notApplied';
  const text = mayHaveApplied
    ? 'deadline passed while the request was under way: it may have been applied; ' +
      'retry with the same session, or read'
    : 'deadline passed before the request was carried out';
  return new KvError(text, { code: 'KV_DEADLINE', outcome });
}

/** A timeout from a client as an absolute, bounded deadline. */
export function deadlineOf(timeoutMs: number | undefined, now: number, limits: ApiLimits): number {
  return now + Math.min(timeoutMs ?? limits.timeoutMsDefault, limits.timeoutMsMax);
}

export function tooLarge(what: string, size: number, limit: number): KvError {
  return new KvError(`${what} is ${size} bytes, the limit is ${limit}`, {
    code: 'KV_TOO_LARGE',
    outcome: 'notApplied',
    limit,
    size,
  });
}

/** The fields of a response that is an error and nothing else. */
export function refusalFields(error: KvError): Readonly<Record<string, string>> {
  return {
    'content-type': replyContentType,
    ...statusFields(error),
    'grpc-accept-encoding': acceptedEncodings,
  };
}

/** The trailers of a call that ends with an error. */
export function statusFields(error: KvError): Readonly<Record<string, string>> {
  const { code, message, details } = toStatusTrailers(error);
  return {
    'grpc-status': String(code),
    'grpc-message': encodeGrpcMessage(message),
    'grpc-status-details-bin': Buffer.from(details).toString('base64'),
  };
}

/** Where the one answer of a call goes; called once at most, while there is somebody to answer. */
export interface Answers {
  reply(message: Uint8Array): void;
  refuse(error: KvError): void;
  /** Refuses once the rest of the request has been discarded: `RequestBudget.deferRefusal`. */
  refuseAfterRequest(error: KvError): void;
}

/**
 * The HTTP status of a request that is none of gRPC; undefined: it is one. Other clients of HTTP/2 would take a
 * gRPC error, whose HTTP status is 200, for a success.
 */
export function foreignStatus(
  method: string | undefined,
  contentType: string | undefined,
): 405 | 415 | undefined {
  if (method !== 'POST') return 405;
  // Most calls name just this, and `startsWith` compares character by character.
  if (contentType === 'application/grpc') return undefined;
  return contentType?.startsWith('application/grpc') === true ? undefined : 415;
}

/** What the fields of a request say of the call. */
export interface CallHead {
  readonly path: string;
  /** The header grpc-timeout. */
  readonly timeout: string | undefined;
  /** The header grpc-encoding. */
  readonly encoding: string | undefined;
  /** The header of this name is there. */
  readonly forwarded: boolean;
  readonly access: UserPermissions | undefined;
  /** Asks for `access` again: the request may come long after its headers. Throws KvError. Undefined: for no user. */
  readonly accessNow: (() => UserPermissions | undefined) | undefined;
}

/** Replies of these bring values. */
const pathsWithValues: ReadonlySet<string> = new Set(
  ['Get', 'Txn', 'Batch', 'ScanPage'].map((method) => `/quorate.v1.KV/${method}`),
);

export class UnaryCall implements CallContext, Expiring, FlowingCall, Evictable {
  deadlineMs = 0;
  watchedAt = 0;
  forwarded = false;
  access: UserPermissions | undefined;
  private accessNow: CallHead['accessNow'];
  ended = false;
  mayHaveApplied = false;
  mayBeLarge = false;
  /** The whole request, once it has come. */
  private request: Uint8Array | undefined;
  /** Bytes of the reply, until it has left. */
  private unreadBytes = 0;
  private first: Buffer | undefined;
  private rest: Buffer[] | undefined;
  private bytes = 0;
  private bytesMax = 0;
  private encoding: string | undefined;
  private readonly flow: ReplyFlow;
  private readonly budget: RequestBudget;
  private readonly method: UnaryMethod;
  private readonly answers: Answers;

  /** `flow`: of its connection. */
  constructor(flow: ReplyFlow, budget: RequestBudget, method: UnaryMethod, answers: Answers) {
    this.flow = flow;
    this.budget = budget;
    this.method = method;
    this.answers = answers;
  }

  begin(head: CallHead): void {
    const { clock, limits, deadlines } = this.flow.terms;
    this.mayBeLarge = pathsWithValues.has(head.path);
    this.access = head.access;
    this.accessNow = head.accessNow;
    this.forwarded = head.forwarded && head.access === undefined;
    if (this.forwarded) this.flow.isFromNode = true;
    this.bytesMax = head.path === stepMigrationPath ? limits.stepBytesMax : limits.requestBytesMax;
    this.encoding = head.encoding;
    try {
      this.deadlineMs = deadlineOf(parseTimeoutMs(head.timeout), clock.monotonicMs(), limits);
    } catch (error) {
      this.refuseEarly(toKvError(error));
      return;
    }
    deadlines.enter(this);
  }

  /** A piece of the body, which is kept until the body is whole. `isLast`: `onEnd` follows at once. */
  onData(chunk: Buffer, isLast = false): void {
    if (this.ended) return;
    this.bytes += chunk.length;
    if (this.first === undefined) this.first = chunk;
    else (this.rest ??= []).push(chunk);
    if (this.bytes > this.bytesMax + framePrefixBytes) {
      // The rest has not arrived, but the prefix tells its size.
      const prefix = Buffer.concat([this.first, ...(this.rest ?? [])], framePrefixBytes);
      const size = Math.max(prefix.readUInt32BE(1), this.bytes - framePrefixBytes);
      this.refuseEarly(tooLarge('request', size, this.bytesMax));
    } else if (!isLast && this.bytes > uncountedBytesMax) this.budget.hold(this, this.bytes);
  }

  /** The body is whole. */
  onEnd(): void {
    if (this.ended) return;
    const first = this.first ?? Buffer.alloc(0);
    const body = this.rest === undefined ? first : Buffer.concat([first, ...this.rest]);
    this.dropPieces();
    try {
      const { bytes, isCompressed } = parseUnaryBody(body);
      if (!isCompressed) this.start(bytes);
      else {
        const { encoding, bytesMax } = this;
        decompress({ bytes, encoding, bytesMax }, (error, message) => {
          if (error !== undefined) this.fail(error);
          else if (!this.ended) this.start(message);
        });
      }
    } catch (error) {
      this.fail(toKvError(error));
    }
  }

  private start(request: Uint8Array): void {
    if (this.deadlineMs <= this.flow.terms.clock.monotonicMs()) {
      this.fail(deadlineError(false));
      return;
    }
    try {
      if (this.accessNow !== undefined) this.access = this.accessNow();
    } catch (error) {
      this.fail(toKvError(error));
      return;
    }
    this.request = request;
    this.flow.begin(this);
  }

  /** Called by the flow of replies, when there is room for one more. */
  run(): void {
    if (this.request === undefined) return;
    this.method(this.request, this, (error, reply) => {
      if (error !== undefined) this.fail(error);
      else if (reply !== undefined && this.leave(reply.length)) this.answers.reply(reply);
    });
  }

  /** Called by the watch of the deadlines. */
  expire(): void {
    this.fail(deadlineError(this.mayHaveApplied));
  }

  fail(error: KvError): void {
    if (this.leave()) this.answers.refuse(error);
  }

  evict(error: KvError): void {
    this.fail(error);
  }

  private refuseEarly(error: KvError): void {
    if (this.leave()) this.answers.refuseAfterRequest(error);
  }

  private dropPieces(): void {
    if (this.bytes > uncountedBytesMax) this.budget.release(this);
    this.bytes = 0;
    this.first = undefined;
    this.rest = undefined;
  }

  /** Called when its stream is closed: the reply has left, or the client is gone. */
  close(): void {
    this.leave();
    this.flow.taken(this.unreadBytes);
    this.unreadBytes = 0;
  }

  /** Ends the call once; false when it has ended already. `replyBytes`: if it has a reply. */
  private leave(replyBytes?: number): boolean {
    if (this.ended) return false;
    this.ended = true;
    this.dropPieces();
    this.flow.terms.deadlines.leave(this);
    this.unreadBytes = replyBytes ?? 0;
    if (this.request !== undefined) this.flow.end(this, replyBytes);
    return true;
  }
}
