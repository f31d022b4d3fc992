/**
 * Grants leases, attaches keys and renews for a while, and then revokes the lease or lets it expire.
 * A lease must not end early, and all its keys must vanish in one log entry.
 */
import type { LeaseId } from '../../../proto/messages.js';
import type { RpcMethod } from '../../../proto/definitions.js';
import { KvError } from '../../../src/runtime/errors.js';
import { rpc } from '../../../src/wire/rpc.js';
import { ClientCalls } from '../node/clients/client-calls.js';
import type { SimRandom } from '../random.js';
import type { WatchWorld } from './watch-world.js';

const ttlMs = 1000;
const keysPerLease = 3;

interface HeldLease {
  readonly name: string;
  /** The time at which the latest acknowledged grant or renewal was sent. */
  renewedAtMs: number;
  revokedAtMs: number;
}

export class LeaseHolder {
  private readonly world: WatchWorld;
  private readonly random: SimRandom;
  private readonly place: number;
  private readonly calls: ClientCalls;
  private readonly leases: HeldLease[] = [];

  constructor(world: WatchWorld, place: number, random: SimRandom) {
    this.world = world;
    this.place = place;
    this.random = random;
    this.calls = new ClientCalls(world.sim, place, random);
  }

  async holdOneLease(): Promise<void> {
    const { random } = this;
    const { timeline, plan } = this.world.sim;
    // The operator pins the prefix 'l', which takes the lease along with its keys.
    const name = `{${random.pick(plan.tags)}}lease/${this.place}-${this.leases.length}`;
    const held = { name, renewedAtMs: timeline.now, revokedAtMs: Infinity };
    this.leases.push(held);
    const key = Buffer.from(name);
    const granted = await this.send(rpc.grant, { key, ttlMs }, key);
    if (granted?.applied !== true || !granted.lease) return;
    const lease = { key, revision: granted.lease.revision };
    if (random.chance(0.4)) return this.outlastLeader(held, lease);
    for (const attached of listKeys(name)) {
      await this.send(rpc.put, { key: Buffer.from(attached), value: key, lease }, key);
      // Some pauses are about as long as the TTL, so that renewals and puts race with the expiry.
      await this.calls.pause(
        random.chance(0.2) ? random.between(0.9, 1.2) * ttlMs : random.between(0, 200),
      );
      if (random.chance(0.7)) await this.renew(held, lease);
    }
    if (random.chance(0.7)) return;
    held.revokedAtMs = timeline.now;
    await this.send(rpc.revoke, { lease }, key);
  }

  /**
   * Stays silent until the lease has a checkpoint, may then renew it while a transaction holds its slot,
   * and moves the leadership. The next leader must not use a checkpoint from before the renewal.
   */
  private async outlastLeader(held: HeldLease, lease: LeaseId): Promise<void> {
    const { random, calls } = this;
    const { key } = lease;
    const attached = `${held.name}/0`;
    await this.send(rpc.put, { key: Buffer.from(attached), value: key, lease }, key);
    await calls.pause(
      Math.max(
        0,
        held.renewedAtMs + random.between(0.6, 0.85) * ttlMs - this.world.sim.timeline.now,
      ),
    );
    if (random.chance(0.7)) {
      const then = [`${held.name}/near`, `far/${this.place}`].map((name) => ({
        put: { key: Buffer.from(name), value: key },
      }));
      await Promise.all([
        this.send(rpc.txn, { then }, key),
        calls.pause(random.between(0, 20)).then(() => this.renew(held, lease)),
      ]);
    }
    const groupId = this.world.log.listChanges(attached)[0]?.entry.shard;
    if (groupId !== undefined) await this.send(rpc.transferLeader, { groupId }, key);
  }

  /** Describes a key that has outlived its lease, if there is one. */
  findMissing(): string | undefined {
    const keys = this.leases.flatMap(({ name }) => listKeys(name));
    const key = keys.find((each) => this.world.log.listChanges(each).at(-1)?.kind === 'put');
    return key && `the lease of ${key} does not end`;
  }

  check(): void {
    const { log, sim, coverage } = this.world;
    for (const { name, renewedAtMs, revokedAtMs } of this.leases) {
      const removals = listKeys(name).flatMap((key) =>
        log.listChanges(key).filter(({ kind }) => kind !== 'put'),
      );
      const [first] = removals;
      if (first === undefined) continue;
      if (removals.some(({ kind, entry }) => kind !== 'delete' || entry !== first.entry))
        throw new Error(
          `the keys of ${name} vanish apart:${listKeys(name)
            .map((key) => log.describe(key))
            .join('')}`,
        );
      const { atMs } = first.entry;
      // The leader's clock may run fast.
      if (atMs < Math.min(revokedAtMs, renewedAtMs + ttlMs / (1 + sim.plan.skew)))
        throw new Error(`${name} ended at ${atMs} ms, but was renewed at ${renewedAtMs} ms`);
      coverage.count(atMs < revokedAtMs ? 'lease expired' : 'lease revoked');
    }
  }

  private async renew(held: HeldLease, lease: LeaseId): Promise<void> {
    const sentAtMs = this.world.sim.timeline.now;
    const [result] = (await this.send(rpc.renew, { leases: [lease] }, lease.key))?.results ?? [];
    if (result === undefined || result.error) return;
    held.renewedAtMs = sentAtMs;
    this.world.coverage.count('lease renewed');
  }

  /** Returns undefined if the call failed. */
  private async send<Q extends object, R extends object>(
    called: RpcMethod<Q, R>,
    request: Q,
    key: Uint8Array,
  ): Promise<R | undefined> {
    try {
      return await this.calls.call(called, request, { key, isRead: false, withinMs: 2000 });
    } catch (error) {
      if (!(error instanceof KvError) || error.code === 'KV_INTERNAL') throw error;
      return undefined;
    }
  }
}

function listKeys(lease: string): readonly string[] {
  return Array.from({ length: keysPerLease }, (_, n) => `${lease}/${n}`);
}
