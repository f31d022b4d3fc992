/**
 * Competes for a lock with the lock RPCs, and sends copies of its calls to several nodes. The change log
 * must show that a lock was granted only after all earlier tickets were gone, and that it then lasted
 * for its TTL or until its Unlock.
 */
import type { LockRequest } from '../../../proto/messages.js';
import type { RpcMethod } from '../../../proto/rpc-method.js';
import { KvError } from '../../../src/runtime/errors.js';
import { rpc } from '../../../src/wire/rpc.js';
import { ClientCalls } from '../node/clients/client-calls.js';
import { addressOf } from '../node/sim-node.js';
import type { SimRandom } from '../random.js';
import type { WatchWorld } from './watch-world.js';

const ttlMs = 1000;
const name = 'sim';

interface Grant {
  readonly id: string;
  readonly fence: number;
  readonly grantedAtMs: number;
  /** The time at which the latest successful Lock, TryLock or KeepLock was sent. */
  renewedAtMs: number;
}

export class LockContender {
  private readonly world: WatchWorld;
  private readonly random: SimRandom;
  private readonly place: number;
  private readonly calls: ClientCalls;
  private readonly namespace: string;
  private readonly prefix: string;
  private readonly grants: Grant[] = [];
  private readonly unlockTimesMs = new Map<string, number>();
  private idCount = 0;

  constructor(world: WatchWorld, place: number, random: SimRandom) {
    this.world = world;
    this.place = place;
    this.random = random;
    this.calls = new ClientCalls(world.sim, place, random);
    // The operator migrates the slot of this tag, and pins its prefix 'l', which holds the whole lock.
    this.namespace = `{${world.sim.plan.tags[0]}}`;
    this.prefix = `${this.namespace}lock/{${name}}/`;
  }

  async contendOnce(): Promise<void> {
    const { random, namespace } = this;
    const { timeline } = this.world.sim;
    const id = `${this.place}f${this.idCount++}`.padStart(32, '0');
    const request = { namespace, name, id, ttlMs };
    const method = random.chance(0.4) ? rpc.tryLock : rpc.lock;
    const length = random.integer(1, 3);
    await Promise.all(Array.from({ length }, () => this.acquireAndKeep(method, request)));
    if (random.chance(0.05)) return;
    this.unlockTimesMs.set(id, timeline.now);
    await this.sendToAnyNode(rpc.unlock, request);
  }

  /** Describes a ticket that has outlived its contender, if there is one. */
  findMissing(): string | undefined {
    const ticket = this.listTickets().find(({ endMs }) => endMs === Infinity);
    return ticket && `the ticket ${ticket.key} does not end`;
  }

  check(): void {
    const tickets = this.listTickets();
    for (const { id, fence, grantedAtMs, renewedAtMs } of this.grants) {
      const earlier = tickets.find(
        ({ revision, endMs }) => revision < fence && endMs > grantedAtMs,
      );
      if (earlier !== undefined)
        throw new Error(`${id} got the lock at ${grantedAtMs} ms, ahead of ${earlier.key}`);
      const endMs =
        tickets.find(({ key, revision }) => key === this.prefix + id && revision === fence)
          ?.endMs ?? 0;
      // The leader's clock may run fast.
      const expiryMs = renewedAtMs + ttlMs / (1 + this.world.sim.plan.skew);
      if (endMs < Math.min(expiryMs, this.unlockTimesMs.get(id) ?? Infinity))
        throw new Error(`${id} lost the lock at ${endMs} ms, but renewed it at ${renewedAtMs} ms`);
    }
  }

  private async acquireAndKeep(
    method: typeof rpc.lock | typeof rpc.tryLock,
    request: LockRequest,
  ): Promise<void> {
    const { timeline } = this.world.sim;
    await this.calls.pause(this.random.tailed(1, 100));
    const renewedAtMs = timeline.now;
    const { fence } = (await this.sendToAnyNode(method, request)) ?? {};
    if (fence === undefined) return;
    const grant = { id: request.id, fence, grantedAtMs: timeline.now, renewedAtMs };
    this.grants.push(grant);
    this.world.coverage.count('lock acquired');
    if (await this.sendToAnyNode(rpc.keepLock, { ...request, fence }))
      grant.renewedAtMs = grant.grantedAtMs;
  }

  /** Lists all tickets that the lock has had, with the times at which they were deleted. */
  private listTickets(): readonly { key: string; revision: number; endMs: number }[] {
    const { log } = this.world;
    return log.keys
      .filter((key) => key.startsWith(this.prefix))
      .flatMap((key) =>
        log
          .listChanges(key)
          .flatMap(({ kind, revision }, n, changes) =>
            kind === 'put' ? { key, revision, endMs: changes[n + 1]?.entry.atMs ?? Infinity } : [],
          ),
      );
  }

  /** Returns undefined if the call failed. */
  private async sendToAnyNode<Q extends object, R extends object>(
    method: RpcMethod<Q, R>,
    request: Q,
  ): Promise<R | undefined> {
    const address = addressOf(this.random.integer(1, this.world.sim.plan.nodes));
    try {
      return method.reply.decode(
        await this.calls.attempt(address, method.path, method.request.encode(request), 2000),
      );
    } catch (error) {
      if (
        !(error instanceof KvError) ||
        error.code === 'KV_INTERNAL' ||
        error.code === 'KV_INVALID'
      )
        throw error;
      if (error.code === 'KV_LOCK_HELD') this.world.coverage.count('lock found held');
      return undefined;
    }
  }
}
