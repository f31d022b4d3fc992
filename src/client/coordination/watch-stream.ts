/**
 * Turns a series of KV.Watch calls into one sequence without gaps or repetitions. When a call fails, the next one
 * continues on another node from the last token. Only whole log entries are passed on, because a resumed call repeats
 * the fragments of an unfinished one.
 */
import {
  KeyEventKind,
  type KeyEvent,
  type KeyWatchReply,
  type KeyWatchRequest,
} from '../../../proto/messages.js';
import { notAppliedError, unavailableError, type KvError } from '../../runtime/errors.js';
import { findIntervalSlot, prefixInterval } from '../../slots/key-interval.js';
import type { Slot } from '../../slots/slot.js';
import { rpc } from '../../wire/rpc.js';
import { Attempts } from '../attempts.js';
import type { Connections } from '../connections.js';
import { sleepUnlessAborted } from '../retried-calls.js';
import { nearbyTimeShare } from '../routing/nearby-nodes.js';
import type { Routes } from '../routing/routes.js';
import { callStream } from '../stream-call.js';
import { asKvError, cancelledError } from '../unary-call.js';

/** Nodes send a heartbeat every 5 s. */
const defaultSilenceMsMax = 12_000;
/** The delay between attempts doubles up to this limit. */
const retryDelayMsMax = 1000;

/** Events that may be handed to the application, and the position after them. A listing has no position. */
export interface WatchBatch {
  readonly events: readonly KeyEvent[];
  readonly token: Uint8Array | undefined;
  /** The error that broke the watch. It is set in every batch until the watch has caught up again. */
  readonly outage?: KvError | undefined;
  /** Says whether a retention rule covers the watch, according to the latest node that has reported it. */
  readonly isRetained?: boolean | undefined;
  /** True until the node has confirmed with a quorum of each shard that the watch is up to date. */
  readonly isCatchingUp?: boolean | undefined;
}

export interface WatchStreamContext {
  readonly connections: Connections;
  readonly routes: Routes;
  /** The time at which the first reply must have arrived, in milliseconds since 1970. Later outages have no limit. */
  readonly deadline: number;
  /** A node that sends nothing for this long is replaced. */
  readonly silenceMsMax?: number;
}

/** Follows the replies of successive calls, and knows where the next call must start. */
export class WatchPosition {
  private readonly request: KeyWatchRequest;
  /** The latest resume token or listing token. */
  private token: Uint8Array | undefined;
  private isListing: boolean;
  /** Whether the application has received keys that no token covers. */
  private hasListedKeys = false;
  /** The fragments of one log entry, whose size the node limits. */
  private fragments: KeyEvent[] = [];

  constructor(request: KeyWatchRequest) {
    this.request = request;
    this.token = request.resumeToken;
    this.isListing = request.current === true && this.token === undefined;
  }

  get nextRequest(): KeyWatchRequest {
    return {
      ...this.request,
      current: this.isListing && this.token === undefined,
      resumeToken: this.token ?? new Uint8Array(),
    };
  }

  onReply({ events = [], resumeToken, listingToken }: KeyWatchReply): WatchBatch {
    const released: KeyEvent[] = [];
    for (const event of events) {
      if (event.kind === KeyEventKind.RESET) this.restartListing();
      // A listing without a token is never resumed, so none of its events can be repeated.
      const isFinal = this.isListing && this.token === undefined;
      (isFinal ? released : this.fragments).push(event);
      if (isFinal && event.kv) this.hasListedKeys = true;
      if (event.kind === KeyEventKind.SYNCED) this.isListing = false;
    }
    const token = this.isListing ? listingToken : resumeToken;
    if (token === undefined || token.byteLength === 0)
      return { events: released, token: undefined };
    this.token = token;
    this.hasListedKeys = false;
    return {
      events: released.concat(this.fragments.splice(0)),
      token: this.isListing ? undefined : token,
    };
  }

  /**
   * Returns the events that a broken call causes. A listing without a token starts again. The next one may
   * lack keys that this one had, so the application must discard them.
   */
  onBreak(): WatchBatch {
    this.fragments = [];
    if (!this.hasListedKeys) return { events: [], token: undefined };
    if (this.request.strict === true)
      throw notAppliedError(
        'KV_COMPACTED',
        'the watch broke while it listed the existing keys: start it again',
        { isRead: true },
      );
    return this.onReply({ events: [{ kind: KeyEventKind.RESET }] });
  }

  private restartListing(): void {
    this.isListing = true;
    this.hasListedKeys = false;
    this.token = undefined;
    this.fragments = [];
  }
}

/** Yields a batch for each reply and each break, the first when the watch is established. Ends only by throwing a KvError. */
export async function* streamWatchBatches(
  request: KeyWatchRequest,
  context: WatchStreamContext,
  signal: AbortSignal,
): AsyncGenerator<WatchBatch, never> {
  const { connections, routes, silenceMsMax = defaultSilenceMsMax } = context;
  const { clock } = connections;
  const position = new WatchPosition(request);
  const slot = findOnlySlot(request, routes);
  let { deadline } = context;
  let attempts = new Attempts(true, clock);
  let failures = 0;
  let isEstablished = false;
  let outage: KvError | undefined;
  let isRetained: boolean | undefined;
  // A node of the client's zone is preferred, and then the leader, which learns of a commit first.
  // After a failure, any node will do.
  const nearby = routes.pickNearbyEndpoint(slot);
  let endpoint =
    nearby ?? (slot === undefined ? routes.pickAnyEndpoint() : routes.pickLeaderEndpoint(slot));
  for (;;) {
    const leftMs = (deadline - clock.wallMs()) * (endpoint === nearby ? nearbyTimeShare : 1);
    const firstReplyMsMax = Math.max(1, Math.min(silenceMsMax, leftMs));
    const options = { endpoint, signal, silenceMsMax, firstReplyMsMax };
    let error = unavailableError(`${endpoint}: the watch was ended`);
    try {
      for await (const reply of callStream(connections, rpc.watch, position.nextRequest, options)) {
        routes.onSuccess(endpoint, reply.header?.mapVersion);
        if (failures > 0) attempts = new Attempts(true, clock);
        [deadline, failures, isEstablished] = [Infinity, 0, true];
        if (reply.catchingUp !== true) outage = undefined;
        const { events, token } = position.onReply(reply);
        isRetained = reply.retained ?? isRetained;
        yield { events, token, outage, isRetained, isCatchingUp: reply.catchingUp };
      }
    } catch (reason) {
      error = asKvError(reason);
    }
    const waitMs = attempts.recordFailure(endpoint, error, deadline);
    if (waitMs === undefined && error.code !== 'KV_SLOW_CLIENT') throw attempts.toFinalError(error);
    // A watch also fails for reasons that say nothing about who leads the slot, so only the node is reported.
    routes.onFailure(undefined, endpoint, error);
    if (isEstablished) {
      outage = error;
      yield { ...position.onBreak(), outage, isRetained };
    }
    const backoffMs =
      Math.random() * Math.min(retryDelayMsMax, 25 * 2 ** failures++, deadline - clock.wallMs());
    await sleepUnlessAborted(clock, Math.max(waitMs ?? 0, backoffMs), [signal]);
    if (signal.aborted) throw cancelledError('notApplied');
    endpoint = pickOtherEndpoint(routes, endpoint);
  }
}

function pickOtherEndpoint(routes: Routes, failed: string): string {
  const endpoint = routes.pickReplicaEndpoint();
  return endpoint === failed ? routes.pickAnyEndpoint() : endpoint;
}

/** Returns the slot of a key, or of a prefix that contains a whole hash tag. */
function findOnlySlot({ key, prefix }: KeyWatchRequest, routes: Routes): Slot | undefined {
  const isInOneSlot = prefix !== true || findIntervalSlot(prefixInterval(key)) !== undefined;
  return isInOneSlot ? routes.findSlot(key) : undefined;
}
