import { expect } from 'chai';
import { BatchService } from '../../src/api/services/batch-service.js';
import { ClusterFeatures, supportedClusterLevel } from '../../src/config/level.js';
import { Deadlines } from '../../src/router/calls/deadlines.js';
import { Router, type Route, type ShardAccess } from '../../src/router/router.js';
import { Forwarder } from '../../src/router/forwarding/forwarder.js';
import { defaultLimits } from '../../src/config/limits.js';
import { systemClock } from '../../src/runtime/clock.js';
import { Call } from '../../src/shard/base/call.js';
import { slotOf } from '../../src/slots/slot.js';
import { createCodec } from '../../proto/definitions.js';
import type { BatchRequest } from '../../proto/messages.js';
import { noWork } from './no-work.js';

const request = createCodec<BatchRequest>('quorate.v1.BatchRequest');
const bytes = (text: string): Uint8Array => Buffer.from(text, 'utf8');
/** Address without a listener. */
const deadAddress = '127.0.0.1:1';

/** A local leader that accepts a write and never answers. */
const silentShard: ShardAccess = {
  id: 1,
  isLeader: true,
  leaderNode: 1,
  write: (_, call) => {
    call.markMayHaveApplied();
  },
  read: () => undefined,
  scan: () => undefined,
  beginKeyCheck: () => undefined,
  execute: noWork,
  executeReadOnly: noWork,
};

function serviceOf(routeOf: (slot: number) => Route, onAsked: () => void): BatchService {
  const clock = systemClock;
  const router = new Router({
    features: ClusterFeatures.at(supportedClusterLevel),
    clock,
    forwarder: new Forwarder(clock, { clusterId: '', identity: '' }),
    findRoute: routeOf,
    findSlot: slotOf,
    findScanStart: () => ({ hashSlot: slotOf(bytes('')), slot: () => slotOf(bytes('')) }),
    findAddress: () => {
      onAsked();
      return deadAddress;
    },
    clusterId: 'test',
    mapVersion: () => 1,
    findOwner: () => undefined,
    onOwner: () => undefined,
    onMapVersion: () => undefined,
    isDiskFull: () => false,
  });
  return new BatchService({
    router,
    limits: defaultLimits,
    clock,
    deadlines: new Deadlines(clock),
  });
}

describe('the outcome of a batch over several shards', () => {
  it('D04: reports an unknown outcome if any shard may have applied its part of the batch', async () => {
    const remote = { bestNode: 2, learnLeader: () => undefined, avoid: () => undefined };
    let attempts = 0;
    const service = serviceOf(
      (slot) =>
        slot === slotOf(bytes('here'))
          ? { kind: 'local', shard: silentShard }
          : { kind: 'remote', shard: remote },
      () => {
        attempts += 1;
      },
    );
    const call: Call = new Call(systemClock.monotonicMs() + 60_000);
    const put = (key: string): object => ({ put: { key: bytes(key), value: bytes('v') } });
    const batch = request.encode({ operations: [put('here'), put('elsewhere')] });
    service.handleUnaryBatch(batch, call, () => undefined);
    const deadline = Date.now() + 20_000;
    // Connections to the dead leader are refused repeatedly, so the deadline may pass between two
    // attempts.
    while (attempts < 3 && Date.now() < deadline) {
      expect(call.mayHaveApplied, 'the put here may have been applied').to.equal(true);
      await new Promise<void>((resolve) => {
        setImmediate(resolve);
      });
    }
    expect(attempts).to.be.at.least(3);
    call.end();
  });
});
