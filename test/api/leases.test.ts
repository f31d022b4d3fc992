/** Tests how a node checks and routes lease requests, with scripted shards. */
import { expect } from 'chai';
import type { RpcMethod } from '../../proto/definitions.js';
import { BatchService } from '../../src/api/services/batch-service.js';
import { KvService } from '../../src/api/services/kv-service.js';
import { LeaseService } from '../../src/api/services/lease-service.js';
import { Caller, type UserPermissions } from '../../src/auth/access.js';
import { ClusterFeatures, supportedClusterLevel } from '../../src/config/level.js';
import { defaultLimits as limits } from '../../src/config/limits.js';
import { Deadlines } from '../../src/router/calls/deadlines.js';
import { Router, type ShardAccess } from '../../src/router/router.js';
import type { UnaryMethods } from '../../src/router/calls/unary.js';
import type { Write, WriteResult } from '../../src/shard/apply/command.js';
import { Call } from '../../src/shard/base/call.js';
import { slotOf } from '../../src/slots/slot.js';
import { rpc } from '../../src/wire/rpc.js';
import { errorOf } from '../client/support/fake-cluster.js';
import { bytes } from '../shard/support/command-texts.js';
import { ManualClock } from '../support/manual-clock.js';
import { rightsOf, TestControl, tokenOf } from '../auth/sample-permissions.js';

const lease = { key: bytes('{a}lease'), revision: 5 };
const put = { key: bytes('{a}key'), value: bytes('v'), lease };

/** A node whose shards renew every lease, except that the shard of `silent` never answers. */
class ScriptedNode {
  readonly clock = new ManualClock();
  readonly writes: Write[] = [];
  result: WriteResult = { kind: 'renew', ttlMs: 1000 };
  access: UserPermissions | undefined;
  private readonly methods: UnaryMethods;

  constructor() {
    const { clock } = this;
    const write: ShardAccess['write'] = (writes, _call, done) => {
      this.writes.push(...writes);
      const results = [this.result];
      done(undefined, { logTimeMs: 1, results, getPositions: () => [] });
    };
    const answering = { id: 1, isLeader: true, write } as ShardAccess;
    const silent = { ...answering, write: () => undefined };
    const router = new Router({
      clock,
      forwarder: { forward: () => undefined },
      findRoute: (slot) => ({
        kind: 'local',
        shard: slot === slotOf(bytes('silent')) ? silent : answering,
      }),
      findSlot: slotOf,
      findScanStart: () => expect.fail('no scan was sent'),
      findAddress: () => undefined,
      clusterId: 'test',
      mapVersion: () => 1,
      features: ClusterFeatures.at(supportedClusterLevel),
      findOwner: () => undefined,
      onOwner: () => undefined,
      onMapVersion: () => undefined,
      isDiskFull: () => true,
    });
    const contents = { ttlMs: 1000, keys: [bytes('{a}hidden'), bytes('{a}key')] };
    const coordinate = router.coordinate.bind(router);
    router.coordinate = (request, done) => {
      if (request.isRead) done(undefined, contents as never);
      else coordinate(request, done);
    };
    const batches = new BatchService({ router, limits, clock, deadlines: new Deadlines(clock) });
    this.methods = new Map([
      ...new KvService({ router, limits, clock }).unaryMethods,
      ...new LeaseService({ router, limits, clock }).unaryMethods,
      [rpc.batch.path, batches.handleUnaryBatch],
    ]);
  }

  call<Q extends object, R extends object>(method: RpcMethod<Q, R>, request: Q): Promise<R> {
    const { access } = this;
    const call = Object.assign(new Call(1000), { access });
    return new Promise((resolve, reject) => {
      this.methods.get(method.path)?.(method.request.encode(request), call, (error, reply) => {
        if (reply === undefined) reject(error);
        else resolve(method.reply.decode(reply));
      });
    });
  }

  /** Sends each kind of request that names the lease, and returns the error codes. */
  async sendAll(): Promise<readonly (string | undefined)[]> {
    const errors = await Promise.all([
      errorOf(this.call(rpc.grant, { key: lease.key, ttlMs: 1000 })),
      errorOf(this.call(rpc.revoke, { lease })),
      errorOf(this.call(rpc.put, put)),
      errorOf(this.call(rpc.txn, { else: [{ put }] })),
    ]);
    const { results } = await this.call(rpc.batch, { operations: [{ put }] });
    return [...errors, results?.[0]?.error].map((error) => error?.code);
  }
}

describe('lease requests', () => {
  it("need the write permission for the lease's key", async () => {
    const node = new ScriptedNode();
    const rights = rightsOf({ writer: { read: [''], write: ['{a}key'] } });
    node.access = new Caller(new TestControl({ rights }), () => undefined).access(
      tokenOf('writer'),
    );
    expect(await node.sendAll()).to.deep.equal(Array(5).fill('KV_FORBIDDEN'));
    const own = { key: bytes('{a}key/lease'), revision: 1 };
    const { results = [] } = await node.call(rpc.renew, { leases: [lease, own] });
    expect(results.map(({ error }) => error?.code)).to.deep.equal(['KV_FORBIDDEN', undefined]);
    const foreignKey = node.call(rpc.put, { ...put, key: bytes('{a}other'), lease: own });
    expect(await errorOf(foreignKey)).to.include({ code: 'KV_FORBIDDEN' });
    const spanning = { then: ['{a}key', 'b'].map((key) => ({ delete: { key: bytes(key) } })) };
    expect(await errorOf(node.call(rpc.txn, spanning))).to.include({ code: 'KV_FORBIDDEN' });
  });

  it('show a lease and its keys only to a user who may read them', async () => {
    const node = new ScriptedNode();
    const rights = rightsOf({ reader: { read: ['{a}key'], write: ['{a}lease'] } });
    node.access = new Caller(new TestControl({ rights }), () => undefined).access(
      tokenOf('reader'),
    );
    expect(await errorOf(node.call(rpc.showLease, { lease }))).to.include({ code: 'KV_FORBIDDEN' });
    const own = { key: bytes('{a}key/lease'), revision: 1 };
    const { keys = [] } = await node.call(rpc.showLease, { lease: own });
    expect(keys.map((key) => Buffer.from(key).toString())).to.deep.equal(['{a}key']);
  });

  it('are rejected with the limit or the remedy', async () => {
    const node = new ScriptedNode();
    const puts = [1, 2, 3, 4, 5].map((revision) => ({
      put: { ...put, lease: { ...lease, revision } },
    }));
    const cases: readonly (readonly [Promise<unknown>, RegExp])[] = [
      [node.call(rpc.grant, { key: lease.key, ttlMs: 999 }), /INVALID.*from 1000 to 86400000/],
      [node.call(rpc.grant, { key: lease.key, ttlMs: 86_400_001 }), /INVALID.*got 86400001/],
      [node.call(rpc.revoke, {}), /INVALID.*that Grant returned/],
      [node.call(rpc.showLease, {}), /INVALID.*that Grant returned/],
      [node.call(rpc.renew, {}), /INVALID.*at least one lease/],
      [node.call(rpc.put, { ...put, ttlMs: 1 }), /INVALID.*lease and ttl_ms/],
      [node.call(rpc.txn, { then: puts }), /TOO_LARGE.*leases is 5, the limit is 4/],
    ];
    const errors = await Promise.all(cases.map(([call]) => errorOf(call)));
    for (const [n, [, shown]] of cases.entries()) expect(String(errors[n])).to.match(shown);
  });

  it('renew on a full disk, and answer before the deadline if one shard is silent', async () => {
    const node = new ScriptedNode();
    const reply = node.call(rpc.renew, { leases: [{ key: bytes('silent'), revision: 1 }, lease] });
    node.clock.jump(900);
    const { results = [] } = await reply;
    expect(results.map(({ error, ttlMs }) => error?.code ?? ttlMs)).to.deep.equal([
      'KV_DEADLINE',
      1000,
    ]);
  });

  it('D200: fail as a whole with UNAVAILABLE if no lease reaches its leader, but not if all have ended', async () => {
    const node = new ScriptedNode();
    const silent = errorOf(
      node.call(rpc.renew, { leases: [{ key: bytes('silent'), revision: 1 }] }),
    );
    node.clock.jump(900);
    expect(await silent).to.include({ code: 'KV_UNAVAILABLE', outcome: 'unknown' });
    node.result = { kind: 'refused', refusal: 'leaseGone' };
    const { results } = await node.call(rpc.renew, { leases: [lease] });
    expect(results?.[0]?.error).to.include({ code: 'KV_LEASE_GONE' });
  });
});
