/**
 * Forwards the requests of gRPC and Redis clients on the peer connections. All requests for one node
 * in one event-loop tick share a frame, and each keeps its own deadline and outcome. A request takes
 * the HTTP/2 connection instead if it is large, or if the peer's version has no call channel.
 *
 * Invariant: a request is sent at most once, and is reported as `notApplied` only if it was never
 * queued or the leader says so. For example, when a connection is lost, every put that
 * is still unanswered has an unknown outcome.
 */
import { KiB, MiB } from '../../runtime/bytes.js';
import type { KvError } from '../../runtime/errors.js';
import type { Clock } from '../../runtime/clock.js';
import {
  busyFlag,
  createControlRecord,
  RecordKind,
  type CallChannel,
  type CallRecord,
  type ChannelHandler,
} from '../../transport/call-channel.js';
import { rpc } from '../../wire/rpc.js';
import { decodeError } from '../../wire/status.js';
import {
  connectionLostError,
  sendUnblockOnAbort,
  unreachableError,
  type ForwardRequest,
  type RpcForwarder,
} from './forwarder.js';
import type { UnaryDone } from '../calls/unary.js';

/** The transaction calls, which are sent only over a call channel; see transactions/messages.ts. */
export const transactionPaths = {
  reserve: '/quorate.v1.Transactions/Reserve',
  read: '/quorate.v1.Transactions/Read',
  prepare: '/quorate.v1.Transactions/Prepare',
  finish: '/quorate.v1.Transactions/Finish',
  status: '/quorate.v1.Transactions/Status',
  check: '/quorate.v1.Transactions/Check',
  awaitChange: '/quorate.v1.Transactions/Await',
  stage: '/quorate.v1.Transactions/Stage',
  probe: '/quorate.v1.Transactions/Probe',
} as const;

/** The RPCs that a call channel carries. The index is the method code on the wire. */
export const peerMethodPaths: readonly string[] = [
  rpc.put.path,
  rpc.delete.path,
  rpc.increment.path,
  rpc.get.path,
  rpc.txn.path,
  rpc.batch.path,
  rpc.scanPage.path,
  rpc.command.path,
  rpc.grant.path,
  rpc.renew.path,
  rpc.revoke.path,
  rpc.readEvents.path,
  rpc.showLease.path,
  ...Object.values(transactionPaths),
];

/** The most request bytes that may wait to be sent to one peer, and so delay its heartbeats. */
export const unsentBytesMax = 256 * KiB;

/**
 * Replaces `unsentBytesMax` for calls that cannot fall back to gRPC, such as a prepare. Such a call
 * delays heartbeats no more than the log entry that it becomes.
 */
export const unsentPeerCallBytesMax = 16 * MiB;
/**
 * Small calls may exceed that limit by a reserve, so that `finish`, `status` and reservation renewals
 * pass a congested connection.
 */
const smallCallReserveBytes = 16 * MiB;
/** A call of up to this size may use the reserve for small calls. */
const smallCallBytesMax = KiB;

/**
 * A connection takes no requests this long before its certificate expires, which would leave their
 * outcomes unknown. The margin covers the longest timeout and a minute of clock skew.
 */
const expiryMarginMs = 180_000;

export interface PeerForwardRequest extends ForwardRequest {
  readonly node: number;
}

export interface PeerForwarderOptions {
  readonly clock: Pick<Clock, 'monotonicMs' | 'wallMs'>;
  /** Sends the requests that cannot take a call channel. */
  readonly fallback: Pick<RpcForwarder, 'forward'>;
  /** Calls `run` at the end of the event-loop tick, just before its Raft messages are sent. */
  readonly atEndOfTick: (run: () => void) => void;
}

export class PeerForwarder {
  /** The number of requests sent on call channels since the start. */
  forwarded = 0;
  private readonly options: PeerForwarderOptions;
  private readonly callers = new Map<number, ChannelCaller>();

  constructor(options: PeerForwarderOptions) {
    this.options = options;
  }

  /**
   * Starts to use a new channel to `node`, and returns its handler. The handler calls `onBusy` for each
   * reply that says that the node is busy.
   */
  attach(node: number, channel: CallChannel, onBusy: () => void): ChannelHandler {
    const caller: ChannelCaller = new ChannelCaller(channel, this.options, onBusy, () => {
      if (this.callers.get(node) === caller) this.callers.delete(node);
    });
    this.callers.set(node, caller);
    return caller;
  }

  /** Sends a request, and calls `done` exactly once with the reply or an error. */
  forward(request: PeerForwardRequest, done: UnaryDone): void {
    const caller = this.callers.get(request.node);
    const method = peerMethodPaths.indexOf(request.path);
    if (caller?.isPeerStopping === true)
      done(unreachableError(request.address, 'it is shutting down'), undefined);
    else if (
      caller === undefined ||
      method < 0 ||
      request.tail !== undefined ||
      !caller.canSend(request.request.length)
    )
      this.options.fallback.forward(request, done);
    else {
      this.forwarded++;
      // The request to unblock ignores the budget and `goAway`, because a client is waiting for it.
      const onReply = sendUnblockOnAbort(request, done, (unblock, ignore) => {
        caller.send(method, unblock, ignore);
      });
      caller.send(method, request, onReply);
    }
  }

  /** Like `forward`, for a call that only the peer port serves. It fails if there is no channel. */
  callPeer(request: PeerForwardRequest, done: UnaryDone): void {
    const caller = this.callers.get(request.node);
    const reservedBytes = request.request.length <= smallCallBytesMax ? smallCallReserveBytes : 0;
    const refuse = (why: string): void => done(unreachableError(request.address, why), undefined);
    if (caller === undefined) refuse('it is not connected');
    else if (caller.isPeerStopping) refuse('it is shutting down');
    else if (caller.unsentBytes > unsentPeerCallBytesMax + reservedBytes)
      refuse('its connection is congested');
    else caller.send(peerMethodPaths.indexOf(request.path), request, done);
  }
}

interface PendingCall {
  readonly request: ForwardRequest;
  readonly done: UnaryDone;
}

/** The calling end of one channel. */
class ChannelCaller implements ChannelHandler {
  isPeerStopping = false;
  /** The unanswered calls by id. The hash tables that a Map discards would keep finished calls alive. */
  private readonly pending: (PendingCall | undefined)[] = [];
  private readonly freeIds: number[] = [];
  private readonly channel: CallChannel;
  private readonly options: PeerForwarderOptions;
  private readonly onBusy: () => void;
  private readonly detach: () => void;

  constructor(
    channel: CallChannel,
    options: PeerForwarderOptions,
    onBusy: () => void,
    detach: () => void,
  ) {
    this.channel = channel;
    this.options = options;
    this.onBusy = onBusy;
    this.detach = detach;
  }

  get unsentBytes(): number {
    return this.channel.unsentBytes;
  }

  canSend(bytes: number): boolean {
    const { expiresAtMs } = this.channel.socket;
    if (expiresAtMs !== undefined && this.options.clock.wallMs() > expiresAtMs - expiryMarginMs)
      return false;
    return this.channel.unsentBytes + bytes <= unsentBytesMax;
  }

  send(method: number, request: ForwardRequest, done: UnaryDone): void {
    const { call, request: body } = request;
    const id = this.freeIds.pop() ?? this.pending.length;
    this.pending[id] = { request, done };
    call.markMayHaveApplied();
    const timeoutMs = Math.max(0, Math.floor(call.deadlineMs - this.options.clock.monotonicMs()));
    this.queue({ kind: RecordKind.request, id, method, timeoutMs, body });
  }

  onRecord({ kind, id, method: flags, body }: CallRecord): void {
    if ((flags & busyFlag) !== 0) this.onBusy();
    if (kind === RecordKind.goAway) this.isPeerStopping = true;
    else if (kind === RecordKind.reply) this.finish(id, undefined, body);
    else if (kind === RecordKind.error) this.finish(id, decodeError(body), undefined);
    if (this.isPeerStopping && this.freeIds.length === this.pending.length)
      this.queue(createControlRecord(RecordKind.drained));
  }

  onClose(): void {
    this.detach();
    for (const [id, call] of this.pending.entries())
      if (call !== undefined)
        this.finish(id, connectionLostError(call.request.address, connectionClosed), undefined);
  }

  private finish(id: number, error: KvError | undefined, reply: Uint8Array | undefined): void {
    const pending = this.pending[id];
    if (pending === undefined) return;
    this.pending[id] = undefined;
    this.freeIds.push(id);
    if (error?.outcome === 'notApplied') pending.request.call.markNotApplied();
    pending.done(error, reply);
  }

  private queue(record: CallRecord): void {
    if (!this.channel.hasQueuedRecords) this.options.atEndOfTick(this.scheduleFlush);
    this.channel.queue(record);
  }

  private readonly scheduleFlush = (): void => {
    this.channel.scheduleFlush();
  };
}

const connectionClosed = new Error('the peer connection closed');
