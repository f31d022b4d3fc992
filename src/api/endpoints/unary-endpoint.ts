/**
 * The fast endpoint: unary calls served straight on `node:http2`. grpc-js spends 35-60 us of the one core
 * a leader has on such a call, this about half.
 */
import {
  constants,
  type Http2Session,
  type ServerHttp2Stream,
  type IncomingHttpHeaders,
  type OutgoingHttpHeaders,
} from 'node:http2';
import type { KvError } from '../../errors.js';
import { frameMessage } from '../../wire/grpc-frame.js';
import type { RequestBudget } from './request-budget.js';
import { ReplyFlow } from './reply-flow.js';
import {
  foreignStatus,
  refusalFields,
  replyContentType,
  UnaryCall,
  type Answers,
  type CallHead,
} from './unary-call.js';
import { streamsRequests } from './stream-methods.js';
import { forwardedHeader, type RpcEnvironment, type UnaryMethod } from '../../router/unary.js';

const okHeaders = { ':status': 200, 'content-type': replyContentType } as const;
const okTrailers = { 'grpc-status': '0' } as const;
const respondWithTrailers = { waitForTrailers: true } as const;

export class UnaryEndpoint {
  private readonly terms: RpcEnvironment;
  private readonly budget: RequestBudget;
  private readonly flows = new WeakMap<Http2Session, ReplyFlow>();

  constructor(terms: RpcEnvironment, budget: RequestBudget) {
    this.terms = terms;
    this.budget = budget;
  }

  /** Takes over a stream; `method` is the implementation of its path, `rights` says what the caller may do. */
  accept(
    stream: ServerHttp2Stream,
    headers: IncomingHttpHeaders,
    method: UnaryMethod,
    rights: Pick<CallHead, 'access' | 'accessNow'>,
  ): void {
    stream.on('error', () => {
      // The peer reset the stream; 'close' follows.
    });
    const foreign = foreignStatus(headers[':method'], headers['content-type']);
    if (foreign !== undefined) {
      answerAtOnce(stream, { ':status': foreign });
      return;
    }
    const { session } = stream;
    // The connection is gone already.
    if (session === undefined) return;
    const answers = new StreamAnswers(stream, this.budget);
    const call = new UnaryCall(this.flowOf(session), this.budget, method, answers);
    stream.on('close', () => {
      call.close();
    });
    call.begin({
      path: headers[':path'] ?? '',
      timeout: single(headers['grpc-timeout']),
      encoding: single(headers['grpc-encoding']),
      forwarded: headers[forwardedHeader] !== undefined,
      ...rights,
    });
    if (call.ended) return;
    stream.on('data', (chunk: Buffer) => {
      call.onData(chunk);
    });
    stream.on('end', () => {
      call.onEnd();
    });
  }

  /** Answers a stream of any kind with an error. */
  refuse(stream: ServerHttp2Stream, path: string, error: KvError): void {
    stream.on('error', () => {
      // The peer reset the stream: it has its answer.
    });
    const answers = new StreamAnswers(stream, this.budget);
    if (streamsRequests(path)) answers.refuse(error);
    else answers.refuseAfterRequest(error);
  }

  private flowOf(session: Http2Session): ReplyFlow {
    let flow = this.flows.get(session);
    if (flow === undefined) {
      flow = new ReplyFlow(this.terms, {
        takenBytes: () => (session.destroyed ? 0 : session.socket.bytesWritten),
        cut: (reason) => {
          endCalmly(session, reason);
        },
      });
      this.flows.set(session, flow);
    }
    return flow;
  }
}

class StreamAnswers implements Answers {
  private readonly stream: ServerHttp2Stream;
  private readonly budget: RequestBudget;

  constructor(stream: ServerHttp2Stream, budget: RequestBudget) {
    this.stream = stream;
    this.budget = budget;
  }

  reply(message: Uint8Array): void {
    const { stream } = this;
    if (stream.destroyed || stream.closed) return;
    stream.respond(okHeaders, respondWithTrailers);
    stream.once('wantTrailers', () => {
      stream.sendTrailers(okTrailers);
    });
    stream.end(frameMessage(message));
  }

  refuse(error: KvError): void {
    const { stream } = this;
    if (stream.destroyed || stream.closed) return;
    answerAtOnce(stream, { ':status': 200, ...refusalFields(error) });
  }

  refuseAfterRequest(error: KvError): void {
    const send = this.budget.deferRefusal(() => {
      this.refuse(error);
    });
    this.stream.on('end', send).on('close', send).resume();
  }
}

/** Headers and nothing else. */
export function answerAtOnce(stream: ServerHttp2Stream, headers: OutgoingHttpHeaders): void {
  stream.respond(headers, { endStream: true });
  // The request may still be arriving: tell the client that this node no longer reads it. Not before the headers
  // are sent: from Node 22 on a reset drops those that still wait.
  setImmediate(() => {
    if (!stream.destroyed && !stream.readableEnded) stream.close(constants.NGHTTP2_NO_ERROR);
  });
}

/** Ends a connection whose client asks too much, and tells it why. */
export function endCalmly(session: Http2Session, reason: string): void {
  if (session.destroyed) return;
  const code = constants.NGHTTP2_ENHANCE_YOUR_CALM;
  session.goaway(code, 0, Buffer.from(reason));
  session.destroy(new Error(reason), code);
}

export function single(value: string | string[] | undefined): string | undefined {
  return Array.isArray(value) ? value[0] : value;
}
