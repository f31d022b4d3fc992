import { expect } from 'chai';
import { ClusterFeatures, supportedClusterLevel } from '../../src/config/level.js';
import { Router, type ReadResult, type ShardAccess } from '../../src/router/router.js';
import { Forwarder } from '../../src/router/forwarding/forwarder.js';
import type { KvError } from '../../src/runtime/errors.js';
import { Call } from '../../src/shard/base/call.js';
import { slotOf } from '../../src/slots/slot.js';
import { ManualClock } from '../support/manual-clock.js';
import { noWork } from './no-work.js';

const key = Buffer.from('k');

/** Performs one read on a shard that has a local replica. */
function read(
  { clock, shard }: { readonly clock: ManualClock; readonly shard: ShardAccess },
  wantLogTime: boolean,
): { answer: { error: KvError | undefined; result: ReadResult | undefined } | undefined } {
  const place = { hashSlot: slotOf(key), slot: () => slotOf(key) };
  const router = new Router({
    features: ClusterFeatures.at(supportedClusterLevel),
    clock,
    forwarder: new Forwarder(clock, { clusterId: '', identity: '' }),
    findRoute: () => ({ kind: 'local', shard }),
    findSlot: slotOf,
    findScanStart: () => place,
    findAddress: (node) => `node-${node}:7400`,
    clusterId: 'test',
    mapVersion: () => 1,
    findOwner: () => undefined,
    onOwner: () => undefined,
    onMapVersion: () => undefined,
    isDiskFull: () => false,
  });
  const call = new Call(60_000);
  const asked: ReturnType<typeof read> = { answer: undefined };
  router.read(
    {
      destination: place,
      keys: [key],
      level: { kind: 'linearizable' },
      wantLogTime,
      call,
      redirect: true,
      mapVersion: 0,
      wantPositions: false,
    },
    (error, result) => (asked.answer = { error, result }),
  );
  return asked;
}

/**
 * Creates a fake shard that answers reads immediately. It is the leader or a follower of node 2,
 * and the test sets its log time.
 */
function shardThat(isLeader: boolean, logTimeMs: () => number): ShardAccess {
  return {
    id: 1,
    isLeader,
    leaderNode: isLeader ? 1 : 2,
    write: () => undefined,
    scan: () => undefined,
    beginKeyCheck: () => undefined,
    execute: noWork,
    executeReadOnly: noWork,
    read: (_keys, _level, _call, done) => {
      done(undefined, {
        values: [undefined],
        keyErrors: new Map(),
        positionsAt: () => [],
        logTimeMs: logTimeMs(),
      });
    },
  };
}

describe("a read that asks for the log time (the clock replicated in a shard's Raft log)", () => {
  it('D21: is answered only by the leader; a follower redirects it, but still serves ordinary reads', () => {
    const at = { clock: new ManualClock(), shard: shardThat(false, () => 0) };
    const { error } = read(at, true).answer ?? {};
    expect([error?.code, error?.fields.leaderAddress]).to.deep.equal([
      'KV_NOT_LEADER',
      'node-2:7400',
    ]);
    expect(read(at, false).answer?.result?.logTimeMs).to.equal(0);
  });

  it('D21: is delayed by a newly elected leader until that leader knows the log time', async () => {
    const clock = new ManualClock();
    let timeMs = 0;
    const asked = read({ clock, shard: shardThat(true, () => timeMs) }, true);
    expect(asked.answer).to.equal(undefined);
    timeMs = 77;
    clock.jump(100);
    await clock.settle();
    expect(asked.answer?.result?.logTimeMs).to.equal(77);
  });
});
