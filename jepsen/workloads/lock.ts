/**
 * Increments counters by a read and a later write, which only a lock and its fence protect. Some
 * owners stall beyond their lease between the two.
 *
 * Of every four clients, one uses the library, one calls the lock RPCs itself, and one uses the library
 * of `--old-client`, if that is given. The fourth renews leases by hand, often at the last moment, and
 * observes when they end. Its late renewals meet lease checkpoints, some of them in a locked slot.
 */
import { randomUUID } from 'node:crypto';
import { pathToFileURL } from 'node:url';
import {
  connect,
  KvError,
  type LeaseId,
  type Lock,
  type LockReply,
} from '../../src/client/index.js';
import { KvConnection } from '../../src/client/store/connect.js';
import { rpc } from '../../src/wire/rpc.js';
import type { FencedCount } from '../checkers/lock.js';
import { pollUntil, sleep } from '../shell.js';
import {
  decodeUtf8,
  encodeUtf8,
  type Actor,
  type BackgroundContext,
  type Workload,
} from './workload.js';

const lockNames = ['a', 'b', 'c', 'd'];
const ttlMs = 1000;
/** The longer of these leases have a checkpoint for long enough that leader changes often find one. */
const observedTtlsMs = [ttlMs, 4 * ttlMs];
const waitMs = 10_000;
const stallChance = 0.02;
const probeIntervalMs = 40;
/** A lease that outlasts its TTL by this long, as during an outage, is checked again at the end of the run. */
const leaseEndTimeoutMs = 2 * ttlMs;
const finalLeaseEndTimeoutMs = 30_000;

const formatCounterKey = (name: string): string => `{${name}}/counter`;

export class LockWorkload implements Workload {
  readonly keys = lockNames.map(formatCounterKey);
  /** The keys whose leases have not been seen to end. */
  private readonly leasedKeys = new Set<string>();
  private leaseCount = 0;
  private readonly oldClientPath: string | undefined;
  private oldConnection: Promise<KvConnection> | undefined;

  constructor(oldClientPath?: string) {
    this.oldClientPath = oldClientPath;
  }

  start(context: BackgroundContext): void {
    if (this.oldClientPath !== undefined)
      this.oldConnection = connectOldClient(this.oldClientPath, context);
  }

  async step(actor: Actor): Promise<void> {
    const name = actor.random.pick(lockNames);
    const role = actor.client % 4;
    if (role === 3) return this.observeLease(actor, name);
    if (actor.random.chance(stallChance)) return incrementLate(actor, name);
    if (role === 1) return incrementWithRpcs(actor, name);
    const oldConnection = role === 2 ? await this.oldConnection : undefined;
    return increment(actor, oldConnection ?? new KvConnection(actor.kv, undefined), name);
  }

  async finish(actor: Actor): Promise<void> {
    await pollUntil(finalLeaseEndTimeoutMs, async () => {
      for (const key of this.leasedKeys) await this.probe(actor, key);
      return this.leasedKeys.size === 0;
    });
  }

  async readBack(actor: Actor, key: string): Promise<boolean> {
    return (await readCounter(actor, key)) !== undefined;
  }

  /** Attaches a key to a new lease, renews the lease a few times, and then lets it expire. */
  private async observeLease(actor: Actor, name: string): Promise<void> {
    const { kv, random } = actor;
    const key = `{${name}}/leased/${this.leaseCount++}`;
    let lease: LeaseId | null | undefined;
    const ownTtlMs = random.pick(observedTtlsMs);
    const renewal = { op: 'renew', key, value: ownTtlMs } as const;
    // The operation includes the put, so that the key exists for as long as the lease does.
    const isAttached = await actor.record(renewal, async () => {
      ({ lease } = await kv.grant({ key: encodeUtf8(`${key}.lease`), ttlMs: ownTtlMs }));
      return (await kv.put({ key: encodeUtf8(key), value: encodeUtf8(''), lease })).applied;
    });
    if (isAttached !== true || !lease) return;
    this.leasedKeys.add(key);
    const leases = [lease];
    const waitForEnd = (ms: number): Promise<boolean> =>
      pollUntil(ms, () => this.probe(actor, key), probeIntervalMs);
    for (let left = random.integer(0, 4); left > 0; left--) {
      if (await waitForEnd(random.pick([random.next(), 0.9 + 0.2 * random.next()]) * ownTtlMs))
        return;
      const transaction = random.chance(0.5) ? holdSlot(actor, name) : undefined;
      await sleep(random.integer(0, 5));
      await actor.record(renewal, async () => {
        const { error } = (await kv.renew({ leases })).results?.[0] ?? {};
        if (!error || error.code === 'KV_LEASE_GONE') return !error;
        throw new KvError(error.message, { code: 'KV_UNAVAILABLE', outcome: 'unknown' });
      });
      await transaction;
    }
    await waitForEnd(ownTtlMs + leaseEndTimeoutMs);
  }

  /** Returns true if the key's lease has ended. */
  private async probe(actor: Actor, key: string): Promise<boolean> {
    const read = async (): Promise<boolean> => (await actor.kv.get({ key: encodeUtf8(key) })).found;
    const hasEnded = (await actor.record({ op: 'probe', key }, read)) === false;
    if (hasEnded) this.leasedKeys.delete(key);
    return hasEnded;
  }
}

/** Runs a transaction across slots, whose outcome does not matter. A renewal that meets it is not logged. */
async function holdSlot({ kv, client }: Actor, name: string): Promise<void> {
  const keys = [`{${name}}/held`, ...lockNames.map((each) => `held/${client}/${each}`)];
  const then = keys.map((key) => ({ put: { key: encodeUtf8(key), value: encodeUtf8('') } }));
  await Promise.allSettled([kv.txn({ then })]);
}

async function connectOldClient(
  path: string,
  { endpoints, signal }: BackgroundContext,
): Promise<KvConnection> {
  const library = (await import(pathToFileURL(path).href)) as { connect: typeof connect };
  const connection = library.connect({ endpoints });
  signal.addEventListener('abort', () => connection.close());
  return connection;
}

/** Sends each Lock or TryLock to two nodes at once, and uses the first success, while the other copy runs on. */
async function incrementWithRpcs(actor: Actor, name: string): Promise<void> {
  const { kv, random, endpoints } = actor;
  const request = { name, id: randomUUID(), ttlMs };
  const method = random.chance(0.3) ? rpc.tryLock : rpc.lock;
  const send = (): Promise<LockReply> => kv.at(random.pick(endpoints), method, request, {});
  let held: LockReply | undefined;
  await actor.record({ op: 'lock', key: name }, async () => {
    const [original, copy] = [send(), send()];
    // If both fail, the error of the original is recorded.
    held = await Promise.any([original, copy]).catch(() => original);
    return held.fence;
  });
  const { fence = 0, guard } = held ?? {};
  if (guard)
    await incrementCounter(actor, formatCounterKey(name), { fence }, async (key, value) => {
      await kv.at(random.pick(endpoints), rpc.keepLock, { ...request, fence }, {});
      return putIfGuardHolds(actor, guard, key, value);
    });
  await actor.record({ op: 'unlock', key: name, value: fence }, async () => {
    await kv.at(random.pick(endpoints), rpc.unlock, request, {});
  });
}

async function putIfGuardHolds(
  { kv }: Actor,
  guard: Lock['guard'],
  key: string,
  value: string,
): Promise<boolean> {
  const put = { key: encodeUtf8(key), value: encodeUtf8(value) };
  return (await kv.txn({ compare: [guard], then: [{ put }] })).succeeded;
}

async function increment(actor: Actor, store: KvConnection, name: string): Promise<void> {
  const lock = await acquire(actor, store, name);
  if (lock === undefined) return;
  await incrementCounter(actor, formatCounterKey(name), lock, async (key, value) => {
    return (await lock.txn().put(key, value).commit()).succeeded;
  });
  await actor.record({ op: 'unlock', key: name, value: lock.fence }, () => lock.release());
}

/**
 * Closing the owner's client stops its renewals, as a pause of its process would. The write goes
 * through another client, so only the cluster can reject it.
 */
async function incrementLate(actor: Actor, name: string): Promise<void> {
  const owner = connect({ endpoints: actor.endpoints });
  const lock = await acquire(actor, owner, name).finally(() => owner.close());
  if (lock === undefined) return;
  await incrementCounter(actor, formatCounterKey(name), lock, async (key, value) => {
    await sleep(actor.random.integer(0.8 * ttlMs, 2 * ttlMs));
    return putIfGuardHolds(actor, lock.guard, key, value);
  });
}

async function acquire(actor: Actor, store: KvConnection, name: string): Promise<Lock | undefined> {
  let lock: Lock | undefined;
  await actor.record({ op: 'lock', key: name }, async () => {
    lock = await store.lock(name, { ttlMs, waitMs });
    return lock.fence;
  });
  return lock;
}

async function incrementCounter(
  actor: Actor,
  key: string,
  { fence }: Pick<Lock, 'fence'>,
  writeIfLocked: (key: string, value: string) => Promise<boolean>,
): Promise<void> {
  const old = await readCounter(actor, key);
  if (old === undefined) return;
  const value: FencedCount = { count: (old?.count ?? 0) + 1, fence };
  await actor.record({ op: 'cas', key, value }, () => writeIfLocked(key, JSON.stringify(value)));
}

/** Resolves with null for a counter that was never written, and with undefined if the read failed. */
function readCounter(actor: Actor, key: string): Promise<FencedCount | null | undefined> {
  return actor.record({ op: 'read', key }, async () => {
    const { kv } = await actor.kv.get({ key: encodeUtf8(key), level: actor.level });
    return kv ? (JSON.parse(decodeUtf8(kv.value)) as FencedCount) : null;
  });
}
