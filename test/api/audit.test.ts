import { expect } from 'chai';
import { createMethodTable } from '../../src/api/grpc/method-table.js';
import type { StreamMethods } from '../../src/api/grpc/stream-methods.js';
import { defaultLimits } from '../../src/config/limits.js';
import { rpc } from '../../src/wire/rpc.js';

/** Calls every RPC of the Admin service once, and returns the names of those that were audited. */
async function listAuditedRpcs(forwarded: boolean): Promise<readonly string[]> {
  const names = Object.values(rpc).flatMap(({ name }) => /(?<=^Admin\/)\w+/.exec(name) ?? []);
  const audited: string[] = [];
  const table = createMethodTable({
    limits: defaultLimits,
    unaryMethods: new Map(),
    streamMethods: {} as StreamMethods,
    adminMethods: Object.fromEntries(names.map((name) => [name, () => Promise.resolve({})])),
    accessControl: { isEnabled: true },
    onChange: (_user, name) => audited.push(name),
  });
  for (const row of table.values())
    if (row.kind === 'admin')
      await row.handle(new Uint8Array(), { access: undefined, previousAttempts: 0, forwarded });
  return audited;
}

describe('the audit log', () => {
  it('records the RPCs that change the cluster, only on the node that the caller contacted', async () => {
    const changes = [
      'InitCluster',
      'InitStandby',
      'PromoteStandby',
      'ChangeCluster',
      'TransferLeader',
      'RepairReplica',
      'RenewState',
      'StartCollectionCheck',
    ];
    expect(await listAuditedRpcs(false)).to.have.members(changes);
    expect(await listAuditedRpcs(true)).to.deep.equal([]);
  });
});
