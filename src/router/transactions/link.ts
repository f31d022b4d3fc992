/**
 * Carries the calls of transactions to shard leaders. A call to a shard that this node leads is a
 * function call. Any other is a record on the peer connection, where the calls of one event-loop
 * tick share a frame but are answered one by one, so a call that waits delays no other.
 */
import type { RemoteReplicas } from '../../cluster/cluster-view.js';
import { KvError } from '../../runtime/errors.js';
import { toPinRule } from '../../meta/topology/pins.js';
import { findShard } from '../../meta/topology/topology.js';
import type { Clock } from '../../runtime/clock.js';
import { Call } from '../../shard/base/call.js';
import {
  groupId,
  type GroupId,
  type ReplicaView,
  type TransactionCalls,
  type TransactionLink,
} from '../../shard/transactions/calls.js';
import type { KnownPins } from '../../slots/covering-keys.js';
import type { Slot } from '../../slots/slot.js';
import { Deadlines, type DeadlineWaiter } from '../calls/deadlines.js';
import { noLeaderError, unreadableReplyError } from '../forwarding/delivery-errors.js';
import type { PeerForwarder } from '../forwarding/peer-forwarder.js';
import { callDefinitions, decodeOutcome, encodeRequest } from './messages.js';
import type { CallDefinition, Outcome } from './messages.js';
import type { TransactionServiceOptions } from './service.js';

export interface TransactionLinkOptions extends TransactionServiceOptions {
  readonly clock: Clock;
  readonly forwarder: Pick<PeerForwarder, 'callPeer'>;
}

/** One call on its way to a shard. */
interface PendingCall<Q, R> {
  readonly shard: GroupId;
  readonly definition: CallDefinition<Q, R>;
  readonly request: Q;
  readonly deadlineMs: number;
  /** Called on timeout, so that later calls avoid the node that did not answer. */
  onTimeout: (() => void) | undefined;
}

type Replica = 'leader' | 'nearest';

export class NodeTransactionLink implements TransactionLink {
  /** Called when another node has a newer slot map. */
  onMapVersion: (version: number) => void = () => undefined;
  readonly options: TransactionLinkOptions;
  private readonly deadlines: Deadlines;

  constructor(options: TransactionLinkOptions) {
    this.options = options;
    this.deadlines = new Deadlines(options.clock);
  }

  locate(key: Uint8Array): { readonly slot: Slot; readonly shard: GroupId } | undefined {
    const { view } = this.options;
    const slot = view.findKeySlot(key);
    const owner = view.findOwner(slot);
    return owner && { slot, shard: groupId(owner.shard) };
  }

  listPins(): KnownPins {
    const { pins, next } = this.options.view.topology;
    return { rules: pins.map(toPinRule), next: next.pin };
  }

  leaderOf(shard: GroupId): TransactionCalls {
    const { prepare, stage, probe, finish, status, awaitChange } = callDefinitions;
    // A shard is removed only once it has no slots and no decision records.
    const isRemoved = (): boolean => this.options.view.topology.removedShards.includes(shard);
    return {
      ...this.createReadCalls(shard, 'leader'),
      prepare: (request) => this.call(shard, 'leader', prepare, request),
      stage: (request) => this.call(shard, 'leader', stage, request),
      probe: (request) => this.call(shard, 'leader', probe, request),
      finish: (request) =>
        isRemoved() ? Promise.resolve() : this.call(shard, 'leader', finish, request),
      status: (round) =>
        isRemoved() ? Promise.resolve('aborted') : this.call(shard, 'leader', status, round),
      awaitChange: (request) => this.call(shard, 'leader', awaitChange, request),
    };
  }

  nearestOf(shard: GroupId): ReturnType<TransactionLink['nearestOf']> {
    return this.createReadCalls(shard, 'nearest');
  }

  async openView(shard: GroupId): Promise<ReplicaView | undefined> {
    return this.options.findReplica(shard)?.transactions.openView();
  }

  /** Stops the timer. Calls that are still waiting end when their shard or connection closes. */
  close(): void {
    this.deadlines.close();
  }

  private createReadCalls(shard: GroupId, to: Replica): ReturnType<TransactionLink['nearestOf']> {
    const { reserve, read, check } = callDefinitions;
    return {
      reserve: (request) => this.call(shard, to, reserve, request),
      read: (request) => this.call(shard, to, read, request),
      check: (request) => this.call(shard, to, check, request),
    };
  }

  private call<Q, R>(
    shard: GroupId,
    to: Replica,
    definition: CallDefinition<Q, R>,
    request: Q,
  ): Promise<R> {
    const timeoutMs = definition.timeoutMs(request);
    const deadlineMs = this.options.clock.monotonicMs() + timeoutMs;
    return new Promise((resolve, reject) => {
      const call: PendingCall<Q, R> = {
        shard,
        definition,
        request,
        deadlineMs,
        onTimeout: undefined,
      };
      const expire = (): void => {
        call.onTimeout?.();
        reject(timeoutError(shard, timeoutMs));
      };
      const waiter: DeadlineWaiter = { deadlineMs, waiterIndex: 0, expire };
      this.deadlines.add(waiter);
      this.route(call, to)
        .then(resolve, reject)
        .finally(() => this.deadlines.remove(waiter));
    });
  }

  private async route<Q, R>(call: PendingCall<Q, R>, to: Replica): Promise<R> {
    const { view, findReplica } = this.options;
    const local = findReplica(call.shard);
    if (local !== undefined && (local.isLeader || to === 'nearest'))
      return call.definition.invoke(local.transactions, call.request);
    const record = findShard(view.topology, call.shard);
    const replicas = record && view.getRemoteReplicas(record);
    const node = local === undefined ? replicas?.bestNode : local.leaderNode;
    if (node === undefined) throw shardUnavailableError();
    try {
      return await this.send(call, node, replicas);
    } catch (error) {
      // A node that is not the leader has done nothing, so it is safe to retry at the leader that it names.
      const leader = findLeaderHint(error);
      if (leader === undefined || leader === node) throw error;
      return this.send(call, leader, replicas);
    }
  }

  /** Sends a call to one node, and learns from its answer where leaders and slots are. */
  private async send<Q, R>(
    call: PendingCall<Q, R>,
    node: number,
    replicas: RemoteReplicas | undefined,
  ): Promise<R> {
    call.onTimeout = () => replicas?.avoid(node);
    let outcome: Outcome<R>;
    try {
      outcome = await this.exchange(call, node);
    } catch (error) {
      const leader = findLeaderHint(error);
      if (leader === undefined) replicas?.avoid(node);
      else replicas?.learnLeader(leader);
      throw error;
    }
    replicas?.learnLeader(node);
    if (outcome.kind === 'answered') return outcome.reply;
    const { view } = this.options;
    for (const { slot, shard, epoch } of outcome.owners) view.learnOwner(slot, { shard, epoch });
    if (outcome.mapVersion > view.version) this.onMapVersion(outcome.mapVersion);
    throw outcome.error;
  }

  private exchange<Q, R>(
    { shard, definition, request, deadlineMs }: PendingCall<Q, R>,
    node: number,
  ): Promise<Outcome<R>> {
    const { forwarder } = this.options;
    return new Promise((resolve, reject) => {
      const sent = {
        node,
        address: `node ${node}`,
        path: definition.path,
        request: encodeRequest(definition.request, shard, request),
        call: new Call(deadlineMs),
      };
      forwarder.callPeer(sent, (error, reply) => {
        try {
          if (reply === undefined) reject(error ?? shardUnavailableError());
          else resolve(decodeOutcome(definition.reply, reply));
        } catch (cause) {
          reject(unreadableReplyError(cause));
        }
      });
    });
  }
}

function findLeaderHint(error: unknown): number | undefined {
  if (!(error instanceof KvError) || error.code !== 'KV_NOT_LEADER') return undefined;
  const { leaderNode = 0 } = error.fields;
  return leaderNode > 0 ? leaderNode : undefined;
}

function shardUnavailableError(): KvError {
  return noLeaderError({ fields: { code: 'KV_UNAVAILABLE', outcome: 'notApplied' } });
}

function timeoutError(shard: GroupId, timeoutMs: number): KvError {
  return new KvError(`the leader of shard ${shard} has not answered within ${timeoutMs} ms`, {
    code: 'KV_DEADLINE',
    outcome: 'unknown',
  });
}
