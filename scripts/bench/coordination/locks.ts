/**
 * `--only locks` measures lease renewals, and the handovers of one contended lock beside etcd.
 *
 * etcd gets its fastest recipe: its lock service, called at the leader, with one lease for each
 * contender for the whole run. Quorate's client library grants and revokes a lease for each
 * acquisition, and finds the leader by itself.
 */
import { connect } from '../../../src/client/index.js';
import type { LeaseId } from '../../../proto/messages.js';
import { rpc } from '../../../src/wire/rpc.js';
import { requirePrograms } from '../required-programs.js';
import { withSystem, type ComparedStore } from '../stores/compared-store.js';
import { startEtcd } from '../stores/etcd-cluster.js';
import { startQuorate } from '../stores/quorate-cluster.js';
import { warmUpSeconds } from '../warm-up.js';
import { etcdMethods } from './etcd-methods.js';
import { withConnections, type GrpcConnection } from './grpc-connection.js';
import {
  alternate,
  measureRate,
  RatioTable,
  scaleCount,
  type RoundOptions,
} from './ratio-table.js';

const contenderCount = 8;
const attachedKeyCount = 1000;
export const leaseTtlSeconds = 3600;
const lockName = 'contended';

async function grantWithKeys(
  connection: GrpcConnection,
  tag: string,
  keyCount: number,
): Promise<LeaseId> {
  const request = { key: Buffer.from(`{${tag}}.lease`), ttlMs: leaseTtlSeconds * 1000 };
  const { lease } = await connection.call(rpc.grant, request);
  if (!lease) throw new Error(`the lease ${tag} was not granted`);
  for (let n = 0; n < keyCount; n++) {
    const key = Buffer.from(`{${tag}}/${n}`);
    await connection.call(rpc.put, { key, value: key, lease });
  }
  return lease;
}

function compareRenewals(
  table: RatioTable,
  { addresses }: ComparedStore,
  options: RoundOptions,
): Promise<void> {
  const { seconds, turns, scale } = options;
  const keyCount = scaleCount(attachedKeyCount, options);
  return withConnections(addresses[0] ?? '', async (connectToLeader) => {
    const large = await grantWithKeys(connectToLeader(), 'large', keyCount);
    const small = await grantWithKeys(connectToLeader(), 'small', 1);
    for (const [n, role] of ['the leader', 'a follower'].entries())
      await withConnections(addresses[n] ?? '', async (connectToNode) => {
        const connection = connectToNode();
        const measureRenewals = (lease: LeaseId, duration = seconds): Promise<number> =>
          measureRate(duration, [
            async (): Promise<void> => {
              const { results = [] } = await connection.call(rpc.renew, { leases: [lease] });
              if (!results[0]?.ttlMs) throw new Error(`not renewed: ${results[0]?.error?.message}`);
            },
          ]);
        await measureRenewals(large, (warmUpSeconds * scale) / 4);
        const name = `renewals one by one, ${keyCount} keys, at ${role}`;
        table.add(
          { name, comparedWith: 'one key', unit: '/s', target: 0.7 },
          await alternate(turns, {
            measured: () => measureRenewals(large),
            base: () => measureRenewals(small),
          }),
        );
      });
  });
}

async function measureQuorateLock({ addresses }: ComparedStore, seconds: number): Promise<number> {
  const stores = Array.from({ length: contenderCount }, () => connect({ endpoints: addresses }));
  const operations = stores.map((store) => async () => (await store.lock(lockName)).release());
  try {
    // The first acquisition also connects and reads the slot map.
    await Promise.all(operations.map((operation) => operation()));
    return await measureRate(seconds, operations);
  } finally {
    for (const store of stores) store.close();
  }
}

/** Returns a function that acquires and releases the lock. */
export async function createEtcdContender(
  connection: GrpcConnection,
  lease: number,
  name = lockName,
): Promise<() => Promise<unknown>> {
  await connection.call(etcdMethods.grant, { ttl: leaseTtlSeconds, id: lease });
  return async () => {
    const { key } = await connection.call(etcdMethods.lock, { name: Buffer.from(name), lease });
    return connection.call(etcdMethods.unlock, { key });
  };
}

function compareHandovers(
  table: RatioTable,
  stores: Readonly<Record<'quorate' | 'etcd', ComparedStore>>,
  { seconds, turns, scale }: RoundOptions,
): Promise<void> {
  return withConnections(stores.etcd.addresses[0] ?? '', async (connectToEtcd) => {
    const contenders = await Promise.all(
      Array.from({ length: contenderCount }, (_, n) => createEtcdContender(connectToEtcd(), n + 1)),
    );
    await measureQuorateLock(stores.quorate, warmUpSeconds * scale);
    const name = `lock handovers, ${contenderCount} contenders`;
    table.add(
      { name, comparedWith: "etcd's lock service", unit: '/s', target: 0.5 },
      await alternate(turns, {
        measured: () => measureQuorateLock(stores.quorate, seconds),
        base: () => measureRate(seconds, contenders),
      }),
    );
  });
}

export function measureLocks(options: RoundOptions): Promise<void> {
  requirePrograms({ etcd: 'etcd-server' });
  const table = new RatioTable(options);
  return withSystem(startQuorate, async (quorate) => {
    await compareRenewals(table, quorate, options);
    await withSystem(startEtcd, (etcd) => compareHandovers(table, { quorate, etcd }, options));
    table.print();
  });
}
