import { expect } from 'chai';
import { UserPermissions } from '../../../src/auth/access.js';
import type { NodeComponents } from '../../../src/node/components.js';
import {
  checkLocalReplica,
  describeVerificationFor,
} from '../../../src/node/verification-setup.js';
import { firstNodes, initOf } from '../../meta/clusters.js';
import { FakeCluster } from './fake-cluster.js';

const keys = ['own/1', 'other/1'].map((key) => Buffer.from(key));
const user = UserPermissions.fromGrant(
  { user: 'app', read: [Buffer.from('own/')], write: [] },
  () => undefined,
);
const request = { shardId: 1, atIndex: 1, depth: 4, slots: [], parents: [] };

function createNode({ isEnabled = true } = {}): NodeComponents {
  const nodes = keys.map((key, id) => ({ id, hash: 0, key, recordKey: key }));
  const replicaChecks = { read: () => ({ nodes, readBytes: 0 }) };
  return {
    accessControl: { isEnabled },
    shards: new Map([[1, { shard: { replicaChecks } }]]),
  } as unknown as NodeComponents;
}

describe('the keys that verification names', () => {
  it('D635: are only those that the caller of the status may read', async () => {
    const cluster = new FakeCluster();
    await cluster.run(initOf(firstNodes(3), { shards: 2, level: 8 }));
    const collections = { count: 2, keys: keys.map((key) => key.toString('base64')) };
    await cluster.run({ kind: 'recordCheck', group: 1, collections, requestMs: 0, nowMs: 1 });
    const listKeys = (access: UserPermissions | undefined, isEnabled: boolean): unknown =>
      describeVerificationFor(access, cluster.verifier, createNode({ isEnabled }))?.findings[0]
        ?.keys;
    expect(listKeys(user, true)).to.deep.equal([keys[0]]);
    expect(listKeys(undefined, true)).to.deep.equal([]);
    expect(listKeys(undefined, false)).to.deep.equal(keys);
  });

  it('D635: are only those that the caller of CheckReplica may read', async () => {
    const { nodes } = await checkLocalReplica(createNode(), request, user);
    expect(nodes).to.deep.equal([
      { id: 0, hash: 0, key: keys[0] },
      { id: 1, hash: 0 },
    ]);
  });
});
