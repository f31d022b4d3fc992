/**
 * `--only lock-queues` measures the time of a handover among 1,000 contenders and among 8. Each
 * contender releases the lock at once and queues again, so the queue keeps its length.
 *
 * The lock RPCs of Quorate and etcd are called at the leader, with leases that need no renewal during
 * the run. The client library has its default TTL, so its figure includes the renewals of all waiters.
 */
import { randomUUID } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import { connect } from '../../../src/client/index.js';
import { defaultLimits } from '../../../src/config/limits.js';
import { rpc } from '../../../src/wire/rpc.js';
import { RatioTable, scaleCount, type Pair, type RoundOptions } from '../compare/rounds.js';
import { withSystem, type ComparedStore } from '../stores/compared-store.js';
import { requireEtcd, startEtcd } from '../stores/etcd-cluster.js';
import { startQuorate } from '../stores/quorate-cluster.js';
import { etcdMethods } from './etcd-methods.js';
import { GrpcConnection } from './grpc-connection.js';
import { leaseTtlSeconds } from './locks.js';

/** The baseline has this many contenders. */
const shortQueueLength = 8;
/** The measured queue has this many contenders, before scaling. */
const longQueueLength = 1000;
/** Before the rounds, the lock passes through the whole long queue, which shows that all have joined it. */
const warmUpHandovers = longQueueLength;

/** One connection, which all contenders for a lock share. */
interface LockClient {
  /** Returns a function that acquires and releases the lock. */
  createContender(name: string): Promise<() => Promise<unknown>>;
  close(): void;
}

function connectWithRpcs({ addresses }: ComparedStore): LockClient {
  const connection = new GrpcConnection(addresses[0] ?? '', {
    'grpc-timeout': `${defaultLimits.timeoutMsMax}m`,
  });
  const contend = async (name: string): Promise<void> => {
    const request = { name, id: randomUUID(), ttlMs: leaseTtlSeconds * 1000 };
    await connection.call(rpc.lock, request);
    await connection.call(rpc.unlock, request);
  };
  return {
    createContender: (name) => Promise.resolve(() => contend(name)),
    close: () => connection.close(),
  };
}

function connectWithLibrary({ addresses }: ComparedStore): LockClient {
  const store = connect({ endpoints: addresses });
  return {
    createContender: (name) => Promise.resolve(async () => (await store.lock(name)).release()),
    close: () => store.close(),
  };
}

let lastEtcdLease = 0;

function connectToEtcd({ addresses }: ComparedStore): LockClient {
  const connection = new GrpcConnection(addresses[0] ?? '');
  return {
    createContender: (name) => createEtcdContender(connection, ++lastEtcdLease, name),
    close: () => connection.close(),
  };
}

/** Returns the milliseconds per handover in each round, and closes the client, which ends its contenders. */
async function measureHandovers(
  client: LockClient,
  length: number,
  options: RoundOptions,
): Promise<readonly number[]> {
  const name = randomUUID();
  const progress = { handovers: 0 };
  const contendForever = async (): Promise<never> => {
    for (const contend = await client.createContender(name); ; progress.handovers++)
      await contend();
  };
  const failure = Promise.race(Array.from({ length }, contendForever));
  try {
    while (progress.handovers < scaleCount(warmUpHandovers, options))
      await Promise.race([failure, sleep(100)]);
    const rounds: number[] = [];
    while (rounds.length < options.turns) {
      const [startMs, before] = [performance.now(), progress.handovers];
      await Promise.race([failure, sleep(options.seconds * 1000)]);
      rounds.push((performance.now() - startMs) / (progress.handovers - before));
    }
    return rounds;
  } finally {
    client.close();
  }
}

/** Returns a function that acquires and releases the lock. */
async function createEtcdContender(
  connection: GrpcConnection,
  lease: number,
  name: string,
): Promise<() => Promise<unknown>> {
  await connection.call(etcdMethods.grant, { ttl: leaseTtlSeconds, id: lease });
  return async () => {
    const { key } = await connection.call(etcdMethods.lock, { name: Buffer.from(name), lease });
    return connection.call(etcdMethods.unlock, { key });
  };
}

export async function measureLockQueues(options: RoundOptions): Promise<void> {
  requireEtcd();
  const table = new RatioTable(options);
  const length = scaleCount(longQueueLength, options);
  // The rounds do not alternate, because the renewals of a long queue would slow down the short one.
  const compareLengths = async (
    label: string,
    open: () => LockClient,
    target?: number,
  ): Promise<void> => {
    const short = await measureHandovers(open(), shortQueueLength, options);
    const long = await measureHandovers(open(), length, options);
    const name = `handover among ${length} contenders, ${label}`;
    const pairs = long.map((measured, n): Pair => ({ measured, base: short[n] ?? Number.NaN }));
    table.add({ name, comparedWith: `among ${shortQueueLength}`, unit: 'ms', target }, pairs);
  };
  await withSystem(startQuorate, async (quorate) => {
    await compareLengths('Lock and Unlock', () => connectWithRpcs(quorate), 2);
    await compareLengths('client library', () => connectWithLibrary(quorate), 2);
  });
  await withSystem(startEtcd, (etcd) =>
    compareLengths("etcd's lock service", () => connectToEtcd(etcd)),
  );
  table.print();
}
