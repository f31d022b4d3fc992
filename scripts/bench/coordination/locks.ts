/** `--only locks` compares the renewal of a lease that has many keys with that of a lease with one. */
import type { LeaseId } from '../../../proto/messages.js';
import { rpc } from '../../../src/wire/rpc.js';
import {
  alternate,
  measureRate,
  RatioTable,
  scaleCount,
  type RoundOptions,
} from '../compare/rounds.js';
import { withSystem, type ComparedStore } from '../stores/compared-store.js';
import { startQuorate } from '../stores/quorate-cluster.js';
import { warmUpSeconds } from '../warm-up.js';
import { withConnections, type GrpcConnection } from './grpc-connection.js';

const attachedKeyCount = 1000;
export const leaseTtlSeconds = 3600;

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

export function measureLocks(options: RoundOptions): Promise<void> {
  const table = new RatioTable(options);
  return withSystem(startQuorate, async (quorate) => {
    await compareRenewals(table, quorate, options);
    table.print();
  });
}
