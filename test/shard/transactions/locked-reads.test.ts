import { expect } from 'chai';
import { groupId, nodeId } from '../../../raft/index.js';
import { ClusterFeatures, supportedClusterLevel } from '../../../src/config/level.js';
import type { KvError } from '../../../src/runtime/errors.js';
import { Router } from '../../../src/router/router.js';
import { encodeTimeCommand } from '../../../src/shard/apply/codecs/command-codec.js';
import { Call } from '../../../src/shard/base/call.js';
import type { ReadLevel } from '../../../src/shard/shard.js';
import { lockWaitMsMax } from '../../../src/shard/slot-waits/lock-waits.js';
import type { ShardView } from '../../../src/shard/reads/views/shard-view.js';
import { prefixInterval } from '../../../src/slots/key-interval.js';
import { slotOf, type Slot } from '../../../src/slots/slot.js';
import { errorOf } from '../../client/support/fake-cluster.js';
import { bytes, put, text, write } from '../support/command-texts.js';
import { HookedEngine } from '../support/hooked-engine.js';
import { pinAt } from '../support/pinning.js';
import { lock, persist, store } from '../support/planted-locks.js';
import { run } from '../support/redis-commands.js';
import { Replica } from '../support/replica.js';
import { linearizable, ServedShard, type RecordedCall } from '../support/served-shard.js';

const stale: ReadLevel = { kind: 'stale', maxStalenessMs: 5000 };

function atLeast(key: string, revision: number): ReadLevel {
  const slot = slotOf(bytes(key));
  const positions = new Map([[slot, { slot, epoch: 0, revision, logTimeMs: 0 }]]);
  return { kind: 'atLeast', positions, maxStalenessMs: 5000 };
}

/** Starts a leader that has the keys `a` and `b`. The slot of `b` comes first in a scan. */
async function lead(engine = new HookedEngine()): Promise<ServedShard> {
  const served = new ServedShard(Replica.fresh(engine));
  served.group.lead();
  served.group.caughtUpAtMs = served.clock.monotonicMs();
  await served.written(write(put('a', 'old')), write(put('b', 'old')));
  return served;
}

async function awaitAnswer<T>(
  served: ServedShard,
  call: RecordedCall<T>,
): Promise<RecordedCall<T>> {
  await served.until('an answer', () => call.answers.length > 0);
  return call;
}

async function readView(view: ShardView): Promise<readonly string[]> {
  const { kvs } = await view.read(1000);
  return kvs.map(({ key, value }) => `${text(key)}=${text(value)}`);
}

const openView = (served: ServedShard, prefix = ''): Promise<ShardView> =>
  served.shard.views.open({ range: prefixInterval(bytes(prefix)) });

/** The ways to read one key, each of which resolves with its value. */
const readers: Readonly<Record<string, (served: ServedShard, key: string) => Promise<unknown>>> = {
  ...Object.fromEntries(
    [linearizable, { kind: 'lease' } as const, stale, atLeast('b', 1)].map((level) => [
      `a get at level ${level.kind}`,
      async (served: ServedShard, key: string) => {
        const [kv] = (await awaitAnswer(served, served.read([key], level))).result.values;
        return kv && text(kv.value);
      },
    ]),
  ),
  'a read-only job': (served, key) => run(served, `GETRANGE ${key} 0 -1`),
  'a scan': async (served, key) => {
    const [kv] = (await served.page({ prefix: bytes(key), slot: slotOf(bytes(key)) })).kvs;
    return kv && text(kv.value);
  },
  'a range': async (served, key) => (await readView(await openView(served, key)))[0]?.split('=')[1],
};

describe('reads of a slot that a transaction has locked', () => {
  for (const [name, read] of Object.entries(readers)) {
    it(`T2: ${name} waits for the finish, also for a key that the transaction creates`, async () => {
      const served = await lead();
      for (const [key, decision, expected] of [
        ['a', 'aborted', 'old'],
        ['a', 'committed', 'new'],
        ['c', 'committed', 'new'],
      ] as const) {
        const finish = await lock(served.replica, store(key, 'new'));
        const reading = read(served, key);
        await served.pass(lockWaitMsMax - 1);
        await finish(decision);
        expect(await reading).to.equal(expected);
      }
    });

    it(`D172: ${name} gets its turn between two rounds, without a second read index`, async () => {
      const served = await lead();
      const finish = await lock(served.replica, store('a', 'first'));
      const reading = read(served, 'a');
      await served.settle();
      served.group.readsAtOnce = false;
      await finish();
      await served.settle();
      await lock(served.replica, store('a', 'second'));
      expect(await reading).to.equal('first');
    });
  }

  for (const [name, read] of Object.entries(readers).filter(([each]) => /get|job/.test(each))) {
    it(`D290: ${name} passes a lock on other keys of its slot, also on a follower`, async () => {
      const served = await lead();
      await lock(served.replica, store('{a}other', 'new'));
      expect(await read(served, 'a')).to.equal('old');
      served.group.stepDown({ kind: 'unknown', reason: 'steppedDown' });
      expect(await read(served, 'a')).to.equal('old');
    });

    it(`D290: ${name} waits for a key that the transaction has only read`, async () => {
      const served = await lead();
      const readSet = [{ key: bytes('a'), revision: served.replica.change('a') }];
      const finish = await lock(served.replica, store('{a}other', 'new'), readSet);
      let isAnswered = false;
      const reading = read(served, 'a').finally(() => (isAnswered = true));
      await served.pass(10);
      expect(isAnswered).to.equal(false);
      await finish();
      expect(await reading).to.equal('old');
    });
  }

  it('D290: a job that reads undeclared keys waits for the whole slot', async () => {
    const served = await lead();
    const finish = await lock(served.replica, store('{a}x', 'new'));
    const reading = served.shard.executeReadOnly({
      keys: [bytes('a')],
      loadsKeys: true,
      execute: async (keyspace) => {
        await keyspace.load([bytes('{a}x')]);
        return keyspace.get(bytes('{a}x'));
      },
    });
    await served.settle();
    await finish();
    expect(await reading).to.deep.equal(Buffer.from('new'));
  });

  it('D290: a token that is ahead of a locked slot, and the check of an MGET, pass for other keys', async () => {
    const served = await lead();
    await lock(served.replica, store('{a}other', 'new'));
    expect(served.shard.beginKeyCheck(bytes('{a}other'))).to.equal(undefined);
    const check = served.shard.beginKeyCheck(bytes('a'));
    const level = atLeast('a', served.replica.change('a') + 1);
    const { result } = await awaitAnswer(served, served.read(['a'], level));
    expect(check?.(result, 0)).to.equal(true);
  });

  for (const name of ['a get at level linearizable', 'a read-only job'])
    it(`T2: ${name} does not report a key as expired whose slot was locked during the read`, async () => {
      const engine = new HookedEngine();
      const served = await lead(engine);
      const { replica } = served;
      await served.written(write(put('a', 'kept', { ttlMs: 500 })));
      let finish = (): Promise<unknown> => Promise.reject(new Error('nothing was locked'));
      engine.onGet = async () => {
        finish = await lock(replica, persist('a'));
        served.clock.jump(600);
        await replica.apply([encodeTimeCommand(served.shard.nowMs)]);
      };
      const reading = readers[name]?.(served, 'a');
      await served.settle();
      await finish();
      expect(await reading).to.equal('kept');
    });

  it('T2: a get does not return a value that it fetched before the finish', async () => {
    const engine = new HookedEngine();
    const served = await lead(engine);
    const finish = await lock(served.replica, store('a', 'new'));
    engine.onGet = async () => void (await finish());
    const { values } = (await awaitAnswer(served, served.read(['a', 'b']))).result;
    expect(values.map((kv) => kv && text(kv.value))).to.deep.equal(['new', 'old']);
  });

  it('D172: a batch, a scan and a range end although some slot is always locked', async () => {
    const served = await lead();
    const { replica } = served;
    const finishes = new Map([
      ['a', await lock(replica, store('a', 'new'))],
      ['b', await lock(replica, store('b', 'new'))],
    ]);
    const scanAll = async (): Promise<readonly string[]> => {
      const found: string[] = [];
      for (let cursor: Uint8Array | undefined; cursor?.length !== 0;) {
        const page = await served.page({ cursor });
        found.push(...page.kvs.map(({ value }) => text(value)));
        ({ cursor } = page);
      }
      return found;
    };
    let results: unknown;
    void Promise.all([
      awaitAnswer(served, served.read(['a', 'b'])).then(({ result }) =>
        result.values.map((kv) => kv && text(kv.value)),
      ),
      scanAll(),
      openView(served).then(readView),
    ]).then((all) => (results = all));
    for (let turn = 0; turn < 20 && results === undefined; turn++)
      for (const [key, finish] of finishes) {
        await served.settle();
        await finish();
        await served.settle();
        finishes.set(key, await lock(replica, store(key, 'new')));
      }
    expect(results).to.deep.equal([
      ['new', 'new'],
      ['new', 'new'],
      ['a=new', 'b=new'],
    ]);
  });

  it('D173: a range judges a slot that was locked after its read index by the time of the prepare', async () => {
    const served = await lead();
    const { replica } = served;
    await served.written(write(put('a', 'kept', { ttlMs: 500 })));
    const finish = await lock(replica, store('b', 'new'));
    const opening = openView(served);
    await served.settle();
    await lock(replica, persist('a'));
    await replica.apply([encodeTimeCommand(served.shard.nowMs + 600)]);
    await finish();
    expect(await readView(await opening)).to.deep.equal(['a=kept', 'b=new']);
  });

  it('makes a tagged range or scan wait for its slot and its pins, and for no other slot', async () => {
    const served = await lead();
    const { replica } = served;
    await pinAt(replica, { slot: 16_384 as Slot, key: bytes('{t}p'), isPrefix: false }, 1);
    await lock(replica, store('a', 'new'));
    await lock(replica, store('b', 'new'));
    const finish = await lock(replica, store('{t}p', 'new'));
    const opening = openView(served, '{t}');
    await served.settle();
    await finish();
    expect(await readView(await opening)).to.deep.equal(['{t}p=new']);
    for (let cursor: Uint8Array | undefined; cursor?.length !== 0;)
      ({ cursor } = await served.page({ prefix: bytes('{t}'), cursor }));
    expect(replica.machine.locks.size).to.equal(2);
  });

  it('counts the keys of an acknowledged transaction', async () => {
    const served = await lead();
    const finish = await lock(served.replica, store('{redis.db3}k', 'new'));
    const counting = served.shard.countKeys();
    await served.settle();
    await finish();
    expect((await counting).databases).to.deep.include({ database: 3, keys: 1 });
  });

  it('fails only the locked keys with KV_MOVING, names the coordinator, and then fails at once', async () => {
    const served = await lead();
    const finish = await lock(served.replica, store('a', 'new'));
    const first = served.read(['a', 'b']);
    await served.settle();
    await served.pass(lockWaitMsMax);
    const later = await awaitAnswer(served, served.read(['a', 'b']));
    for (const { result } of [first, later]) {
      expect([...result.keyErrors.keys()]).to.deep.equal([0]);
      expect(result.keyErrors.get(0)).to.include({ code: 'KV_MOVING', outcome: 'notApplied' });
      expect(result.keyErrors.get(0)?.message).to.include('shard 7');
      expect(text(result.values[1]?.value ?? bytes(''))).to.equal('old');
    }
    const scan = await awaitAnswer(served, served.scan({ slot: slotOf(bytes('a')) }));
    expect(scan.error.code).to.equal('KV_MOVING');
    expect((await errorOf(openView(served))).code).to.equal('KV_MOVING');
    expect(await run(served, 'STRLEN a')).to.equal('KV_MOVING');
    await finish();
    expect(await served.values(['a'])).to.deep.equal(['new']);
  });

  it('waits where a session token is ahead of a locked slot, and rejects it if the slot is unlocked', async () => {
    const served = await lead();
    const finish = await lock(served.replica, store('a', 'new'));
    const level = atLeast('a', served.replica.change('a') + 1);
    const reading = served.read(['a'], level);
    expect(await served.values(['b'], level)).to.deep.equal(['old']);
    await finish();
    const [kv] = (await awaitAnswer(served, reading)).result.values;
    expect(kv && text(kv.value)).to.equal('new');
    const ahead = served.read(['a'], atLeast('a', served.replica.change('a') + 1));
    expect((await awaitAnswer(served, ahead)).error.code).to.equal('KV_TOKEN_MISMATCH');
  });

  it('logs the finish of a lock from before its election, as after a forced recovery, and no other', async () => {
    const served = new ServedShard();
    const finishInherited = await lock(served.replica, store('a', 'new'));
    served.group.lead();
    await served.written(write(put('c', 'old')));
    const finishOwn = await lock(served.replica, store('b', 'new'));
    await finishOwn();
    expect(served.logged).to.deep.equal([]);
    await finishInherited('aborted');
    expect(served.logged).to.deep.equal([
      'finished a transaction that an earlier leader had prepared',
    ]);
  });

  it('passes a get and a scan from a follower to the leader at once', async () => {
    const served = new ServedShard();
    const { replica, shard, clock, group } = served;
    group.leaderNode = nodeId(2);
    await lock(replica, store('a', 'new'));
    const sent: string[] = [];
    const router: Router = new Router({
      features: ClusterFeatures.at(supportedClusterLevel),
      clock,
      forwarder: { forward: ({ address, path }) => void sent.push(`${address}${path}`) },
      findRoute: () => ({ kind: 'local', shard }),
      findSlot: slotOf,
      findScanStart: () => router.findDestination(bytes('a')),
      findAddress: (node) => `node-${node}`,
      clusterId: 'test',
      mapVersion: () => 1,
      findOwner: () => ({ shard: groupId(1), epoch: 0, node: 2 }),
      onOwner: () => undefined,
      onMapVersion: () => undefined,
      isDiskFull: () => false,
    });
    const call = new Call();
    const context = { call, redirect: false, mapVersion: 0, wantPositions: false };
    const answers: (KvError | undefined)[] = [];
    for (const key of ['a', 'b']) {
      const destination = router.findDestination(bytes(key));
      const request = { ...context, destination, keys: [bytes(key)], level: stale };
      router.read(request, (error) => answers.push(error));
    }
    const page = {
      prefix: bytes(''),
      slot: slotOf(bytes('a')),
      cursor: undefined,
      afterKey: undefined,
      bytesMax: 1000,
      lengthMax: 10,
      keysOnly: false,
      level: stale,
    };
    router.scan({ ...context, page }, (error) => answers.push(error));
    await served.settle();
    expect(sent).to.have.members(['node-2/quorate.v1.KV/Get', 'node-2/quorate.v1.KV/ScanPage']);
    expect(answers).to.deep.equal([undefined]);
    expect(await run(served, 'STRLEN a')).to.equal('KV_NOT_LEADER');
  });
});
