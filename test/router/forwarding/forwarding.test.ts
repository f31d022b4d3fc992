import { once } from 'node:events';
import { createServer } from 'node:http2';
import type { AddressInfo } from 'node:net';
import { expect } from 'chai';
import { ClusterFeatures, supportedClusterLevel } from '../../../src/config/level.js';
import { KvError, type ErrorCode } from '../../../src/runtime/errors.js';
import { Router } from '../../../src/router/router.js';
import { Forwarder, type ForwardRequest } from '../../../src/router/forwarding/forwarder.js';
import { Call } from '../../../src/shard/base/call.js';
import { slotOf } from '../../../src/slots/slot.js';
import { rpc } from '../../../src/wire/rpc.js';
import { ManualClock } from '../../support/manual-clock.js';

const key = Buffer.from('k');
const path = '/quorate.v1.KV/Get';

const callOf = (forwarded: boolean): Call => Object.assign(new Call(1000), { forwarded });

/** Sends a read to node 1 while node 2 leads the shard. */
function readAtAnotherNode(clock: ManualClock, call: Call, retryTimeoutMs = 5000) {
  const sent: ForwardRequest[] = [];
  const unanswered: ((error: KvError, reply: undefined) => void)[] = [];
  const errors: (KvError | undefined)[] = [];
  const router: Router = new Router({
    features: ClusterFeatures.at(supportedClusterLevel),
    clock,
    forwarder: {
      forward: (request, done) => {
        sent.push(request);
        unanswered.push(done);
      },
    },
    findRoute: () => ({
      kind: 'remote',
      shard: { bestNode: 2, learnLeader: () => undefined, avoid: () => undefined },
    }),
    findSlot: slotOf,
    findScanStart: () => router.findDestination(key),
    findAddress: (node) => `node-${node}:7400`,
    clusterId: 'test',
    mapVersion: () => 1,
    findOwner: () => undefined,
    onOwner: () => undefined,
    onMapVersion: () => undefined,
    isDiskFull: () => false,
  });
  const level = { kind: 'linearizable' } as const;
  const request = {
    destination: router.findDestination(key),
    keys: [key],
    level,
    call,
    redirect: false,
    mapVersion: 0,
    wantPositions: false,
    retryTimeoutMs,
  };
  router.read(request, (error) => errors.push(error));
  return { sent, unanswered, errors };
}

describe('the retries of a request whose first attempt is slow', () => {
  /** Refuses every attempt, the first one after `slowMs`, and returns the time of the final error. */
  function measureGiveUpMs(
    code: ErrorCode,
    { slowMs = 3000, retryTimeoutMs = 1500, deadlineMs = 10_000 } = {},
  ): number {
    const clock = new ManualClock();
    const startMs = clock.monotonicMs();
    const call = Object.assign(callOf(false), { deadlineMs: startMs + deadlineMs });
    const { unanswered, errors } = readAtAnotherNode(clock, call, retryTimeoutMs);
    clock.jump(slowMs);
    for (let ms = slowMs; ms < deadlineMs; ms++) {
      unanswered.shift()?.(new KvError('refused', { code, outcome: 'notApplied' }), undefined);
      if (errors.length > 0) return ms;
      clock.jump(1);
    }
    return Infinity;
  }

  for (const code of ['KV_UNAVAILABLE', 'KV_NOT_LEADER'] as const)
    it(`wait for the next leader after ${code}`, () => {
      expect(measureGiveUpMs(code)).to.be.within(4480, 4500);
    });

  it('D300: wait for the handover of a slot', () => {
    expect(measureGiveUpMs('KV_MOVING')).to.be.within(4480, 4500);
  });

  it('extend a long retry timeout by an election at most', () => {
    const retryTimeoutMs = 5000;
    expect(measureGiveUpMs('KV_UNAVAILABLE', { retryTimeoutMs })).to.be.within(4980, 5000);
    const late = { retryTimeoutMs, slowMs: 4900 };
    expect(measureGiveUpMs('KV_UNAVAILABLE', late)).to.be.within(6380, 6400);
  });

  it('D190: end before the deadline, and do not begin if the caller wants none', () => {
    expect(measureGiveUpMs('KV_UNAVAILABLE', { slowMs: 8500 })).to.be.within(8980, 9000);
    expect(measureGiveUpMs('KV_UNAVAILABLE', { retryTimeoutMs: 0 })).to.equal(3000);
  });
});

describe('a request for a shard on another node', () => {
  it('D41: is forwarded to that node', () => {
    const { sent, errors } = readAtAnotherNode(new ManualClock(), callOf(false));
    expect(sent.map(({ address }) => address)).to.deep.equal(['node-2:7400']);
    expect(errors).to.deep.equal([]);
  });

  it('asks for as large a reply as its client accepts', () => {
    const call = Object.assign(callOf(false), { replyBudget: { bytes: 0, bytesMax: 5_000_000 } });
    const { sent } = readAtAnotherNode(new ManualClock(), call);
    const headers = sent.map(({ request }) => rpc.get.request.decode(request).header);
    expect(headers[0]).to.include({ replyBytesMax: 5_000_000, mapVersion: 1 });
  });

  it('D41: is not forwarded twice: the second node returns a leader hint instead', () => {
    const clock = new ManualClock();
    const { sent, errors } = readAtAnotherNode(clock, callOf(true));
    expect(sent).to.deep.equal([]);
    expect(errors.map((error) => error?.fields)).to.deep.equal([
      {
        code: 'KV_NOT_LEADER',
        outcome: 'notApplied',
        leaderNode: 2,
        leaderAddress: 'node-2:7400',
      },
    ]);
    expect(clock.timersSet, 'waits for nothing').to.equal(0);
  });

  it('D41: is forwarded with the time that remains until its deadline', async () => {
    const server = createServer();
    const timeout = new Promise((resolve) => {
      server.on('stream', (stream, headers) => {
        resolve(headers['grpc-timeout']);
        stream.respond({ 'grpc-status': '5' }, { endStream: true });
      });
    });
    server.listen(0, '127.0.0.1');
    await once(server, 'listening');
    const { port } = server.address() as AddressInfo;
    const clock = new ManualClock();
    const forwarder = new Forwarder(clock, { clusterId: '', identity: '' });
    clock.stall(400);
    const address = `127.0.0.1:${port}`;
    await new Promise<void>((resolve) => {
      forwarder.forward(
        { node: undefined, address, path, request: key, call: callOf(false) },
        () => {
          resolve();
        },
      );
    });
    expect(await timeout).to.equal('600m');
    forwarder.close();
    server.close();
    await once(server, 'close');
  });
});
