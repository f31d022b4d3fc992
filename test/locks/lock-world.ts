/** Runs real lock services on a model of one slot. A test can delay their watches and their writes. */
import { KeyEventKind, type KeyEvent } from '../../proto/messages.js';
import type { RpcMethod } from '../../proto/rpc-method.js';
import { LockService } from '../../src/api/services/lock-service.js';
import type { UserPermissions } from '../../src/auth/access.js';
import { ClusterFeatures, supportedClusterLevel } from '../../src/config/level.js';
import { MiB, noBytes, toMapKey } from '../../src/runtime/bytes.js';
import { defaultLimits as limits } from '../../src/config/limits.js';
import type { KvError } from '../../src/runtime/errors.js';
import { CallMemory } from '../../src/router/memory/call-memory.js';
import { Router, type ShardAccess } from '../../src/router/router.js';
import type { KeyValue, LeaseId, Write, WriteResult } from '../../src/shard/apply/command.js';
import { refused } from '../../src/shard/apply/commands/write-slot.js';
import { Call } from '../../src/shard/base/call.js';
import type { PinRule } from '../../src/slots/pins.js';
import { slotOf } from '../../src/slots/slot.js';
import type { WatchSink } from '../../src/watch/watch-types.js';
import { ManualClock } from '../support/manual-clock.js';

type Operation = Write['operation'];

export class LockWorld {
  readonly clock = new ManualClock();
  readonly nodes: LockNode[] = [];
  /** The kinds of all requests that the slot has executed. */
  readonly requests: string[] = [];
  readonly pins: PinRule[] = [];
  private readonly records = new Map<string, KeyValue & { readonly ttlMs?: number }>();
  private revision = 0;

  read(key: Uint8Array): KeyValue | undefined {
    return this.records.get(toMapKey(key));
  }

  list(prefix: Uint8Array): readonly KeyValue[] {
    const matches = [...this.records.values()].filter(({ key }) => hasPrefix(key, prefix));
    return matches.sort((a, b) => Buffer.compare(a.key, b.key));
  }

  remove(key: Uint8Array): void {
    const kv = this.read(key);
    if (kv === undefined) return;
    this.records.delete(toMapKey(key));
    for (const node of this.nodes) node.publish({ kind: KeyEventKind.DELETE, kv });
  }

  apply(operation: Operation): WriteResult {
    this.requests.push(operation.kind);
    const revision = ++this.revision;
    if (operation.kind === 'transaction') {
      const succeeded = operation.compare.every(
        (each) => each.kind === 'revision' && this.exists(each),
      );
      if (succeeded) for (const { key } of operation.then) this.remove(key);
      return { kind: 'transaction', succeeded, results: [], revision };
    }
    const { key } = operation;
    const old = this.records.get(toMapKey(key));
    const kv = { key, revision, value: noBytes, expiresAtMs: 0 };
    switch (operation.kind) {
      case 'grant':
        if (!old) this.records.set(toMapKey(key), { ...kv, type: 'lease', ttlMs: operation.ttlMs });
        return { kind: 'grant', applied: !old, revision };
      case 'renew':
        return this.exists(operation)
          ? { kind: 'renew', ttlMs: old?.ttlMs ?? 0 }
          : refused('leaseGone');
      case 'revoke':
        if (!this.exists(operation)) return refused('leaseGone');
        this.remove(key);
        this.remove(Buffer.from(toMapKey(key).replace('.lease', '')));
        return { kind: 'revoke' };
      case 'put':
        if (operation.lease && !this.exists(operation.lease)) return refused('leaseGone');
        if (old && operation.condition.kind === 'absent')
          return { kind: 'put', applied: false, revision: old.revision, previous: old };
        this.records.set(toMapKey(key), { ...kv, value: operation.value, lease: operation.lease });
        for (const node of this.nodes) node.publish({ kind: KeyEventKind.PUT, kv });
        return { kind: 'put', applied: true, revision, previous: undefined };
      case 'delete':
      case 'increment':
        throw new Error(`a lock sends no ${operation.kind}`);
    }
  }

  private exists({ key, revision }: LeaseId): boolean {
    return this.read(key)?.revision === revision;
  }
}

export interface SentCall<R> {
  /** The error code, 'OK', or 'waiting' while there is no answer. */
  status: string;
  reply?: R;
  error?: KvError | undefined;
  cancel(): void;
}

export class LockNode {
  readonly service: LockService;
  readonly memory: CallMemory;
  /** The open watches, with their prefixes. */
  readonly watches = new Map<WatchSink, Uint8Array>();
  /** The node's events, or its writes of one kind, are held back while they are listed here. */
  readonly delayed = new Set<'events' | Operation['kind']>();
  access: UserPermissions | undefined;
  private readonly backlog: (() => void)[] = [];
  private readonly world: LockWorld;

  constructor(world: LockWorld, { memoryBytes = 256 * MiB, canWatch = true } = {}) {
    const { clock } = world;
    this.world = world;
    this.memory = new CallMemory(memoryBytes, clock, () => undefined);
    this.service = new LockService({
      clock,
      limits,
      canWatch,
      memory: this.memory,
      router: this.createRouter(),
      listPins: () => world.pins,
      watches: {
        open: ({ key }, sink) => {
          queueMicrotask(() => this.sendListing(sink, key));
          return { resume: () => undefined, cancel: () => void this.watches.delete(sink) };
        },
      },
    });
    world.nodes.push(this);
  }

  send<Q extends object, R extends object>(method: RpcMethod<Q, R>, request: Q): SentCall<R> {
    const call = Object.assign(new Call(this.world.clock.monotonicMs() + 30_000), {
      reauthorize: () => this.access,
    });
    const cancel = (): void => {
      call.end();
    };
    const sent: SentCall<R> = { status: 'waiting', cancel };
    this.service.unaryMethods.get(method.path)?.(
      method.request.encode(request),
      call,
      (error, reply) => {
        sent.status = error?.code ?? 'OK';
        sent.error = error;
        if (reply !== undefined) sent.reply = method.reply.decode(reply);
        cancel();
      },
    );
    return sent;
  }

  /** Sends a request, and returns when it has been answered or waits. */
  async call<Q extends object, R extends object>(
    method: RpcMethod<Q, R>,
    request: Q,
  ): Promise<SentCall<R>> {
    const sent = this.send(method, request);
    await this.world.clock.settle();
    return sent;
  }

  publish(event: KeyEvent): void {
    for (const [sink, prefix] of this.watches)
      if (hasPrefix(event.kv?.key ?? noBytes, prefix))
        this.runUnlessDelayed('events', () => sink.send({ events: [event] }));
  }

  /** Delivers everything that was held back. */
  catchUp(): Promise<void> {
    this.delayed.clear();
    for (const run of this.backlog.splice(0)) run();
    return this.world.clock.settle();
  }

  /** Loses everything that was held back, and reports the gap to the watches. */
  resetWatches(): Promise<void> {
    this.backlog.length = 0;
    for (const [sink, prefix] of this.watches) {
      sink.send({ events: [{ kind: KeyEventKind.RESET }] });
      this.sendListing(sink, prefix);
    }
    return this.catchUp();
  }

  private sendListing(sink: WatchSink, prefix: Uint8Array): void {
    this.watches.set(sink, prefix);
    const listed = this.world.list(prefix).map((kv) => ({ kind: KeyEventKind.PUT, kv }));
    sink.send({ events: [...listed, { kind: KeyEventKind.SYNCED }] });
  }

  private runUnlessDelayed(kind: 'events' | Operation['kind'], run: () => void): void {
    if (this.delayed.has(kind)) this.backlog.push(run);
    else run();
  }

  private createRouter(): Router {
    const { world } = this;
    const shard: Partial<ShardAccess> = {
      isLeader: true,
      write: (writes, _call, done) => {
        for (const { operation } of writes)
          this.runUnlessDelayed(operation.kind, () => {
            done(undefined, {
              logTimeMs: 1,
              results: [world.apply(operation)],
              getPositions: () => [],
            });
          });
      },
      read: (keys, _level, _call, done) => {
        world.requests.push('read');
        const values = keys.map((key) => world.read(key));
        done(undefined, { values, keyErrors: new Map(), positionsAt: () => [], logTimeMs: 1 });
      },
      scan: ({ prefix }, _call, done) => {
        world.requests.push('scan');
        done(undefined, {
          kvs: world.list(prefix),
          cursor: noBytes,
          done: true,
          positions: [],
          logTimeMs: 1,
        });
      },
    };
    return new Router({
      clock: world.clock,
      clusterId: 'test',
      features: ClusterFeatures.at(supportedClusterLevel),
      mapVersion: () => 1,
      findRoute: () => ({ kind: 'local', shard: shard as ShardAccess }),
      findSlot: slotOf,
      findScanStart: ({ prefix = noBytes }) => ({
        hashSlot: slotOf(prefix),
        slot: () => slotOf(prefix),
      }),
      isDiskFull: () => false,
      forwarder: { forward: () => undefined },
      findAddress: () => undefined,
      findOwner: () => undefined,
      onOwner: () => undefined,
      onMapVersion: () => undefined,
    });
  }
}

function hasPrefix(key: Uint8Array, prefix: Uint8Array): boolean {
  return toMapKey(key).startsWith(toMapKey(prefix));
}
