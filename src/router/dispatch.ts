/**
 * Where a request goes: to this node's replica, to the node that leads, or back to the client with
 * a hint. A request that surely had no effect is tried again while there is time, so that an
 * election costs a client a wait and no error.
 */
import type { ErrorDetail } from '../../proto/messages.js';
import { KvError, type ErrorCode } from '../errors.js';
import type { Clock } from '../observe/clock.js';
import type { Write } from '../shard/apply/command.js';
import type { ScanStart } from '../shard/scan-cursor.js';
import { waitCancelledError } from '../shard/executor/blocked-jobs.js';
import type { ReadResult, ScanPage, ScanPageRequest, Job, AppliedWrites } from '../shard/shard.js';
import { isPin } from '../slots/pins.js';
import { noKey, pinSlotOr, slotOf, type Slot } from '../slots/slot.js';
import { listTransactionKeys } from './convert.js';
import {
  diskFullError,
  noLeaderError,
  notLeaderError,
  unreadableReplyError,
} from './dispatch-errors.js';
import type { RpcForwarder } from './forwarder.js';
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

/** Pause between two attempts at a shard without a leader. */
const retryMs = 15;
/** A shard without a leader for this long: the client is told, instead of being kept waiting. */
const leaderlessMsMax = 5000;

export type { ReadResult, ScanPage, ScanPageRequest } from '../shard/shard.js';

/** What the dispatch needs of this node's replica of a shard. Callbacks are called exactly once. */
export interface ShardAccess {
  readonly id: number;
  readonly isLeader: boolean;
  /** Node id of the leader, as far as this replica knows. */
  readonly leaderNode: number | undefined;
  /** `call.mayHaveApplied` is set before the command is proposed. */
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
  /** One page, one view. KV_INVALID for a cursor that no scan gave out. */
  scan(
    page: ScanPageRequest,
    call: CallContext,
    done: (error: KvError | undefined, result: ScanPage | undefined) => void,
  ): void;
  /** Job that the leader plans, and work that changes nothing. Reject with KvError. */
  execute<T>(job: Job<T>, call: CallContext): Promise<T>;
  executeReadOnly<T>(job: Job<T>): Promise<T>;
}

/** A shard without a replica on this node: somebody else has to be asked. */
export interface RemoteShard {
  /** The node that led it when last heard of, or one that has a replica. */
  readonly bestNode: number | undefined;
  /** `node` said that `leader` leads. */
  learnLeader(leader: number): void;
  /** `node` could not be reached: another one is asked next. */
  avoid(node: number): void;
}

/** Who has a slot, as far as this node knows. */
export type Route =
  | { readonly kind: 'local'; readonly shard: ShardAccess }
  | { readonly kind: 'remote'; readonly shard: RemoteShard }
  /** No destination yet; the error says why. */
  | { readonly kind: 'none'; readonly error: KvError };

export interface DispatchOptions {
  readonly clock: Clock;
  readonly forwarder: Pick<RpcForwarder, 'forward'>;
  /** Equal objects for slots of one shard. */
  readonly findRoute: (slot: Slot) => Route;
  /** The slot of a key, by the pins that this node knows. */
  readonly findSlot: (key: Uint8Array) => Slot;
  /** Where a scan begins. Throws KvError KV_INVALID. */
  readonly findScanStart: (page: ScanStart) => Destination;
  /** Client address of a node; undefined when it is not known. */
  readonly findAddress: (node: number) => string | undefined;
  readonly clusterId: string;
  readonly mapVersion: () => number;
  /** Who has the slot, and the node to ask; undefined as long as there is no cluster. */
  readonly findOwner: (slot: Slot) => OwnerHint | undefined;
  /** Another node named the owner of a slot. */
  readonly onOwner: (slot: Slot, owner: Omit<OwnerHint, 'node'>) => void;
  /** A client or node named a version of the map: if it is newer, this node is behind. */
  readonly onMapVersion: (version: number) => void;
  /** Too few replicas of the shard have room on their disks. */
  readonly isDiskFull: (shard: number) => boolean;
}

export interface OwnerHint {
  readonly shard: number;
  readonly epoch: number;
  /** Its leader or, where that is not known, a node that has a replica. */
  readonly node: number | undefined;
}

type HintFields = Pick<ErrorDetail, 'shardId' | 'slotEpoch' | 'mapVersion' | 'pinSlot'>;

/** Where a request belongs. */
export interface Destination {
  /** By the hash of its key, or of one of them. */
  readonly hashSlot: Slot;
  /** That slot, or the pin that the key belongs to, as far as this node knows. */
  readonly slot: () => Slot;
}

/** Errors that say: not here. They carry a hint to where. */
const redirectCodes: ReadonlySet<ErrorCode> = new Set<ErrorCode>([
  'KV_NOT_LEADER',
  'KV_WRONG_SHARD',
  'KV_UNAVAILABLE',
]);

/** What every request says beside its operations. */
export interface RequestContext {
  readonly call: CallContext;
  /** The client wants a redirect instead of forwarding. */
  readonly redirect: boolean;
  /** The version of the slot map that the client goes by; 0: none. */
  readonly mapVersion: number;
  /** The client keeps a session token: the answer has to say how far the slots have come. */
  readonly wantPositions: boolean;
  /** Attempts end after this time; undefined: when the shard has had no leader for long. */
  readonly retryTimeoutMs?: number;
}

/** A request whose way is known. */
export interface RoutedRequest extends RequestContext {
  readonly destination: Destination;
  /** Its keys lie in other slots too: not one route for all of them, once slots move. */
  readonly spansSlots?: boolean;
}

export interface WriteRequest extends RoutedRequest {
  readonly writes: readonly Write[];
}

export interface ReadRequest extends RoutedRequest {
  readonly keys: readonly Uint8Array[];
  readonly level: Level;
  /** Only the leader is to answer, with its log time. */
  readonly wantLogTime?: boolean;
  readonly withoutValue?: boolean;
}

export interface ScanPageDispatch extends RequestContext {
  readonly page: ScanPageRequest;
}

/** Job on the values of one slot, for a command of another protocol. */
export interface JobRequest<T> extends RoutedRequest {
  readonly job: Job<T>;
  /** It changes nothing. */
  readonly isRead: boolean;
  /** It needs room on the disks. */
  readonly growsData: boolean;
  /** The same for the node that leads. */
  readonly buildForwarded: (buildForwardingContext: ForwardingContext) => ForwardedRequest<T>;
}

export type Done<T> = (error: KvError | undefined, result: T | undefined) => void;

type KnownRoute = Exclude<Route, { kind: 'none' }>;

/** Makes one attempt. */
type AttemptFunction<Q, T> = (route: KnownRoute, respond: Done<T>, request: Q) => void;

interface RetryState<Q, T> {
  readonly request: Q;
  readonly done: Done<T>;
  readonly attemptOnce: AttemptFunction<Q, T>;
  /** Monotonic ms after which no attempt begins. */
  readonly untilMs: number;
}

export class Dispatch {
  readonly clusterId: string;
  readonly mapVersion: () => number;
  private readonly options: DispatchOptions;

  constructor(options: DispatchOptions) {
    this.options = options;
    this.clusterId = options.clusterId;
    this.mapVersion = options.mapVersion;
  }

  /** Whatever tells the owners of slots apart: equal for slots that can go in one command. */
  getOwnerIdentity(slot: Slot): unknown {
    const route = this.options.findRoute(slot);
    return route.kind === 'none' ? undefined : route.shard;
  }

  /** A request or a reply came from somebody with this version of the map. */
  onMapVersion(version: number | undefined): void {
    if (version !== undefined && version > this.mapVersion()) this.options.onMapVersion(version);
  }

  /** The slot of a key, by the pins that this node knows. */
  findSlot(key: Uint8Array): Slot {
    return this.options.findSlot(key);
  }

  findDestination(key: Uint8Array): Destination {
    return { hashSlot: slotOf(key), slot: () => this.options.findSlot(key) };
  }

  /** Where a scan continues. */
  findScanSlot(page: ScanStart): Slot {
    return this.options.findScanStart(page).slot();
  }

  /** What another node's error says of the owner of the slot: of the pin that it names, if it names one. */
  learnOwner(
    hashSlot: Slot,
    { shardId = 0, slotEpoch = 0, mapVersion, pinSlot }: HintFields,
  ): void {
    this.onMapVersion(mapVersion);
    const slot = pinSlotOr(pinSlot, hashSlot);
    if (shardId > 0) this.options.onOwner(slot, { shard: shardId, epoch: slotEpoch });
  }

  /** Where to go next by what an error says: perhaps to a pin, or past one, that no map here names yet. */
  findHintedSlot(hashSlot: Slot, { shardId = 0, pinSlot }: HintFields): Slot | undefined {
    if (shardId === 0) return undefined;
    const slot = pinSlotOr(pinSlot, hashSlot);
    return this.options.findOwner(slot) === undefined ? undefined : slot;
  }

  /** The error with the way to the slot's owner, unless the node that it is from has told it. */
  addOwnerHint(error: KvError, { hashSlot, slot: findSlot }: Destination): KvError {
    const { fields, code } = error;
    if (!redirectCodes.has(code) || (fields.mapVersion ?? 0) > 0) return error;
    // Which slot is not there is for the shard to say, of the others this node judges.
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
        // No write was for this shard, or none is now: treated like an error.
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

  /** What apply refused becomes an error. */
  private toWriteResults(written: AppliedWrites, { writes, call }: WriteRequest): WriteResults {
    const { results, logTimeMs, getPositions: positionsOf } = written;
    const outcomes = results.map((result, n): WriteOutcome => {
      if (result.kind !== 'refused') return toWriteOutcome(result, call.replyBudget);
      const { refusal, pin, remembered } = result;
      const operation = writes[n]?.operation;
      const error =
        refusal === 'tooManySlots' && pin !== undefined && operation?.kind === 'transaction'
          ? crossPinError(
              pin,
              listTransactionKeys(operation).find((key) => this.findSlot(key) === pin),
            )
          : toRejectionError(refusal, pin, remembered);
      return { kind: 'failed', error };
    });
    return { results: outcomes, logTimeMs, getPositions: positionsOf };
  }

  /** Any replica reads for itself, also a follower's, unless log time is asked for. */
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
    else {
      route.shard.read(keys, level, call, (error, result) => {
        // A new leader has not logged its time yet, and a deposed one may no longer use its own.
        if (result?.logTimeMs === 0) respond(notLeaderError(undefined, undefined), undefined);
        else respond(error, result);
      });
    }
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

  scan(request: ScanPageDispatch, done: Done<ScanPage>): void {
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

  /** Reads go to any replica, other work to the leader. What the work itself throws is an internal error. */
  execute<T>(request: JobRequest<T>, done: Done<T>): void {
    const { job: work, isRead, growsData, call } = request;
    const buildForwarded = (): ForwardedRequest<T> =>
      request.buildForwarded(this.buildForwardingContext(request));
    this.executeWithRetry(request, done, (route, respond) => {
      if (work.blocking?.signal?.aborted === true) respond(waitCancelledError(), undefined);
      else if (route.kind === 'remote' || (!isRead && !route.shard.isLeader))
        this.forwardByRoute(route, request, buildForwarded, respond);
      else if (growsData && this.options.isDiskFull(route.shard.id))
        respond(diskFullError(), undefined);
      else {
        const { shard } = route;
        (isRead ? shard.executeReadOnly(work) : shard.execute(work, call)).then(
          (result) => {
            respond(undefined, result);
          },
          (thrown: unknown) => {
            const error = toKvError(thrown);
            // A follower has found that the read uses the time, which only the leader knows.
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

  /** Attempts, each by the route of its moment, until there is an answer or no point in another. */
  private executeWithRetry<Q extends RoutedRequest, T>(
    request: Q,
    done: Done<T>,
    attemptOnce: AttemptFunction<Q, T>,
  ): void {
    this.onMapVersion(request.mapVersion);
    const { retryTimeoutMs = leaderlessMsMax, call, destination } = request;
    const untilMs = Math.min(call.deadlineMs, this.options.clock.monotonicMs() + retryTimeoutMs);
    this.attempt({ request, done, attemptOnce, untilMs }, destination.slot());
  }

  /** Makes one closure only: what a call holds while it waits is copied by each garbage collection. */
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
    if (!shouldRetry(error, request) || clock.monotonicMs() + retryMs >= untilMs) {
      done(isVisibleToCaller(error, request) ? error : noLeaderError(error), undefined);
      return;
    }
    const findHintedSlot = this.findHintedSlot(request.destination.hashSlot, error.fields);
    clock.after(retryMs, () => {
      if (!request.call.ended) this.attempt(attempts, findHintedSlot ?? request.destination.slot());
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
      else if (error !== undefined && node !== undefined) shard.avoid(node);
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
    if (address === undefined || redirect || forwarded) {
      done(notLeaderError(node, address), undefined);
      return;
    }
    // A read has no effect that its caller would have to be told of.
    const call = changesData(routed)
      ? routed.call
      : { deadlineMs, forwarded, ended, mayHaveApplied: false };
    const { path, encodeRequest: request, decodeReply: result, blocking } = buildForwarded();
    const sent = { address, path, request: request(), call, blocking };
    this.options.forwarder.forward(sent, (error, reply) => {
      if (error !== undefined) this.learnOwner(destination.hashSlot, error.fields);
      let read: T | undefined;
      try {
        read = reply && result(reply);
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

/** The hash slot of a write, or of one of the keys of a transaction. */
function findHashSlot(write: Write | undefined): Slot {
  const operation = write?.operation;
  const key =
    operation?.kind === 'transaction' ? listTransactionKeys(operation)[0] : operation?.key;
  return slotOf(key ?? noKey);
}

/** Tells whether a write needs room. Deletes go on when the disk is nearly full. */
export function growsData(operation: Write['operation']): boolean {
  if (operation.kind === 'delete') return false;
  if (operation.kind !== 'transaction') return true;
  return [...operation.then, ...operation.else].some(
    ({ kind }) => kind !== 'get' && kind !== 'delete',
  );
}

/** Decides whether a failed attempt is worth another one. */
function shouldRetry(
  error: KvError,
  { call, redirect, spansSlots = false }: RoutedRequest,
): boolean {
  if (!isTransientError(error) || call.ended) return false;
  // A slot on its way must not hold up what shares a batch with it: that client tries it again alone.
  if (spansSlots && isRoutingError(error)) return false;
  // A forwarded request is answered at once: its first node does the waiting (rule D41). A client
  // that asked for redirects goes to the leader or the owner itself.
  return !call.forwarded && (!redirect || error.code === 'KV_UNAVAILABLE');
}

/**
 * It may be otherwise in a moment, here or elsewhere, and nothing was applied. A wrong shard: this node's
 * map is behind, or the owner's is; both catch up.
 */
export function isTransientError({ code, outcome }: Pick<KvError, 'code' | 'outcome'>): boolean {
  return outcome === 'notApplied' && (redirectCodes.has(code) || code === 'KV_MOVING');
}

/** Tells whether an error means that the shard does not serve the slot, or not now. */
export function isRoutingError({ code }: { readonly code: string }): boolean {
  return code === 'KV_WRONG_SHARD' || code === 'KV_MOVING';
}

/** Refused because of where the slot is: the same write may go elsewhere, or a little later. */
function isMisrouted(outcome: WriteOutcome): boolean {
  return outcome.kind === 'failed' && isRoutingError(outcome.error);
}

/** Who leads is for those who asked for redirects, and for the node that a request came through. */
function isVisibleToCaller({ code }: KvError, { redirect, call }: RequestContext): boolean {
  return code !== 'KV_NOT_LEADER' || redirect || call.forwarded;
}
