/**
 * Serves the requests that other nodes forward on their peer connections, with the handlers of the
 * client port. The node that a request entered has checked its permissions.
 *
 * Invariant: while its connection lasts, every request gets exactly one reply, at the latest at its
 * deadline. When the connection is lost, its requests end, so that a blocked command takes no
 * element that its client cannot receive.
 */
import { notAppliedError, unavailableError, type KvError } from '../../runtime/errors.js';
import type { DeadlineWaiter } from '../../router/calls/deadlines.js';
import { peerMethodPaths } from '../../router/forwarding/peer-forwarder.js';
import type { RpcEnvironment, UnaryMethod, UnaryMethods } from '../../router/calls/unary.js';
import { Lifetime } from '../../runtime/lifetime.js';
import { Call } from '../../shard/base/call.js';
import { withTimeout } from '../../runtime/waits.js';
import {
  busyFlag,
  createControlRecord,
  RecordKind,
  type CallChannel,
  type CallRecord,
  type ChannelHandler,
} from '../../transport/call-channel.js';
import { DeferredReads } from '../../transport/deferred-reads.js';
import { encodeError, toGrpcStatusName } from '../../wire/status.js';
import { ReplyFlowControl, type ThrottledCall } from './reply-flow.js';
import { computeDeadline, deadlineError, largeReplyPaths } from './unary-call.js';

export interface PeerEndpointOptions {
  readonly environment: RpcEnvironment;
  readonly unaryMethods: UnaryMethods;
  readonly accessControl?: { readonly isEnabled: boolean };
  /** Returns true if the replies should tell the other nodes to forward less. */
  readonly isBusy: () => boolean;
  /** Starts timing an RPC for the metrics. The returned function takes the name of its status. */
  readonly onCall: (path: string) => (status: string) => void;
}

const unknownMethod: UnaryMethod = (_request, _call, done) => {
  const text = 'this node does not know the forwarded RPC: it may be of an older version';
  done(notAppliedError('KV_UNIMPLEMENTED', text), undefined);
};

/** Rejects a request from a peer that could be anyone, and whose permission checks mean nothing. */
const rejectUnauthenticated: UnaryMethod = (_request, _call, done) => {
  const text =
    'permissions are enabled, so the leader accepts forwarded requests only with TLS: ' +
    'start every node with --tls and --tls-mode require';
  done(unavailableError(text), undefined);
};

export class PeerEndpoint {
  private readonly options: PeerEndpointOptions;
  /** The channels on which a request may be running or may still arrive. */
  private readonly active = new Set<CallChannel>();
  /** Set while the node is stopping. Ends the wait of `drain`. */
  private onDrained: (() => void) | undefined;

  constructor(options: PeerEndpointOptions) {
    this.options = options;
  }

  /** Starts to serve a new channel, and returns its handler. */
  attach(channel: CallChannel): ChannelHandler {
    this.active.add(channel);
    if (this.onDrained !== undefined) sendGoAway(channel);
    return new ChannelServer(channel, this.options, () => {
      if (this.active.delete(channel) && this.active.size === 0) this.onDrained?.();
    });
  }

  /**
   * Asks all peers to send no new requests, and resolves when they have the replies to their earlier
   * ones, or after `timeoutMs`. Closing the connections then leaves no write with an unknown outcome.
   */
  drain(timeoutMs: number): Promise<void> {
    const drained = new Promise<void>((resolve) => {
      this.onDrained = resolve;
      for (const channel of this.active) sendGoAway(channel);
      if (this.active.size === 0) resolve();
    });
    return withTimeout(this.options.environment.clock, timeoutMs, drained, () => undefined);
  }
}

function sendGoAway(channel: CallChannel): void {
  channel.queue(createControlRecord(RecordKind.goAway));
  channel.scheduleFlush();
}

/** The serving end of one channel. */
class ChannelServer extends Lifetime implements ChannelHandler {
  readonly channel: CallChannel;
  readonly options: PeerEndpointOptions;
  readonly replyFlow: ReplyFlowControl;
  readonly deferredReads: DeferredReads;
  private readonly onIdle: () => void;

  constructor(channel: CallChannel, options: PeerEndpointOptions, onIdle: () => void) {
    super();
    this.channel = channel;
    this.options = options;
    this.onIdle = onIdle;
    this.replyFlow = new ReplyFlowControl(options.environment, undefined);
    this.deferredReads = new DeferredReads(channel);
  }

  onRecord(record: CallRecord): void {
    if (record.kind === RecordKind.request) new PeerCall(this, record).begin();
    else if (record.kind === RecordKind.drained) this.onIdle();
  }

  onSent(bodyBytes: number): void {
    this.replyFlow.releaseBytes(bodyBytes);
    this.deferredReads.restartReads();
  }

  onClose(): void {
    this.end();
    this.onIdle();
  }
}

class PeerCall extends Call implements DeadlineWaiter, ThrottledCall {
  readonly mayBeLarge: boolean;
  waiterIndex = 0;
  generation = 0;
  private isAnswered = false;
  private isSuspended = false;
  /**
   * While a suspended call waits in flow control again, `run` calls this instead of the handler.
   */
  private resume: (() => void) | undefined;
  private readonly server: ChannelServer;
  private readonly request: CallRecord;
  private readonly method: UnaryMethod;
  private readonly recordStatus: (status: string) => void;

  constructor(server: ChannelServer, request: CallRecord) {
    const { environment, unaryMethods, accessControl, onCall } = server.options;
    const { clock, limits } = environment;
    const path = peerMethodPaths[request.method] ?? '';
    super(computeDeadline(request.timeoutMs, clock.monotonicMs(), limits), server);
    this.forwarded = true;
    this.server = server;
    this.request = request;
    const isTrusted =
      server.channel.socket.isAuthenticated === true || accessControl?.isEnabled !== true;
    this.method = isTrusted ? (unaryMethods.get(path) ?? unknownMethod) : rejectUnauthenticated;
    this.mayBeLarge = largeReplyPaths.has(path);
    this.recordStatus = onCall(path);
  }

  begin(): void {
    this.server.options.environment.deadlines.add(this);
    this.server.replyFlow.begin(this);
  }

  /** Invokes the handler. Flow control calls this once the connection has capacity for the reply. */
  run(): void {
    const { resume } = this;
    this.resume = undefined;
    if (this.ended || this.request.timeoutMs === 0) this.expire();
    else if (resume !== undefined) resume();
    else
      this.method(this.request.body, this, (error, reply) => {
        if (error !== undefined) this.fail(error);
        else if (reply !== undefined && !this.deferIfCongested(reply))
          this.answer(RecordKind.reply, reply, 'OK');
      });
  }

  override suspend(): (resume: () => void) => void {
    const { replyFlow } = this.server;
    if (!this.isAnswered) replyFlow.end(this);
    this.isSuspended = true;
    return (resume) => {
      if (this.isAnswered) return;
      this.isSuspended = false;
      this.resume = resume;
      replyFlow.begin(this);
    };
  }

  expire(): void {
    this.fail(deadlineError(this.mayHaveApplied));
  }

  private deferIfCongested({ length }: Uint8Array): boolean {
    return (
      this.isReadOnly && !this.ended && this.server.deferredReads.deferIfCongested(this, length)
    );
  }

  private fail(error: KvError): void {
    this.answer(RecordKind.error, encodeError(error), toGrpcStatusName(error));
  }

  private answer(kind: RecordKind, body: Uint8Array, status: string): void {
    if (this.isAnswered) return;
    this.isAnswered = true;
    this.end();
    const { channel, options, replyFlow, deferredReads, ended: isClosed } = this.server;
    options.environment.deadlines.remove(this);
    deferredReads.remove(this);
    if (this.isSuspended) replyFlow.addUnreadBytes(isClosed ? undefined : body.length);
    else replyFlow.end(this, isClosed ? undefined : body.length);
    this.recordStatus(isClosed ? 'CANCELLED' : status);
    const flags = options.isBusy() ? busyFlag : 0;
    channel.queue({ kind, id: this.request.id, method: flags, timeoutMs: 0, body });
    channel.scheduleFlush();
  }
}
