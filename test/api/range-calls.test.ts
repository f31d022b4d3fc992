/** Tests RangePage, CountRange and DeleteRange on a real shard, whose replies a test can intercept. */
import { expect } from 'chai';
import type { RpcMethod } from '../../proto/definitions.js';
import type { CountRangeReply, DeleteRangeReply } from '../../proto/messages.js';
import { ClusterFeatures, supportedClusterLevel } from '../../src/config/level.js';
import { KvService } from '../../src/api/services/kv-service.js';
import { createRangeMethods } from '../../src/api/services/range-calls.js';
import { Caller, type UserPermissions } from '../../src/auth/access.js';
import { defaultLimits } from '../../src/config/limits.js';
import { KvError } from '../../src/runtime/errors.js';
import { CallMemory } from '../../src/router/memory/call-memory.js';
import { Router } from '../../src/router/router.js';
import type { UnaryMethods } from '../../src/router/calls/unary.js';
import { listWriteKeys } from '../../src/shard/apply/commands/write-slot.js';
import { Call } from '../../src/shard/base/call.js';
import { slotOf } from '../../src/slots/slot.js';
import { rpc } from '../../src/wire/rpc.js';
import { rightsOf, TestControl, tokenOf } from '../auth/sample-permissions.js';
import { errorOf } from '../client/support/fake-cluster.js';
import { storeExpiredRun, TwoNodes } from '../router/views/two-nodes.js';
import { bytes, text } from '../shard/support/command-texts.js';

const prefix = bytes('{a}');
const lostReply = new KvError('lost', { code: 'KV_UNKNOWN_OUTCOME', outcome: 'unknown' });
const refusal = new KvError('full', { code: 'KV_OVERLOADED', outcome: 'notApplied' });

function listNames(count: number, start = '{a}'): string[] {
  return Array.from({ length: count }, (_, n) => `${start}${1000 + n}`);
}

function permit(read: string, write: string): UserPermissions | undefined {
  const rights = rightsOf({ user: { read: [read], write: [write] } });
  return new Caller(new TestControl({ rights }), () => undefined).access(tokenOf('user'));
}

/** Decides the fate of a step in one slot: it may `apply` it, and may return an error in place of the reply. */
type Interceptor = (apply: () => Promise<void>, attempt: number) => Promise<KvError | void>;

class RangeNode extends TwoNodes {
  readonly limits = { ...defaultLimits };
  /** The number of keys in each attempt of a step in one slot. */
  readonly steps: number[] = [];
  isDiskFull = false;
  intercept: Interceptor = (apply) => apply();
  private readonly methods: UnaryMethods;

  constructor() {
    super();
    const { clock, limits, local } = this;
    local.group.lead();
    const node = {
      clock,
      mapVersion: () => 1,
      features: ClusterFeatures.at(supportedClusterLevel),
    };
    const createRouter = (): Router =>
      new Router({
        ...node,
        forwarder: { forward: () => expect.fail('this node leads') },
        findRoute: () => ({ kind: 'local', shard: local.shard }),
        findSlot: slotOf,
        findScanStart: () => expect.fail('no scan was sent'),
        findAddress: () => undefined,
        clusterId: 'test',
        findOwner: () => undefined,
        onOwner: () => undefined,
        onMapVersion: () => undefined,
        isDiskFull: () => this.isDiskFull,
      });
    const [direct, router] = [createRouter(), createRouter()];
    router.write = (request, done) => {
      let answer: Parameters<typeof done> = [undefined, undefined];
      const apply = async (): Promise<void> => {
        answer = await new Promise((resolve) => direct.write(request, (...all) => resolve(all)));
      };
      const keys = request.writes.flatMap(({ operation }) => listWriteKeys(operation));
      void this.intercept(apply, this.steps.push(keys.length)).then((error) =>
        error ? done(error, undefined) : done(...answer),
      );
    };
    this.methods = new Map([
      ...new KvService({ router: direct, limits: defaultLimits, clock }).unaryMethods,
      ...createRangeMethods({ ...node, router, limits, views: this.entry }),
    ]);
  }

  call<Q extends object, R extends object>(
    method: RpcMethod<Q, R>,
    request: NoInfer<Q>,
    context: Partial<Call> = {},
  ): Promise<R> {
    const deadlineMs = this.clock.monotonicMs() + 10_000;
    const call = context instanceof Call ? context : Object.assign(new Call(deadlineMs), context);
    const answered = new Promise<R>((resolve, reject) => {
      this.methods.get(method.path)?.(method.request.encode(request), call, (error, reply) => {
        if (reply === undefined) reject(error);
        else resolve(method.reply.decode(reply));
      });
    });
    return this.finish(answered, 1);
  }

  async put(names: readonly string[], value = bytes('v')): Promise<void> {
    await this.call(rpc.txn, { then: names.map((name) => ({ put: { key: bytes(name), value } })) });
  }

  listKeys(): Promise<readonly string[]> {
    return this.finish(this.range({ keysOnly: true }), 1);
  }
}

type Part = CountRangeReply & DeleteRangeReply;

let node: RangeNode;

describe('the unary calls on ranges', () => {
  beforeEach(() => {
    node = new RangeNode();
  });

  it('need the read permission for the whole range', async () => {
    for (const method of [rpc.rangePage, rpc.countRange, rpc.deleteRange]) {
      const call = node.call<object, object>(method, { prefix }, { access: permit('{a}1', '') });
      expect(await errorOf(call)).to.include({ code: 'KV_FORBIDDEN' });
    }
  });

  it('hold no large page or step while the memory of calls is full', async () => {
    await node.put(listNames(300));
    const memory = new CallMemory(100_000, node.clock, () => undefined);
    memory.reserve(100_000);
    for (const method of [rpc.rangePage, rpc.deleteRange]) {
      const reservation = memory.reserve(0);
      const error = await errorOf(node.call<object, object>(method, { prefix }, { reservation }));
      expect(error).to.include({ code: 'KV_OVERLOADED', outcome: 'notApplied' });
      reservation.release();
    }
  });

  describe('RangePage and CountRange', testReads);
  describe('DeleteRange', testDeletion);
  describe('a DeleteRange that is interrupted', testInterruptions);
  describe('a long run of expired keys', testExpiredRun);
});

function testReads(): void {
  it('report more keys exactly if there are some', async () => {
    await node.put(['a', 'b', 'c']);
    for (const [request, keys, more] of [
      [{ limit: 2 }, 'a,b', true],
      [{ limit: 3 }, 'a,b,c', false],
      [{}, 'a,b,c', false],
      [{ limit: 1, reverse: true }, 'c', true],
      [{ start: bytes('c\0') }, '', false],
    ] as const) {
      const page = await node.call(rpc.rangePage, request);
      expect([page.kvs.map(({ key }) => text(key)).join(), page.more]).to.eql([keys, more]);
    }
  });

  it('return a value of more than 1 MiB in a page of its own', async () => {
    await node.put(['a', 'c']);
    await node.put(['b'], Buffer.alloc(1_100_000));
    for (const start of ['a', 'b']) {
      const { kvs, more } = await node.call(rpc.rangePage, { start: bytes(start) });
      expect([kvs.map(({ key }) => text(key)), more]).to.eql([[start], true]);
    }
  });

  it('D550: end a page where its views were lost', async () => {
    await node.put(['a', 'c'], Buffer.alloc(300_000));
    const open = node.entry.open.bind(node.entry);
    node.entry.open = async (query, call) => {
      const view = await open(query, call);
      const read = view.read.bind(view);
      view.read = () => read().finally(() => view.close());
      return view;
    };
    const { kvs, more } = await node.call(rpc.rangePage, {});
    expect([kvs.map(({ key }) => text(key)), more]).to.eql([['a'], true]);
  });

  it('count each key once if a count takes several calls', async () => {
    await node.put(listNames(100, `{a}${'x'.repeat(4000)}`));
    const slow = { reauthorize: () => void node.clock.jump(1000) };
    const first = await node.call(rpc.countRange, { prefix }, slow);
    const rest = await node.call(rpc.countRange, { prefix, start: first.nextStart });
    expect([first.more, rest.more, first.count + rest.count]).to.eql([true, false, 100]);
  });
}

function testExpiredRun(): void {
  // The listing checks the permissions for each page, so each page takes a call's whole time budget.
  const slow = { reauthorize: () => void node.clock.jump(1000) };
  beforeEach(async () => {
    await node.put(['{a}z']);
    await storeExpiredRun(node.local, '{a}m');
  });

  it('D815: ends an empty page only if the request accepts a continuation', async () => {
    const first = await node.call(rpc.rangePage, { prefix, acceptsContinuation: true }, slow);
    expect([first.kvs, first.more, text(first.passedKey ?? prefix)]).to.eql([
      [],
      true,
      '{a}m14095',
    ]);
    const { kvs, more } = await node.call(rpc.rangePage, { prefix }, slow);
    expect([kvs.map(({ key }) => text(key)), more]).to.eql([['{a}z'], false]);
  });

  it('D815: ends a page that has a key, whatever the request accepts', async () => {
    await node.put(['{a}a']);
    const { kvs, more } = await node.call(rpc.rangePage, { prefix }, slow);
    expect([kvs.map(({ key }) => text(key)), more]).to.eql([['{a}a'], true]);
  });

  for (const method of [rpc.countRange, rpc.deleteRange])
    it(`D815: ends a call of ${method.name}, which says where to continue`, async () => {
      const call = (start: Uint8Array, context = {}): Promise<Partial<Part>> =>
        node.call<object, Partial<Part>>(method, { prefix, start }, context);
      const { more, nextStart = prefix } = await call(prefix, slow);
      expect([more, text(nextStart).slice(0, 4)]).to.eql([true, '{a}m']);
      const rest = await call(nextStart);
      expect([rest.more, rest.count ?? rest.deleted]).to.eql([false, 1]);
    });

  it('D555: does not divide the deletion of a tagged range', async () => {
    await node.put(['{a}a']);
    expect(await node.call(rpc.deleteRange, { prefix })).to.include({ deleted: 2 });
    expect(node.steps).to.eql([2]);
  });
}

function testDeletion(): void {
  it('deletes exactly the keys within its prefix and bounds', async () => {
    await node.put(['a', 'b', 'b1', 'b2', 'b3', 'c']);
    const request = { prefix: bytes('b'), start: bytes('b1'), end: bytes('b3') };
    expect(await node.call(rpc.deleteRange, request)).to.include({ deleted: 2, more: false });
    const inverted = { start: bytes('c'), end: bytes('a') };
    expect(await node.call(rpc.deleteRange, inverted)).to.include({ deleted: 0, more: false });
    expect(await node.listKeys()).to.eql(['a', 'b', 'b3', 'c']);
  });

  it('refuses an open range unless all is set', async () => {
    await node.put(['b']);
    for (const request of [{}, { start: bytes('a') }, { end: bytes('c') }])
      expect(await errorOf(node.call(rpc.deleteRange, request))).to.include({ code: 'KV_INVALID' });
    expect(await node.call(rpc.deleteRange, { all: true })).to.include({ deleted: 1 });
  });

  it('D555: deletes a tagged range in one transaction up to the limit, also on a full disk', async () => {
    node.limits.batchLengthMax = 600;
    await node.put(listNames(600));
    await node.put(listNames(1101, '{b}'));
    node.isDiskFull = true;
    expect(await node.call(rpc.deleteRange, { prefix })).to.include({ deleted: 600 });
    expect(await node.call(rpc.deleteRange, { prefix: bytes('{b}') })).to.include({
      deleted: 1101,
    });
    expect(node.steps).to.eql([600, 600, 500, 1]);
  });

  it('keeps a step of long keys within the size of a request', async () => {
    node.limits.requestBytesMax = 10_000;
    await node.put(listNames(5, `{a}${'x'.repeat(4000)}`));
    await node.call(rpc.deleteRange, { prefix });
    expect(node.steps).to.eql([2, 2, 1]);
  });

  it('D557: skips leases and the keys of locks, but deletes other leased keys', async () => {
    const { lease } = await node.call(rpc.grant, { key: bytes('lock/{a}.lease/1'), ttlMs: 60_000 });
    for (const name of ['lock/{a}/1', 'lock/{a}.note'])
      await node.call(rpc.put, { key: bytes(name), value: bytes(''), lease });
    expect(await node.call(rpc.countRange, {})).to.include({ count: 1 });
    expect(await node.call(rpc.deleteRange, { all: true })).to.include({ deleted: 1, skipped: 2 });
    expect(await node.listKeys()).to.eql(['lock/{a}/1']);
  });
}

function testInterruptions(): void {
  const names = listNames(5);
  const firstKey = bytes('{a}1000');
  beforeEach(async () => {
    node.limits.batchLengthMax = 2;
    await node.put(names);
  });

  it('stops when its time is used up, and says where to continue', async () => {
    node.intercept = (apply) => apply().then(() => node.clock.jump(600));
    const first = await node.call(rpc.deleteRange, { prefix });
    expect(first).to.include({ deleted: 4, more: true });
    await node.put(['{a}1003']);
    const rest = await node.call(rpc.deleteRange, { prefix, start: first.nextStart });
    expect(rest).to.include({ deleted: 1, more: false });
    expect(await node.listKeys()).to.eql(['{a}1003']);
  });

  it('does not count a key that another client has deleted first', async () => {
    node.intercept = (apply) => node.call(rpc.delete, { key: firstKey }).then(apply);
    expect(await node.call(rpc.deleteRange, { prefix })).to.include({ deleted: 4 });
  });

  it('continues past a listed key that has become a lease', async () => {
    node.intercept = async (apply, attempt) => {
      if (attempt === 1) await node.call(rpc.delete, { key: firstKey });
      await node.call(rpc.grant, { key: firstKey, ttlMs: 60_000 });
      await apply();
    };
    const { more, nextStart: start } = await node.call(rpc.deleteRange, { prefix });
    expect(more).to.equal(true);
    expect(await node.call(rpc.deleteRange, { prefix, start })).to.include({
      deleted: 4,
      skipped: 1,
    });
  });

  it('D556: counts a step whose reply was lost, and spares a key that was written again since', async () => {
    node.intercept = async (apply, attempt) => {
      await apply();
      return attempt === 1 ? node.put(['{a}1000']).then(() => lostReply) : undefined;
    };
    expect(await node.call(rpc.deleteRange, { prefix })).to.include({ deleted: 5 });
    expect(await node.listKeys()).to.eql(['{a}1000']);
  });

  it('D556: has an unknown outcome if the retry of a lost step is refused', async () => {
    node.intercept = (_, attempt) => Promise.resolve(attempt === 1 ? lostReply : refusal);
    expect(await errorOf(node.call(rpc.deleteRange, { prefix }))).to.include({
      outcome: 'unknown',
    });
  });

  it('D556: refuses the automatic retry of a gRPC library', async () => {
    const error = await errorOf(node.call(rpc.deleteRange, { prefix }, { previousAttempts: 1 }));
    expect(error).to.include({ outcome: 'unknown' });
    expect(await node.listKeys()).to.eql(names);
  });

  it('D556: reports its finished steps when it loses the write permission', async () => {
    const context = { reauthorize: () => permit('', node.steps.length === 0 ? '{a}' : '{a}1') };
    expect(await node.call(rpc.deleteRange, { prefix }, context)).to.include({
      deleted: 2,
      more: true,
    });
    const error = await errorOf(node.call(rpc.deleteRange, { prefix }, context));
    expect(error).to.include({ code: 'KV_FORBIDDEN', outcome: 'notApplied' });
    expect(await node.listKeys()).to.eql(names.slice(2));
  });

  it('starts no step after a cancellation, and closes its view although the shard never answers', async () => {
    const context = new Call();
    node.intercept = () => new Promise(() => context.end());
    const error = await errorOf(node.call(rpc.deleteRange, { all: true }, context));
    expect([error.outcome, node.steps, node.countOpen()]).to.eql(['unknown', [2], [0, 0, 0]]);
  });
}
