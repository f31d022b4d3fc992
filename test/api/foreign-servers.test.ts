import { constants, createServer, type ServerHttp2Stream } from 'node:http2';
import type { AddressInfo } from 'node:net';
import { expect } from 'chai';
import { createCodec } from '../../proto/definitions.js';
import { OutcomeCode, type BatchReply, type BatchRequest } from '../../proto/messages.js';
import { BatchService } from '../../src/api/services/batch-service.js';
import { ClusterFeatures, supportedClusterLevel } from '../../src/config/level.js';
import { Deadlines } from '../../src/router/calls/deadlines.js';
import { Router } from '../../src/router/router.js';
import { Forwarder } from '../../src/router/forwarding/forwarder.js';
import { frameMessage } from '../../src/wire/grpc-frame.js';
import { defaultLimits } from '../../src/config/limits.js';
import { NodeLink } from '../../src/router/forwarding/node-link.js';
import { toStatusTrailers, toKvError } from '../../src/wire/status.js';
import { KvError, type ErrorCode } from '../../src/runtime/errors.js';
import { systemClock } from '../../src/runtime/clock.js';
import { slotOf } from '../../src/slots/slot.js';
import { rpc } from '../../src/wire/rpc.js';
import { createEndedCall } from '../support/ended-call.js';
import { identifyAs } from '../support/node-identity.js';

const requests = createCodec<BatchRequest>('quorate.v1.BatchRequest');
const replies = createCodec<BatchReply>('quorate.v1.BatchReply');

type Answer = (stream: ServerHttp2Stream) => void;

const refusal =
  (headers: Readonly<Record<string, string>>): Answer =>
  (stream) => {
    stream.respond(
      { 'content-type': 'application/grpc', 'grpc-status': '14', ...headers },
      { endStream: true },
    );
  };

const success =
  (body: Uint8Array): Answer =>
  (stream) => {
    stream.respond({ 'content-type': 'application/grpc' }, { waitForTrailers: true });
    stream.on('wantTrailers', () => {
      stream.sendTrailers({ 'grpc-status': '0' });
    });
    stream.end(body);
  };

/** Encodes an error in Quorate's format, with values that Quorate never sends. */
function details(code: string, pinSlot: number): string {
  const error = new KvError('x', {
    code: code as ErrorCode,
    outcome: 'notApplied',
    shardId: 2,
    slotEpoch: 5,
    pinSlot,
  });
  return Buffer.from(toStatusTrailers(error).details).toString('base64');
}

const strange: Readonly<Record<string, Answer>> = {
  'a message with an invalid %-code': refusal({ 'grpc-message': '100% busy' }),
  'invalid details': refusal({ 'grpc-status-details-bin': '////' }),
  'an error that names a slot beyond all pins': refusal({
    'grpc-status-details-bin': details('KV_WRONG_SHARD', 4_000_000_000),
  }),
  'an error with an unknown code': refusal({
    'grpc-status-details-bin': details('constructor', 0),
  }),
  'an HTML page': (stream) => {
    stream.respond({ ':status': 404, 'content-type': 'text/html' });
    stream.end('<html>');
  },
  'a success without a message': success(Buffer.alloc(0)),
  'a success with an invalid message': success(frameMessage(Buffer.from([0xff, 0xff, 0xff, 0xff]))),
  'a success with an invalid token': success(
    frameMessage(
      replies.encode({
        header: { token: Buffer.from([0xff, 0xff]) },
        results: [{ get: { found: false } }],
      }),
    ),
  ),
  'a pushed stream that breaks': (stream) => {
    if (stream.pushAllowed)
      stream.pushStream({ ':path': '/' }, (_, pushed) => {
        pushed.close(constants.NGHTTP2_INTERNAL_ERROR);
      });
    refusal({})(stream);
  },
  'a broken stream': (stream) => {
    stream.close(constants.NGHTTP2_INTERNAL_ERROR);
  },
  'a broken connection': (stream) => {
    stream.session?.destroy();
  },
};

/** Runs a test against a server that gives this response to every request. */
async function withStranger(
  answer: ReturnType<typeof identifyAs>,
  run: (address: string, forwarder: Forwarder) => Promise<void>,
): Promise<void> {
  const server = createServer();
  server.on('stream', (stream, headers) => {
    stream.on('error', () => undefined).resume();
    answer(stream, headers);
  });
  server.on('session', (session) => session.on('error', () => undefined));
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve));
  const forwarder = new Forwarder(systemClock, { clusterId: '', identity: '' });
  try {
    await run(`127.0.0.1:${(server.address() as AddressInfo).port}`, forwarder);
  } finally {
    forwarder.close();
    await new Promise((resolve) => server.close(resolve));
  }
}

/** Executes a batch on a node that believes the shard to be at this address. */
async function batchAt(address: string, forwarder: Forwarder): Promise<BatchReply> {
  const clock = systemClock;
  const key = Buffer.from('k');
  const home = slotOf(key);
  const router = new Router({
    features: ClusterFeatures.at(supportedClusterLevel),
    clock,
    forwarder,
    findRoute: () => ({
      kind: 'remote',
      shard: { bestNode: 2, learnLeader: () => undefined, avoid: () => undefined },
    }),
    findSlot: slotOf,
    findScanStart: () => ({ hashSlot: home, slot: () => home }),
    findAddress: () => address,
    clusterId: 'test',
    mapVersion: () => 1,
    findOwner: () => undefined,
    onOwner: () => undefined,
    onMapVersion: () => undefined,
    isDiskFull: () => false,
  });
  const deadlines = new Deadlines(clock);
  const service = new BatchService({ router, limits: defaultLimits, clock, deadlines });
  // The deadline has passed, so there is only one attempt.
  const call = createEndedCall(clock.monotonicMs() + 10_000);
  const bytes = await new Promise<Uint8Array>((resolve, reject) => {
    const operations = [{ put: { key, value: key } }];
    service.handleUnaryBatch(requests.encode({ operations }), call, (error, reply) => {
      if (reply === undefined) reject(toKvError(error));
      else resolve(reply);
    });
  });
  return replies.decode(bytes);
}

const errorOf = (asked: Promise<unknown>): Promise<KvError> =>
  asked.then(() => new KvError('none', { code: 'KV_INTERNAL', outcome: 'unknown' }), toKvError);

describe("RPCs to a node's address at which some other kind of server is listening", () => {
  for (const [what, answer] of Object.entries(strange))
    it(`fails only the affected RPC when the server sends ${what}`, async () => {
      // A proxy may pass on the check of the node's identity, and then fail.
      for (const server of [answer, identifyAs(2, answer)])
        await withStranger(server, async (address, forwarder) => {
          const link = new NodeLink(forwarder, systemClock);
          expect(
            (await errorOf(link.getTopology({ node: undefined, address }))).message,
          ).to.not.equal('none');
          const { results = [] } = await batchAt(address, forwarder);
          expect(results.map(({ error }) => error?.code ?? 'none')).to.not.include('none');
          // The next RPC may use the same connection or a new one.
          expect(
            (await errorOf(link.call({ node: 2, address }, rpc.getRights, {}))).message,
          ).to.not.equal('none');
        });
    });

  it('D04: treats "unavailable" as an unknown outcome, because a proxy may have forwarded the write', () =>
    withStranger(
      identifyAs(2, refusal({ 'grpc-message': '100%25 busy' })),
      async (address, forwarder) => {
        const { results } = await batchAt(address, forwarder);
        const { code, outcome, message } = results?.[0]?.error ?? {};
        expect([code, outcome]).to.deep.equal(['KV_UNAVAILABLE', OutcomeCode.UNKNOWN]);
        expect(message).to.contain('100% busy');
      },
    ));
});

describe('an invalid node address', () => {
  for (const address of ['', 'no address', 'a:1:2', '[::1', '127.0.0.1:99999'])
    it(`fails an RPC to the address '${address}'`, async () => {
      const forwarder = new Forwarder(systemClock, { clusterId: '', identity: '' });
      const error = await errorOf(
        new NodeLink(forwarder, systemClock).getTopology({ node: 2, address }),
      );
      expect([error.code, error.outcome]).to.deep.equal(['KV_UNAVAILABLE', 'notApplied']);
      forwarder.close();
    });
});
