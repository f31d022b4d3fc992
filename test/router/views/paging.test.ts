import { expect } from 'chai';
import type { RangeRequest } from '../../../proto/messages.js';
import { Caller } from '../../../src/auth/access.js';
import { KiB, MiB } from '../../../src/runtime/bytes.js';
import type { Inserts } from '../../../src/shard/reads/views/recent-inserts.js';
import { prefixInterval, resumeInterval } from '../../../src/slots/key-interval.js';
import { slotOf, type Slot } from '../../../src/slots/slot.js';
import { WatchStarts } from '../../../src/watch/watch-starts.js';
import { rightsOf, TestControl, tokenOf } from '../../auth/sample-permissions.js';
import { errorOf } from '../../client/support/fake-cluster.js';
import { bytes, put, remove, text, transaction, write } from '../../shard/support/command-texts.js';
import { pinAt } from '../../shard/support/pinning.js';
import { lock, store } from '../../shard/support/planted-locks.js';
import type { ServedShard } from '../../shard/support/served-shard.js';
import { itWithAllCases } from '../../support/cases.js';
import { Reader, storeExpiredRun, TwoNodes } from './two-nodes.js';

const jobs = { prefix: bytes('j') };
let nodes: TwoNodes;

async function migrate(tag: string): Promise<void> {
  nodes.moving.splice(0, 1, slotOf(bytes(tag)));
  nodes.shards.id++;
  await nodes.shards.migrate();
}

/** Gives the tag `r` to the remote shard. All other keys stay on the local one. */
async function start(historyBytes = MiB): Promise<void> {
  nodes = new TwoNodes(historyBytes);
  await migrate('r');
}

async function create(...keys: readonly string[]): Promise<void> {
  for (const key of keys)
    await (key.includes('{r}') ? nodes.remote : nodes.local).replica.one(write(put(key, 'v')));
}

/** Starts `read`, and runs `change` after one shard has opened its view, but before `late` does. */
async function race<T>(
  late: ServedShard,
  read: () => Promise<T>,
  change: () => Promise<unknown>,
): Promise<T> {
  const result = read();
  // The routing table is outdated, so only the second attempt asks both shards.
  await nodes.clock.settle();
  late.group.readsAtOnce = false;
  await nodes.local.pass(20);
  await change();
  late.group.readsAtOnce = true;
  late.group.releaseReads();
  return nodes.finish(result);
}

const range =
  (more: RangeRequest = {}) =>
  (): Promise<readonly string[]> =>
    nodes.range({ ...jobs, ...more });

describe('a range whose views open at different moments', () => {
  beforeEach(() => start());

  it('D550: returns the older key that a local or a remote view has missed', async () => {
    const keys = ['j1', 'j2{r}', 'j3{r}', 'j4'];
    expect(await race(nodes.remote, range(), () => create('j1', 'j2{r}'))).to.eql(keys.slice(0, 2));
    expect(await race(nodes.local, range(), () => create('j3{r}', 'j4'))).to.eql(keys);
    expect(nodes.countOpen()).to.eql([0, 0, 0]);
  });

  it('tells its sink where the pages of new views begin', async () => {
    await create('j0');
    const reader = new Reader();
    await race(
      nodes.remote,
      () => nodes.range(jobs, reader),
      () => create('j1', 'j2{r}'),
    );
    expect(reader.viewStarts).to.eql([0, 1]);
  });

  it('D550: returns the older key in reverse and with a limit', async () => {
    const read = range({ reverse: true, limit: 1 });
    expect(await race(nodes.remote, read, () => create('j2', 'j1{r}'))).to.eql(['j2']);
  });

  it('D550: waits for a transaction that was prepared after a view, and has committed on another shard', async () => {
    const keys = await race(nodes.remote, range(), async () => {
      const finish = await lock(nodes.local.replica, store('j1', 'v'));
      await create('j2{r}');
      nodes.clock.after(200, () => void finish());
    });
    expect(keys).to.eql(['j1', 'j2{r}']);
  });

  it('D552: opens new views if the history has lost the insert', async () => {
    await start(4 * KiB);
    const others = Array.from({ length: 200 }, (_, n) => `other${n}`);
    const change = (): Promise<void> => create('j1', ...others, 'j2{r}');
    expect(await race(nodes.remote, range(), change)).to.eql(['j1', 'j2{r}']);
  });

  it('D553: skips no job on nodes without a history', async () => {
    await start(0);
    expect(await nodes.finish(nodes.range(jobs))).to.eql([]);
    expect(await race(nodes.local, range(), () => create('j1{r}', 'j2'))).to.eql(['j1{r}', 'j2']);
    expect(nodes.countOpen()).to.eql([0, 0, 0]);
  });

  it('closes its views if a shard does not answer the check', async () => {
    const stall = (): Promise<unknown> => lock(nodes.local.replica, store('j1', 'v'));
    const { code } = await race(nodes.remote, () => errorOf(nodes.range(jobs)), stall);
    expect([code, nodes.countOpen()]).to.eql(['KV_MOVING', [0, 0, 0]]);
  });

  it('keeps its first views with shard_snapshots', async () => {
    const read = range({ shardSnapshots: true });
    expect(await race(nodes.remote, read, () => create('j1', 'j2{r}'))).to.eql(['j2{r}']);
  });

  it('keeps its first views for the listing of a watch, whose events start at their positions', async () => {
    const { group } = nodes.remote;
    group.readsAtOnce = false;
    const watched = { key: jobs.prefix, prefix: true, keysOnly: true };
    const opening = new WatchStarts(nodes.entry).list(watched, new Reader());
    await nodes.clock.settle();
    await create('j1', 'j2{r}');
    group.readsAtOnce = true;
    group.releaseReads();
    const { events } = await (await opening).read();
    expect(events.map(({ kv }) => kv && text(kv.key))).to.eql(['j2{r}']);
  });
});

describe('a range over a long run of keys that it leaves out', () => {
  const request = { ...jobs, acceptsContinuation: true };
  const remotePasses = ['j2{r}12047', 'j2{r}14095', 'j2{r}16143'];
  beforeEach(async () => {
    await start();
    await storeExpiredRun(nodes.remote, 'j2{r}');
  });

  it('D815: reports its progress in a local and a remote view, in both directions, but only on request', async () => {
    await storeExpiredRun(nodes.local, 'j4{l}');
    const keys = ['j1', 'j2{r}13000x', 'j3', 'j5{r}'];
    await create(...keys);
    for (const reverse of [false, true]) {
      const reader = new Reader();
      const expected = reverse ? keys.toReversed() : keys;
      const rests: (() => Promise<void>)[] = [];
      reader.onReply = async () => {
        const [passed, count] = [reader.passedKeys[rests.length], reader.keys.length];
        if (passed === undefined) return;
        const rest = resumeInterval(prefixInterval(jobs.prefix), bytes(passed), reverse);
        rests.push(async () => {
          expect(await nodes.finish(nodes.range({ ...rest, reverse }))).to.eql(
            expected.slice(count),
          );
        });
      };
      expect(await nodes.finish(nodes.range({ ...request, reverse }, reader))).to.eql(expected);
      expect(new Set(reader.passedKeys.map((key) => key.slice(0, 2)))).to.have.keys('j2', 'j4');
      for (const checkRest of rests) await checkRest();
    }
    const plain = new Reader();
    await nodes.finish(nodes.range(jobs, plain));
    expect([plain.keys, plain.passedKeys]).to.eql([keys, []]);
  });

  it('D815: does not pass the keys of a shard whose node reports no progress', async () => {
    const { views } = nodes.remote.shard;
    const open = views.open.bind(views);
    views.open = async (query) => {
      const view = await open(query);
      const read = view.read.bind(view);
      view.read = async (bytesMax) => ({ ...(await read(bytesMax)), passedKey: undefined });
      return view;
    };
    await storeExpiredRun(nodes.local, 'j4{l}');
    await create('j3{r}');
    const reader = new Reader();
    reader.onReply = async () => {
      if (reader.keys.length === 0) expect(reader.passedKeys).to.eql([]);
    };
    expect(await nodes.finish(nodes.range(request, reader))).to.eql(['j3{r}']);
  });

  it('D816: names no key behind one that its views have missed', async () => {
    const reader = new Reader();
    const read = (): Promise<readonly string[]> => nodes.range(request, reader);
    expect(await race(nodes.remote, read, () => create('j1'))).to.eql(['j1']);
    // The first position shares its page with `j1`, and a page with keys names none.
    expect(reader.passedKeys).to.eql(remotePasses.slice(1));
  });

  it('D815: names no key after the read permission was revoked', async () => {
    const reader = new Reader();
    const rights = rightsOf({ user: { read: ['other'], write: [] } });
    const caller = new Caller(new TestControl({ rights }), () => undefined);
    reader.onReply = async () => {
      if (reader.passedKeys.length > 0) reader.permissions = caller.access(tokenOf('user'));
    };
    const { code } = await nodes.finish(errorOf(nodes.range(request, reader)));
    expect([code, reader.passedKeys]).to.eql(['KV_FORBIDDEN', remotePasses.slice(0, 1)]);
  });

  it('D815: reports its progress to the listing of a watch', async () => {
    const watched = { key: jobs.prefix, prefix: true, keysOnly: true };
    const listing = await nodes.finish(new WatchStarts(nodes.entry).list(watched, new Reader()));
    const { passedKey } = await nodes.finish(listing.read());
    expect(passedKey && text(passedKey)).to.equal(remotePasses[0]);
  });
});

describe('a range within one shard', () => {
  beforeEach(() => (nodes = new TwoNodes()));

  it('takes one read index', async () => {
    await create('j1', 'j{t}');
    expect(await nodes.finish(nodes.range(jobs))).to.eql(['j1', 'j{t}']);
    await lock(nodes.local.replica, store('other', 'v'));
    expect(await nodes.finish(nodes.range({ prefix: bytes('j{t}') }))).to.eql(['j{t}']);
    expect(nodes.local.group.reads).to.have.length(2);
  });

  it('D554: returns the key of a committed transaction whose slot was still locked', async () => {
    const { replica } = nodes.local;
    await pinAt(replica, { slot: 16_384 as Slot, key: bytes('{t}1'), isPrefix: false }, 1);
    const finishLater = await lock(replica, store('{t}2', 'v'));
    const reading = nodes.range({ prefix: bytes('{t}') });
    await nodes.clock.settle();
    const finishEarlier = await lock(replica, store('{t}1', 'v'));
    await finishLater();
    await nodes.clock.settle();
    await finishEarlier();
    expect(await nodes.finish(reading)).to.eql(['{t}1', '{t}2']);
  });
});

describe('the inserts that a view lists', () => {
  beforeEach(() => start(8 * MiB));

  async function listDuring(change: () => Promise<unknown>): Promise<Inserts | undefined> {
    const { group, shard } = nodes.local;
    const query = {
      range: prefixInterval(jobs.prefix),
      limit: 0,
      insertsAfter: group.appliedIndex,
    };
    await change();
    return (await nodes.finish(shard.views.open(query))).inserts;
  }

  it('D551: are the keys of its range that a reader could have found absent', async () => {
    await create('j1', 'j2', 'j3');
    const inserts = await listDuring(async () => {
      await nodes.local.replica.one(write(remove('j2')));
      await nodes.local.replica.one(write(transaction([], [remove('j3'), put('j3', 'v')])));
      await create('i', 'j', 'j1', 'j2', 'k');
    });
    expect(inserts?.keys.map(text)).to.eql(['j', 'j2']);
  });

  itWithAllCases('D552: are unknown after a slot has moved, or if they are too many', async () => {
    const longKeys = Array.from({ length: 400 }, (_, n) => `j${n}`.padEnd(4000));
    expect(await listDuring(() => migrate('t'))).to.eql({ keys: [], hasGap: true });
    expect(await listDuring(() => create(...longKeys))).to.eql({ keys: [], hasGap: true });
  });
});
