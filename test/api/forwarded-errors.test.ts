import { createServer, type Http2Server } from 'node:http2';
import type { AddressInfo } from 'node:net';
import { expect } from 'chai';
import { ClusterFeatures, supportedClusterLevel } from '../../src/config/level.js';
import { Router, type OwnerHint } from '../../src/router/router.js';
import { Forwarder } from '../../src/router/forwarding/forwarder.js';
import { toStatusTrailers } from '../../src/wire/status.js';
import { KvError, type KvErrorFields } from '../../src/runtime/errors.js';
import { systemClock } from '../../src/runtime/clock.js';
import { toSlotOrPin, slotOf, type Slot } from '../../src/slots/slot.js';
import { createEndedCall } from '../support/ended-call.js';
import { identifyAs } from '../support/node-identity.js';

const key = Buffer.from('k');
const home = slotOf(key);
const pin = toSlotOrPin(16_390);

const elsewhere: KvErrorFields = {
  code: 'KV_WRONG_SHARD',
  outcome: 'notApplied',
  leaderNode: 3,
  leaderAddress: 'node-3:7400',
  mapVersion: 7,
  shardId: 2,
  slotEpoch: 5,
  retryAfterMs: 20,
  limit: 8,
  size: 9,
};

/** Starts a node that rejects every request. */
function refusing(error: KvError): Promise<Http2Server> {
  const server = createServer();
  const { code, message, details } = toStatusTrailers(error);
  server.on(
    'stream',
    identifyAs(2, (stream) => {
      stream.resume();
      stream.respond(
        {
          'content-type': 'application/grpc+proto',
          'grpc-status': String(code),
          'grpc-message': encodeURIComponent(message),
          'grpc-status-details-bin': Buffer.from(details).toString('base64'),
        },
        { endStream: true },
      );
    }),
  );
  return new Promise((resolve) => {
    server.listen(0, '127.0.0.1', () => {
      resolve(server);
    });
  });
}

/**
 * Forwards a read. Returns its error and the slot owners that the forwarding node learns from the
 * error.
 */
async function passedOn(
  fields: KvErrorFields,
): Promise<{ error: KvError | undefined; learned: Map<Slot, Omit<OwnerHint, 'node'>> }> {
  const server = await refusing(new KvError('not here', fields));
  const forwarder = new Forwarder(systemClock, { clusterId: '', identity: '' });
  const learned = new Map<Slot, Omit<OwnerHint, 'node'>>();
  const place = { hashSlot: home, slot: () => home };
  const { port } = server.address() as AddressInfo;
  const router = new Router({
    features: ClusterFeatures.at(supportedClusterLevel),
    clock: systemClock,
    forwarder,
    findRoute: () => ({
      kind: 'remote',
      shard: { bestNode: 2, learnLeader: () => undefined, avoid: () => undefined },
    }),
    findSlot: slotOf,
    findScanStart: () => place,
    findAddress: () => `127.0.0.1:${port}`,
    clusterId: 'test',
    mapVersion: () => 1,
    findOwner: () => undefined,
    onOwner: (slot, owner) => learned.set(slot, owner),
    onMapVersion: () => undefined,
    isDiskFull: () => false,
  });
  const error = await new Promise<KvError | undefined>((resolve) => {
    router.read(
      {
        destination: place,
        keys: [key],
        level: { kind: 'linearizable' },
        // The request has already ended, so it is attempted once and not retried.
        call: createEndedCall(systemClock.monotonicMs() + 60_000),
        redirect: false,
        mapVersion: 0,
        wantPositions: false,
      },
      resolve,
    );
  });
  forwarder.close();
  await new Promise((resolve) => server.close(resolve));
  return { error, learned };
}

describe('a node that forwards a request and gets an error back', () => {
  it("D31: if the error is about a pin (keys with a slot of their own), learns which shard owns the pin, not the key's hash slot", async () => {
    const { error, learned } = await passedOn({ ...elsewhere, pinSlot: pin });
    expect([...learned]).to.deep.equal([[pin, { shard: 2, epoch: 5 }]]);
    expect(error?.fields).to.deep.include({ ...elsewhere, pinSlot: pin });
  });

  it('D31: if the error is about an ordinary hash slot, learns which shard owns the slot, and passes the error to the client unchanged', async () => {
    const { error, learned } = await passedOn(elsewhere);
    expect([...learned]).to.deep.equal([[home, { shard: 2, epoch: 5 }]]);
    expect(error?.fields).to.deep.include(elsewhere);
    expect(error?.fields).to.not.have.property('pinSlot');
  });

  it('omits the leader hint for a client that did not ask for redirects', async () => {
    const { error } = await passedOn({ ...elsewhere, code: 'KV_NOT_LEADER' });
    expect([error?.code, error?.outcome]).to.deep.equal(['KV_UNAVAILABLE', 'notApplied']);
  });

  it("tells the client KV_UNAVAILABLE, not KV_UNAUTHENTICATED, when the leader rejects the forwarding node's credentials", async () => {
    const { error } = await passedOn({ code: 'KV_UNAUTHENTICATED', outcome: 'notApplied' });
    expect([error?.code, error?.outcome]).to.deep.equal(['KV_UNAVAILABLE', 'notApplied']);
    expect(error?.message).to.include('certificate of the node');
  });

  it('D31: adds the shard that owns the slot to the error, from its own slot map, if the error names none', () => {
    const known = new Map<Slot, OwnerHint>([
      [home, { shard: 4, epoch: 1, node: undefined }],
      [toSlotOrPin(0), { shard: 9, epoch: 9, node: undefined }],
    ]);
    const router = new Router({
      features: ClusterFeatures.at(supportedClusterLevel),
      clock: systemClock,
      forwarder: { forward: () => undefined },
      findRoute: () => ({ kind: 'none', error: new KvError('', elsewhere) }),
      findSlot: slotOf,
      findScanStart: () => ({ hashSlot: home, slot: () => home }),
      findAddress: () => undefined,
      clusterId: 'test',
      mapVersion: () => 1,
      findOwner: (slot) => known.get(slot),
      onOwner: () => undefined,
      onMapVersion: () => undefined,
      isDiskFull: () => false,
    });
    const bare = { code: 'KV_UNAVAILABLE', outcome: 'notApplied', pinSlot: 0 } as const;
    const { fields } = router.addOwnerHint(new KvError('', bare), {
      hashSlot: home,
      slot: () => home,
    });
    expect(fields).to.include({ shardId: 4, slotEpoch: 1 });
  });
});
