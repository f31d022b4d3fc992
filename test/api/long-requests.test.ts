import { expect } from 'chai';
import { ReadLevel } from '../../proto/messages.js';
import type { RpcMethod } from '../../proto/rpc-method.js';
import { BatchService } from '../../src/api/services/batch-service.js';
import { KvService } from '../../src/api/services/kv-service.js';
import { LeaseService } from '../../src/api/services/lease-service.js';
import { sendResults } from '../../src/api/services/reply-size.js';
import { MiB } from '../../src/runtime/bytes.js';
import { timeSliceMs } from '../../src/runtime/time-slice.js';
import { batchWaves, renewalWaves } from '../../src/api/services/waves.js';
import { defaultLimits as limits } from '../../src/config/limits.js';
import type { KvError } from '../../src/runtime/errors.js';
import { Deadlines } from '../../src/router/calls/deadlines.js';
import { Router, type ShardAccess } from '../../src/router/router.js';
import { Forwarder } from '../../src/router/forwarding/forwarder.js';
import type { Level } from '../../src/router/messages/read-level.js';
import {
  decodeToken,
  encodeToken,
  tokenPositionsMax,
} from '../../src/router/messages/session-token.js';
import type { UnaryMethods } from '../../src/router/calls/unary.js';
import type { WriteResult } from '../../src/shard/apply/command.js';
import { Call } from '../../src/shard/base/call.js';
import { slotCount, slotOf, toSlotOrPin } from '../../src/slots/slot.js';
import { rpc } from '../../src/wire/rpc.js';
import { ClusterFeatures, supportedClusterLevel } from '../../src/config/level.js';
import { ManualClock } from '../support/manual-clock.js';
import { noWork } from './no-work.js';

/** A node with one shard, which numbers its writes in their results and answers only on demand. */
class HeldNode {
  readonly clock = new ManualClock();
  readonly call = new Call(10_000);
  readonly readLevels: Level[] = [];
  readonly batches: BatchService;
  writeCount = 0;
  private readonly answers: (() => void)[] = [];
  private readonly methods: UnaryMethods;

  private readonly shard: ShardAccess = {
    id: 1,
    isLeader: true,
    leaderNode: 1,
    write: (writes, _, done) => {
      const results = writes.map(({ operation }): WriteResult =>
        operation.kind === 'renew'
          ? { kind: 'renew', ttlMs: ++this.writeCount }
          : { kind: 'put', applied: true, revision: ++this.writeCount, previous: undefined },
      );
      this.answers.push(() => done(undefined, { logTimeMs: 1, results, getPositions: () => [] }));
    },
    read: (_, level) => void this.readLevels.push(level),
    scan: () => undefined,
    beginKeyCheck: () => undefined,
    execute: noWork,
    executeReadOnly: noWork,
  };

  constructor() {
    const { clock, shard } = this;
    const router = new Router({
      clock,
      forwarder: new Forwarder(clock, { clusterId: '', identity: '' }),
      findRoute: () => ({ kind: 'local', shard }),
      findSlot: slotOf,
      findScanStart: () => expect.fail('no scan was sent'),
      findAddress: () => undefined,
      clusterId: 'test',
      features: ClusterFeatures.at(supportedClusterLevel),
      mapVersion: () => 1,
      findOwner: () => undefined,
      onOwner: () => undefined,
      onMapVersion: () => undefined,
      isDiskFull: () => false,
    });
    const options = { router, limits, clock, deadlines: new Deadlines(clock) };
    this.batches = new BatchService(options);
    this.methods = new Map([
      ...new KvService(options).unaryMethods,
      ...new LeaseService(options).unaryMethods,
      [rpc.batch.path, this.batches.handleUnaryBatch],
    ]);
  }

  sendBytes(path: string, request: Uint8Array): Promise<Uint8Array> {
    return new Promise((resolve, reject) => {
      this.methods.get(path)?.(request, this.call, (error, reply) =>
        reply === undefined ? reject(error) : resolve(reply),
      );
    });
  }

  async send<Q extends object, R extends object>(method: RpcMethod<Q, R>, request: Q): Promise<R> {
    return method.reply.decode(await this.sendBytes(method.path, method.request.encode(request)));
  }

  /** Answers the held writes, the newest first. */
  answer(): Promise<void> {
    for (const answer of this.answers.splice(0).reverse()) answer();
    return this.clock.settle();
  }
}

const countTo = (length: number): number[] => Array.from({ length }, (_, n) => n + 1);
const listKeys = (length: number): Buffer[] => countTo(length).map((n) => Buffer.from(`k${n}`));
const listPuts = (length: number): object[] =>
  listKeys(length).map((key) => ({ put: { key, value: key } }));

async function sendBatch(node: HeldNode, length: number): Promise<unknown> {
  const { results } = await node.send(rpc.batch, { operations: listPuts(length) });
  return results?.map(({ put }) => put?.revision);
}

async function sendRenew(node: HeldNode, length: number): Promise<unknown> {
  const leases = listKeys(length).map((key) => ({ key, revision: 1 }));
  return (await node.send(rpc.renew, { leases })).results?.map(({ ttlMs }) => ttlMs);
}

for (const [name, send, { length, waitMsMax }] of [
  ['Batch', sendBatch, batchWaves],
  ['Renew', sendRenew, renewalWaves],
] as const)
  describe(`a long ${name}`, () => {
    it('D310: starts each wave when the previous one is answered', async () => {
      const node = new HeldNode();
      const reply = send(node, 2 * length + 1);
      await node.clock.settle();
      for (const started of [length, 2 * length, 2 * length + 1]) {
        expect(node.writeCount).to.equal(started);
        await node.answer();
      }
      expect(await reply).to.deep.equal(countTo(2 * length + 1));
    });

    it('D310: continues past unanswered operations, and keeps the results in order', async () => {
      const node = new HeldNode();
      const reply = send(node, 2 * length);
      node.clock.jump(waitMsMax);
      await node.clock.settle();
      expect(node.writeCount).to.equal(2 * length);
      await node.answer();
      expect(await reply).to.deep.equal(countTo(2 * length));
    });

    it('D310: starts no wave after its caller has gone', async () => {
      const node = new HeldNode();
      void send(node, 2 * length);
      node.call.end();
      await node.answer();
      expect(node.writeCount).to.equal(length);
    });
  });

describe('a long gRPC request', () => {
  it('is not divided again by the node to which it is forwarded', () => {
    const node = new HeldNode();
    node.call.forwarded = true;
    void sendBatch(node, batchWaves.length + 1);
    expect(node.writeCount).to.equal(batchWaves.length + 1);
  });

  it('yields between the batches of a Pipeline that arrive together', async () => {
    const node = new HeldNode();
    async function* listBatches(): AsyncGenerator<object> {
      for (const id of countTo(4))
        yield await Promise.resolve({ id, operations: listPuts(batchWaves.length / 2) });
    }
    const sink = {
      ended: false,
      isRetried: false,
      access: () => undefined,
      send: () => Promise.resolve(),
    };
    const served = node.batches.pipeline(listBatches(), sink);
    await new Promise(setImmediate);
    expect(node.writeCount).to.equal(batchWaves.length);
    await node.clock.settle();
    await node.answer();
    await served;
    expect(node.writeCount).to.equal(2 * batchWaves.length);
  });

  it('D311: is refused for its length before any element is decoded', async () => {
    const size = limits.batchLengthMax + 1;
    for (const [{ path }, field] of [
      [rpc.batch, 3],
      [rpc.txn, 3],
      [rpc.txn, 5],
      [rpc.renew, 2],
    ] as const) {
      // Each element has one byte, which is malformed.
      const request = Buffer.alloc(3 * size, Buffer.of((field << 3) | 2, 1, 0x0f));
      const refusal = await new HeldNode()
        .sendBytes(path, request)
        .catch((error: KvError) => error.fields);
      expect(refusal, path).to.include({ code: 'KV_TOO_LARGE', outcome: 'notApplied', size });
    }
  });

  it('D311: is refused if its session token has too many positions', () => {
    const token = Buffer.alloc(2 * (tokenPositionsMax + 1), Buffer.of(0x12, 0));
    expect(() => decodeToken({ token }, '')).to.throw(/positions in header.token is 131073/);
  });

  it("D24: reads at each get's own token, or else at the batch's positions of its slot and of pins", () => {
    const [plain, own, unread] = [Buffer.from('a'), Buffer.from('b'), Buffer.from('c')];
    const pin = toSlotOrPin(slotCount);
    const buildHeader = (slots: readonly (typeof pin)[], revision: number): object => ({
      token: encodeToken(
        slots.map((slot) => ({ slot, epoch: 1, revision, logTimeMs: 0 })),
        'test',
      ),
    });
    const node = new HeldNode();
    void node.send(rpc.batch, {
      header: buildHeader([...[plain, own, unread].map(slotOf), pin], 9),
      operations: [
        { get: { key: plain, level: ReadLevel.AT_LEAST } },
        { get: { key: own, level: ReadLevel.AT_LEAST, header: buildHeader([slotOf(own)], 2) } },
      ],
    });
    const positions = node.readLevels.flatMap((level) =>
      level.kind === 'atLeast' ? [...level.positions.values()] : [],
    );
    expect(positions.map(({ slot, revision }) => [slot, revision])).to.have.deep.members([
      [slotOf(plain), 9],
      [slotOf(own), 2],
      [pin, 9],
    ]);
  });
});

describe('a large gRPC reply', () => {
  const value = Buffer.alloc(MiB);
  const results = countTo(12).map((revision) => ({
    get: { found: true, kv: { key: Buffer.of(1), value, revision, expiresAtMs: 0 } },
  }));
  let encodedCount: number;

  /** Sends the reply through an encoder of which each call uses up a time slice. */
  function sendReply({ clock, call }: HeldNode): Promise<Uint8Array | undefined> {
    encodedCount = 0;
    const encode: typeof rpc.txn.reply.encode = (message) => {
      encodedCount += message.results?.length ?? 0;
      clock.stall(timeSliceMs);
      return rpc.txn.reply.encode(message);
    };
    return new Promise((resolve) => {
      sendResults(
        { ...rpc.txn.reply, encode },
        { succeeded: true, revision: 7, results },
        { bytesMax: 11 * MiB, clock, call, done: (_, bytes) => resolve(bytes) },
      );
    });
  }

  it('R48: is encoded over several turns, with all its fields and the values that fit', async () => {
    const sent = sendReply(new HeldNode());
    await new Promise(setImmediate);
    expect(encodedCount).to.be.below(3);
    const reply = rpc.txn.reply.decode((await sent) ?? Buffer.of());
    expect(reply).to.include({ succeeded: true, revision: 7 });
    expect(reply.results?.map(({ get, error }) => get?.kv?.revision ?? error?.code)).to.deep.equal([
      ...countTo(10),
      'KV_TOO_LARGE',
      'KV_TOO_LARGE',
    ]);
  });

  it('is not encoded further after its caller has gone', async () => {
    const node = new HeldNode();
    const sent = sendReply(node);
    node.call.end();
    expect([await sent, encodedCount]).to.deep.equal([undefined, 1]);
  });
});
