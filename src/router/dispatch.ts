/**
 * Request routing: executes a request on the local replica, forwards it, or redirects the client.
 *
 * Invariant: a request is retried only if it certainly had no effect. For example, a put that
 * arrives during an election is retried every 15 ms, so the client sees a delay, not an error.
 */
import type { ErrorDetail } from '../../proto/messages.js';
import { checkClusterLevel, leaseLevel } from '../config/level.js';
import { KvError, type ErrorCode } from '../errors.js';
import type { Clock } from '../observe/clock.js';
import type { Write } from '../shard/apply/command.js';
import { growsData, listWriteKeys } from '../shard/apply/write-slot.js';
import type { ScanStart } from '../shard/scan-cursor.js';
import { waitCancelledError } from '../shard/executor/blocked-jobs.js';
import type { ReadResult, ScanPage, ScanPageRequest, Job, AppliedWrites } from '../shard/shard.js';
import { isPin } from '../slots/pins.js';
import { noKey, pinSlotOr, slotOf, type Slot } from '../slots/slot.js';
import {
  diskFullError,
  isRejectedWrite,
  noLeaderError,
  notLeaderError,
  unreadableReplyError,
} from './dispatch-errors.js';
import type { PeerForwarder } from './peer-forwarder.js';
import { readWithLogTime } from './log-time-read.js';
import type { Level } from './read-level.js';
import { toKvError } from '../wire/status.js';
import type { CallContext } from './unary.js';
import { toWriteOutcome, type WriteResults, type WriteOutcome } from './outcomes.js';
import type { ForwardedRequest } from './forwarded-request.js';
import {
  buildForwardedWrites,
  buildForwardedRead,
  buildForwardedScan,
  type ForwardingContext,
} from './forwarded-request.js';
import { toRejectionError, crossPinError } from './rejections.js';

/** The delay between two attempts of a request. */
const retryDelayMs = 15;
/** The default time after which retries stop and the client receives the error. */
const retryTimeoutMsDefault = 5000;

export type { ReadResult, ScanPage, ScanPageRequest } from '../shard/shard.js';

/** The local replica of a shard, as `Dispatch` uses it. Each callback is called exactly once. */
export interface ShardAccess {
  readonly id: number;
  readonly isLeader: boolean;
  /** The leader's node id, as far as this replica knows. */
  readonly leaderNode: number | undefined;
  /** Proposes the writes as one command, after setting `call.mayHaveApplied`. */
  write(
    writes: readonly Write[],
    call: CallContext,
    done: (error: KvError | undefined, result: AppliedWrites | undefined) => void,
  ): void;
  read(
    keys: readonly Uint8Array[],
    level: Level,
    call: CallContext,
    done: (error: KvError | undefined, result: ReadResult | undefined) => void,
  ): void;
  /** Reads one page of a scan. Fails with KV_INVALID for a malformed cursor. */
  scan(
    page: ScanPageRequest,
    call: CallContext,
    done: (error: KvError | undefined, result: ScanPage | undefined) => void,
  ): void;
  /** Runs a job, such as a Redis command, on the leader. Both methods reject with KvError. */
  execute<T>(job: Job<T>, call: CallContext): Promise<T>;
  executeReadOnly<T>(job: Job<T>): Promise<T>;
}

/** A shard that has no replica on this node, so that its requests must be forwarded. */
export interface RemoteShard {
  /** The last known leader, or else any node that has a replica. */
  readonly bestNode: number | undefined;
  /** Records that another node named `leader` as the shard's leader. */
  learnLeader(leader: number): void;
  /** Records that a request to `node` failed, so that another node is tried next. */
  avoid(node: number): void;
}

/** The route to a slot's shard, as far as this node knows. */
export type Route =
  | { readonly kind: 'local'; readonly shard: ShardAccess }
  | { readonly kind: 'remote'; readonly shard: RemoteShard }
  /** No route is known yet; `error` gives the reason. */
  | { readonly kind: 'none'; readonly error: KvError };

export interface DispatchOptions {
  readonly clock: Clock;
  readonly forwarder: Pick<PeerForwarder, 'forward'>;
  /** Returns a slot's route. All slots of one shard share the same `shard` object. */
  readonly findRoute: (slot: Slot) => Route;
  /** Returns a key's dedicated slot if it is known to be pinned, or else its hash slot. */
  readonly findSlot: (key: Uint8Array) => Slot;
  /** Returns the slot in which a scan starts. Throws KV_INVALID for a bad cursor. */
  readonly findScanStart: (page: ScanStart) => Destination;
  /** Returns a node's client address, or undefined if it is unknown. */
  readonly findAddress: (node: number) => string | undefined;
  readonly clusterId: string;
  readonly mapVersion: () => number;
  /** Returns the cluster level, or 0 while this node has no topology. */
  readonly clusterLevel?: () => number;
  /** Returns the slot's shard and a node to contact, or undefined before bootstrap. */
  readonly findOwner: (slot: Slot) => OwnerHint | undefined;
  /** Called when another node reports the owner of a slot. */
  readonly onOwner: (slot: Slot, owner: Omit<OwnerHint, 'node'>) => void;
  /** Called when a client or node knows a newer version of the slot map. */
  readonly onMapVersion: (version: number) => void;
  /** Returns true if too few replicas of the shard have free disk space. */
  readonly isDiskFull: (shard: number) => boolean;
}

export interface OwnerHint {
  readonly shard: number;
  /** The slot's ownership epoch, which increases when the slot changes owner. */
  readonly epoch: number;
  /** The shard's leader if known, or else a node that has a replica. */
  readonly node: number | undefined;
}

type HintFields = Pick<ErrorDetail, 'shardId' | 'slotEpoch' | 'mapVersion' | 'pinSlot'>;

/** The slot to which a request is routed. */
export interface Destination {
  /** The hash slot of the request's key, or of one of its keys. */
  readonly hashSlot: Slot;
  /** Returns the key's dedicated slot if it is known to be pinned, or else its hash slot. */
  readonly slot: () => Slot;
}

/** Error codes that send the caller to another node, and therefore carry a routing hint. */
const redirectCodes: ReadonlySet<ErrorCode> = new Set<ErrorCode>([
  'KV_NOT_LEADER',
  'KV_WRONG_SHARD',
  'KV_UNAVAILABLE',
]);

/** The routing options that all requests have in common. */
export interface RequestContext {
  readonly call: CallContext;
  /** True if the client wants a redirect instead of forwarding. */
  readonly redirect: boolean;
  /** The version of the client's slot map, or 0 if it has none. */
  readonly mapVersion: number;
  /** True if the reply must include slot positions for the client's session token. */
  readonly wantPositions: boolean;
  /** The time after which retries stop; `retryTimeoutMsDefault` if omitted. */
  readonly retryTimeoutMs?: number;
}

/** A request whose destination slot is known. */
export interface RoutedRequest extends RequestContext {
  readonly destination: Destination;
  /** True if the keys lie in several slots, which a migration may split between shards. */
  readonly spansSlots?: boolean;
}

export interface WriteRequest extends RoutedRequest {
  readonly writes: readonly Write[];
}

export interface ReadRequest extends RoutedRequest {
  readonly keys: readonly Uint8Array[];
  readonly level: Level;
  /** True if the leader must serve the read and report the shard's clock (log time). */
  readonly wantLogTime?: boolean;
  /** True if the reply should omit the value. */
  readonly withoutValue?: boolean;
}

export interface ScanDispatchRequest extends RequestContext {
  readonly page: ScanPageRequest;
}

/** A request to execute a job, such as a Redis command, on the keys of one slot. */
export interface JobRequest<T> extends RoutedRequest {
  readonly job: Job<T>;
  /** True if the job is read-only. */
  readonly isRead: boolean;
  /** True if the job may need more disk space. */
  readonly growsData: boolean;
  /** Builds the equivalent request for forwarding to the leader. */
  readonly buildForwarded: (context: ForwardingContext) => ForwardedRequest<T>;
}

export type Done<T> = (error: KvError | undefined, result: T | undefined) => void;

type KnownRoute = Exclude<Route, { kind: 'none' }>;

/** Makes one attempt to execute a request over the given route. */
type AttemptFunction<Q, T> = (route: KnownRoute, respond: Done<T>, request: Q) => void;

interface RetryState<Q, T> {
  readonly request: Q;
  readonly done: Done<T>;
  readonly attemptOnce: AttemptFunction<Q, T>;
  /** The monotonic time after which no further attempt starts. */
  readonly untilMs: number;
}

/** Routes each request to the shard that owns its slot, and retries transient errors. */
export class Dispatch {
  readonly clusterId: string;
  readonly mapVersion: () => number;
  private readonly options: DispatchOptions;

  constructor(options: DispatchOptions) {
    this.options = options;
    this.clusterId = options.clusterId;
    this.mapVersion = options.mapVersion;
  }

  /** Returns an opaque value that is identical for slots of the same shard. */
  getOwnerIdentity(slot: Slot): unknown {
    const route = this.options.findRoute(slot);
    return route.kind === 'none' ? undefined : route.shard;
  }

  /** Reports a slot map version seen in a request or reply, if it is newer than ours. */
  onMapVersion(version: number | undefined): void {
    if (version !== undefined && version > this.mapVersion()) this.options.onMapVersion(version);
  }

  /** Returns a key's dedicated slot if it is known to be pinned, or else its hash slot. */
  findSlot(key: Uint8Array): Slot {
    return this.options.findSlot(key);
  }

  findDestination(key: Uint8Array): Destination {
    return { hashSlot: slotOf(key), slot: () => this.options.findSlot(key) };
  }

  /** Returns the slot in which a scan continues. */
  findScanSlot(page: ScanStart): Slot {
    return this.options.findScanStart(page).slot();
  }

  /** Records which shard owns a slot, from the routing hint in another node's error. */
  learnOwner(
    hashSlot: Slot,
    { shardId = 0, slotEpoch = 0, mapVersion, pinSlot }: HintFields,
  ): void {
    this.onMapVersion(mapVersion);
    const slot = pinSlotOr(pinSlot, hashSlot);
    if (shardId > 0) this.options.onOwner(slot, { shard: shardId, epoch: slotEpoch });
  }

  /** Returns the slot named by an error's hint, which may be newer than the local map. */
  findHintedSlot(hashSlot: Slot, { shardId = 0, pinSlot }: HintFields): Slot | undefined {
    if (shardId === 0) return undefined;
    const slot = pinSlotOr(pinSlot, hashSlot);
    return this.options.findOwner(slot) === undefined ? undefined : slot;
  }

  /** Adds the slot's owner to a redirect error, unless the originating node has already done so. */
  addOwnerHint(error: KvError, { hashSlot, slot: findSlot }: Destination): KvError {
    const { fields, code } = error;
    if (!redirectCodes.has(code) || (fields.mapVersion ?? 0) > 0) return error;
    // KV_WRONG_SHARD itself names the key's pinned slot, if any. Otherwise use the local map.
    const fallbackSlot = code === 'KV_WRONG_SHARD' ? hashSlot : findSlot();
    const slot = pinSlotOr(fields.pinSlot, fallbackSlot);
    const owner = this.options.findOwner(slot);
    if (owner === undefined) return error;
    const { shard: shardId, epoch: slotEpoch, node } = owner;
    const address = node === undefined ? undefined : this.options.findAddress(node);
    const leader =
      code === 'KV_WRONG_SHARD' && node !== undefined && address !== undefined
        ? { leaderNode: node, leaderAddress: address }
        : {};
    const mapVersion = this.mapVersion();
    const pin = isPin(slot) ? { pinSlot: slot } : {};
    return new KvError(error.message, {
      ...fields,
      mapVersion,
      shardId,
      slotEpoch,
      ...pin,
      ...leader,
    });
  }

  /** Throws KvError below the level of leases, where an older leader would ignore a put's lease. */
  requireLeases(): void {
    const has = this.options.clusterLevel?.() ?? 0;
    if (has === 0) throw notLeaderError(undefined, undefined);
    const refusal = checkClusterLevel('a lease', { has, needs: leaseLevel });
    if (refusal !== undefined) throw refusal;
  }

  write(request: WriteRequest, done: Done<WriteResults>): void {
    this.executeWithRetry(request, done, this.attemptWrite);
  }

  private readonly attemptWrite: AttemptFunction<WriteRequest, WriteResults> = (
    route,
    respond,
    request,
  ) => {
    if (route.kind === 'remote' || !route.shard.isLeader)
      this.forwardWrite(route, respond, request);
    else if (
      this.options.isDiskFull(route.shard.id) &&
      request.writes.some(({ operation }) => growsData(operation))
    )
      respond(diskFullError(), undefined);
    else {
      route.shard.write(request.writes, request.call, (error, written) => {
        const result = written && this.toWriteResults(written, request);
        const first = result?.results[0];
        // If the shard serves none of the writes, fail the whole request so that it can be
        // rerouted.
        if (first?.kind === 'failed' && result?.results.every(isMisrouted) === true)
          respond(this.addOwnerHint(first.error, request.destination), undefined);
        else respond(error, result);
      });
    }
  };

  private forwardWrite(
    route: KnownRoute,
    respond: Done<WriteResults>,
    request: WriteRequest,
  ): void {
    const { writes } = request;
    const buildForwarded = (): ForwardedRequest<WriteResults> =>
      buildForwardedWrites(writes, this.buildForwardingContext(request));
    this.forwardByRoute(route, request, buildForwarded, (error, result) => {
      for (const [n, each] of result?.results.entries() ?? [])
        if (each.kind === 'failed') this.learnOwner(findHashSlot(writes[n]), each.error.fields);
      respond(error, result);
    });
  }

  /** Converts apply results to outcomes, turning rejected writes into errors. */
  private toWriteResults(written: AppliedWrites, { writes, call }: WriteRequest): WriteResults {
    const { results, logTimeMs, getPositions } = written;
    const outcomes = results.map((result, n): WriteOutcome => {
      if (result.kind !== 'refused') return toWriteOutcome(result, call.replyBudget);
      const { refusal, pin, remembered } = result;
      const operation = writes[n]?.operation;
      const error =
        refusal === 'tooManySlots' && pin !== undefined && operation !== undefined
          ? crossPinError(
              pin,
              listWriteKeys(operation).find((key) => this.findSlot(key) === pin),
              operation.kind === 'transaction',
            )
          : toRejectionError(refusal, pin, remembered);
      return { kind: 'failed', error };
    });
    return { results: outcomes, logTimeMs, getPositions };
  }

  /** Reads keys on any replica, or on the leader if the request asks for log time. */
  read(request: ReadRequest, done: Done<ReadResult>): void {
    this.executeWithRetry(request, done, this.attemptRead);
  }

  private readonly attemptRead: AttemptFunction<ReadRequest, ReadResult> = (
    route,
    respond,
    request,
  ) => {
    const { keys, level, call, wantLogTime = false } = request;
    if (route.kind === 'remote' || (wantLogTime && !route.shard.isLeader))
      this.forwardRead(route, respond, request);
    else if (!wantLogTime) route.shard.read(keys, level, call, respond);
    else readWithLogTime(route.shard, request, respond);
  };

  private forwardRead(route: KnownRoute, respond: Done<ReadResult>, request: ReadRequest): void {
    const { keys, level, wantLogTime = false, withoutValue = false } = request;
    const buildForwarded = (): ForwardedRequest<ReadResult> =>
      buildForwardedRead(
        { keys, level, wantLogTime, withoutValue },
        this.buildForwardingContext(request),
      );
    this.forwardByRoute(route, request, buildForwarded, (error, result) => {
      for (const [n, { fields }] of result?.keyErrors ?? [])
        this.learnOwner(slotOf(keys[n] ?? noKey), fields);
      respond(error, result);
    });
  }

  scan(request: ScanDispatchRequest, done: Done<ScanPage>): void {
    let destination: Destination;
    try {
      destination = this.options.findScanStart(request.page);
    } catch (error) {
      done(toKvError(error), undefined);
      return;
    }
    const buildForwarded = (): ForwardedRequest<ScanPage> =>
      buildForwardedScan(request.page, this.buildForwardingContext(request));
    const doneWithHint: Done<ScanPage> = (error, result) => {
      done(error && this.addOwnerHint(error, destination), result);
    };
    this.executeWithRetry({ ...request, destination }, doneWithHint, (route, respond) => {
      if (route.kind === 'remote')
        this.forwardByRoute(route, { ...request, destination }, buildForwarded, respond);
      else route.shard.scan(request.page, request.call, respond);
    });
  }

  /** Executes a read-only job on any replica, and any other job on the leader. */
  execute<T>(request: JobRequest<T>, done: Done<T>): void {
    const { job, isRead, growsData, call } = request;
    const buildForwarded = (): ForwardedRequest<T> =>
      request.buildForwarded(this.buildForwardingContext(request));
    this.executeWithRetry(request, done, (route, respond) => {
      if (job.blocking?.signal?.aborted === true) respond(waitCancelledError(), undefined);
      else if (route.kind === 'remote' || (!isRead && !route.shard.isLeader))
        this.forwardByRoute(route, request, buildForwarded, respond);
      else if (growsData && this.options.isDiskFull(route.shard.id))
        respond(diskFullError(), undefined);
      else {
        const { shard } = route;
        (isRead ? shard.executeReadOnly(job) : shard.execute(job, call)).then(
          (result) => {
            respond(undefined, result);
          },
          (thrown: unknown) => {
            const error = toKvError(thrown);
            // The read turned out to need the current time, which only the leader knows.
            if (isRead && error.code === 'KV_NOT_LEADER' && !shard.isLeader)
              this.forwardByRoute(route, request, buildForwarded, respond);
            else respond(error, undefined);
          },
        );
      }
    });
  }

  private buildForwardingContext({ mapVersion, wantPositions }: RequestContext): ForwardingContext {
    const { clusterId } = this;
    const onMapVersion = (version: number | undefined): void => {
      this.onMapVersion(version);
    };
    return { clusterId, mapVersion, wantPositions, onMapVersion };
  }

  /** Retries until success, a permanent error or the timeout, rerouting each attempt. */
  private executeWithRetry<Q extends RoutedRequest, T>(
    request: Q,
    done: Done<T>,
    attemptOnce: AttemptFunction<Q, T>,
  ): void {
    this.onMapVersion(request.mapVersion);
    const { retryTimeoutMs = retryTimeoutMsDefault, call, destination } = request;
    const untilMs = Math.min(call.deadlineMs, this.options.clock.monotonicMs() + retryTimeoutMs);
    this.attempt({ request, done, attemptOnce, untilMs }, destination.slot());
  }

  /** Makes one attempt. It allocates only one closure, to keep garbage collection cheap. */
  private attempt<Q extends RoutedRequest, T>(attempts: RetryState<Q, T>, slot: Slot): void {
    const respond: Done<T> = (error, result) => {
      if (error === undefined) attempts.done(undefined, result);
      else this.retryOrFail(attempts, error);
    };
    const route = this.options.findRoute(slot);
    if (route.kind === 'none') respond(route.error, undefined);
    else attempts.attemptOnce(route, respond, attempts.request);
  }

  private retryOrFail<Q extends RoutedRequest, T>(
    attempts: RetryState<Q, T>,
    error: KvError,
  ): void {
    const { request, done, untilMs } = attempts;
    const { clock } = this.options;
    if (!shouldRetry(error, request) || clock.monotonicMs() + retryDelayMs >= untilMs) {
      done(isVisibleToCaller(error, request) ? error : noLeaderError(error), undefined);
      return;
    }
    const hintedSlot = this.findHintedSlot(request.destination.hashSlot, error.fields);
    clock.after(retryDelayMs, () => {
      if (!request.call.ended) this.attempt(attempts, hintedSlot ?? request.destination.slot());
    });
  }

  private forwardByRoute<T>(
    route: KnownRoute,
    request: RoutedRequest,
    buildForwarded: () => ForwardedRequest<T>,
    done: Done<T>,
  ): void {
    if (route.kind === 'local') {
      this.forwardToNode(route.shard.leaderNode, request, buildForwarded, done);
      return;
    }
    const { shard } = route;
    const node = shard.bestNode;
    this.forwardToNode(node, request, buildForwarded, (error, result) => {
      const { leaderNode = 0 } = error?.fields ?? {};
      if (error?.code === 'KV_NOT_LEADER' && leaderNode > 0) shard.learnLeader(leaderNode);
      else if (error !== undefined && node !== undefined && !isRejectedWrite(error))
        shard.avoid(node);
      done(error, result);
    });
  }

  private forwardToNode<T>(
    node: number | undefined,
    routed: RoutedRequest,
    buildForwarded: () => ForwardedRequest<T>,
    done: Done<T>,
  ): void {
    const { redirect, destination } = routed;
    const { deadlineMs, forwarded, ended } = routed.call;
    const address = node === undefined ? undefined : this.options.findAddress(node);
    if (node === undefined || address === undefined || redirect || forwarded) {
      done(notLeaderError(node, address), undefined);
      return;
    }
    // Forward a read with a copy of its context, so that it is never marked `mayHaveApplied`.
    const call = changesData(routed)
      ? routed.call
      : { deadlineMs, forwarded, ended, mayHaveApplied: false };
    const { path, encodeRequest, decodeReply, blocking } = buildForwarded();
    const sent = { node, address, path, request: encodeRequest(), call, blocking };
    this.options.forwarder.forward(sent, (error, reply) => {
      if (error !== undefined) this.learnOwner(destination.hashSlot, error.fields);
      let read: T | undefined;
      try {
        read = reply && decodeReply(reply);
      } catch (cause) {
        done(unreadableReplyError(cause), undefined);
        return;
      }
      done(error, read);
    });
  }
}

function changesData(routed: object): boolean {
  return 'writes' in routed || ('isRead' in routed && routed.isRead === false);
}

/** Returns the hash slot of a write's key, or of a transaction's first key. */
function findHashSlot(write: Write | undefined): Slot {
  return slotOf((write && listWriteKeys(write.operation)[0]) ?? noKey);
}

/** Returns true if a failed attempt should be retried on this node. */
function shouldRetry(
  error: KvError,
  { call, redirect, spansSlots = false }: RoutedRequest,
): boolean {
  if (!isTransientError(error) || call.ended) return false;
  // A migrating slot must not delay the rest of its batch; the client retries its keys separately.
  if (spansSlots && isRoutingError(error)) return false;
  // Only the first node retries a forwarded request (rule D41). A client that asked for redirects
  // contacts the leader or the owner itself.
  return !call.forwarded && (!redirect || error.code === 'KV_UNAVAILABLE');
}

/**
 * Returns true if nothing was applied and a retry may soon succeed. This includes KV_WRONG_SHARD,
 * because a stale slot map on either node soon catches up.
 */
export function isTransientError({ code, outcome }: Pick<KvError, 'code' | 'outcome'>): boolean {
  return outcome === 'notApplied' && (redirectCodes.has(code) || code === 'KV_MOVING');
}

/** Returns true if the error means that the shard does not currently serve the slot. */
export function isRoutingError({ code }: { readonly code: string }): boolean {
  return code === 'KV_WRONG_SHARD' || code === 'KV_MOVING';
}

/** Returns true if a write was rejected because its slot is migrating or on another shard. */
function isMisrouted(outcome: WriteOutcome): boolean {
  return outcome.kind === 'failed' && isRoutingError(outcome.error);
}

/**
 * Returns false for KV_NOT_LEADER, unless the caller asked for redirects or is a forwarding node.
 */
function isVisibleToCaller({ code }: KvError, { redirect, call }: RequestContext): boolean {
  return code !== 'KV_NOT_LEADER' || redirect || call.forwarded;
}
