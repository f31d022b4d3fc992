import { expect } from 'chai';
import { KeyEventKind, type KeyWatchRequest } from '../../proto/messages.js';
import { viewLostError } from '../../src/router/views/range-view.js';
import { Lifetime } from '../../src/runtime/lifetime.js';
import type { WatchPosition } from '../../src/watch/resume-token.js';
import { WatchStarts } from '../../src/watch/watch-starts.js';
import { FakeCluster, migrate, type FakeShard, type RecordingSink } from './fake-shards.js';

for (const node of [1, 3])
  describe(`the listing of a watch on a node ${node === 1 ? 'with' : 'without'} replicas`, () => {
    let cluster: FakeCluster;
    let one: FakeShard;
    let two: FakeShard;
    let values: Map<string, string>;
    /** The views that are neither closed nor lost. */
    let views: Set<object>;
    /** Runs once, just after the next view has opened. */
    let afterOpen: ((position: WatchPosition) => WatchPosition | void) | undefined;

    function write(shard: FakeShard, ...puts: readonly string[]): void {
      for (const [key = '', value = ''] of puts.map((put) => put.split('=')))
        values.set(key, value);
      shard.commit(...puts);
    }

    /** Lists the first key, stalls, and loses the view. */
    async function stall(request: Partial<KeyWatchRequest> = {}): Promise<RecordingSink> {
      const sink = cluster.open(node, { current: true, ...request });
      sink.room = 1;
      await cluster.run();
      views.clear();
      return sink;
    }

    async function finish(sink: RecordingSink): Promise<string> {
      sink.resume();
      await cluster.run(1000);
      expect(views.size).to.equal(0);
      return sink.error?.code ?? sink.events.join(' ');
    }

    beforeEach(() => {
      cluster = new FakeCluster();
      [one, two] = [cluster.addShard(), cluster.addShard()];
      [values, views, afterOpen] = [new Map(), new Set(), undefined];
      cluster.list = (opened, lastKey = Buffer.alloc(0)) => {
        const rest = [...values]
          .map(([key, value]) => ({
            key: Buffer.from(key),
            value: Buffer.from(value),
            revision: 1,
            expiresAtMs: 0,
          }))
          .filter(({ key }) => key.compare(lastKey) > 0)
          .sort((a, b) => a.key.compare(b.key));
        views.add(rest);
        const position = afterOpen?.(opened) ?? opened;
        afterOpen = undefined;
        return {
          position,
          read: async () => {
            if (!views.has(rest)) throw viewLostError('the test has ended it');
            const events = rest.splice(0, 1).map((kv) => ({ kind: KeyEventKind.PUT, kv }));
            return { events, done: rest.length === 0 };
          },
          close: () => views.delete(rest),
        };
      };
      write(one, 'b=0', 'c=0');
      write(two, 'd=0');
    });

    it('D210: sends each key once, even if the view is lost after every key', async () => {
      write(two, 'e=0', 'f=0');
      const sink = await stall({ strict: true });
      for (let n = 0; n < 4; n++) {
        sink.resume(1);
        await cluster.run();
        views.clear();
      }
      expect(await finish(sink)).to.equal('b=0 c=0 d=0 e=0 f=0 synced');
    });

    it('D815: continues after the key that an empty page has passed', async () => {
      const { list } = cluster;
      const starts: string[] = [];
      cluster.list = (opened, lastKey = Buffer.alloc(0)) => {
        const view = list(opened, lastKey);
        if (starts.push(Buffer.from(lastKey).toString()) > 1) return view;
        const pages = [{ events: [], done: false, passedKey: Buffer.from('a') }];
        return { ...view, read: async () => pages.pop() ?? view.read() };
      };
      expect(await finish(await stall())).to.equal('b=0 c=0 d=0 synced');
      expect(starts).to.eql(['', 'a']);
    });

    it('D210: replays the changes of the listed part up to the new view, and later ones after synced', async () => {
      const sink = await stall();
      write(one, 'b=1', 'c=1');
      write(one, 'a=2');
      afterOpen = () => write(one, 'b=3', 'c=3');
      expect(await finish(sink)).to.equal('b=0 b=1 a=2 c=1 d=0 synced b=3 c=3');
    });

    it('D435: starts again if a replayed value is lost, and reaches synced after each reset', async () => {
      const sink = await stall();
      write(one, 'b=lost');
      write(one, 'b=1');
      expect(await finish(sink)).to.equal('b=0 reset b=1 c=0 d=0 synced');
      write(one, 'b=lost');
      write(one, 'b=2', 'c=2');
      expect(await finish(sink)).to.match(/synced reset b=2 c=2 d=0 synced$/);
    });

    it('D210: follows a listed key to a new shard', async () => {
      const sink = await stall();
      const three = cluster.addShard();
      write(one, 'b=1');
      migrate('b', one, three, 2);
      write(three, 'b=2');
      expect(await finish(sink)).to.equal('b=0 b=1 b=2 c=0 d=0 synced');
    });

    it('D210: follows a tagged prefix to the shard of the new view', async () => {
      values.clear();
      write(one, '{t}a=0', '{t}b=0');
      const sink = await stall({ key: Buffer.from('{t}') });
      write(one, '{t}a=1');
      migrate('{t}', one, two, 2);
      write(two, '{t}a=2', '{t}b=2');
      const shards = [{ shard: two.id, generation: 0, index: two.log.length }];
      afterOpen = (position) => ({ ...position, shards });
      expect(await finish(sink)).to.equal('{t}a=0 {t}a=1 {t}a=2 {t}b=2 synced');
    });

    it('replaces a view that includes an activation but not its handover', async () => {
      const sink = await stall();
      afterOpen = (position) => {
        migrate('b', one, two, 2);
        write(two, 'b=1');
        const shards = position.shards.map((at) =>
          at.shard === two.id ? { ...at, index: two.log.length } : at,
        );
        return { ...position, shards };
      };
      expect(await finish(sink)).to.equal('b=0 b=1 c=0 d=0 synced');
    });

    it('D210: continues on another node from a listing token', async () => {
      const { replies, watch } = await stall();
      watch?.cancel();
      write(one, 'b=1', 'c=1');
      const resumeToken = replies[0]?.listingToken ?? Buffer.alloc(0);
      expect(await finish(cluster.open(2, { resumeToken }))).to.equal('b=1 c=1 d=0 synced');
    });

    it('outlasts the history if only other keys are written', async () => {
      values.clear();
      write(one, 'p1=0', 'p2=0');
      const sink = await stall({ key: Buffer.from('p') });
      one.commit('other=1');
      await cluster.run(2000);
      for (const replica of one.replicas) replica.forget();
      expect(await finish(sink)).to.equal('p1=0 p2=0 synced');
    });

    it('W2: resets if the history has lost changes of the listed part', async () => {
      const sink = await stall();
      write(one, 'b=1');
      for (const replica of one.replicas) replica.forget();
      expect(await finish(sink)).to.equal('b=0 reset b=1 c=0 d=0 synced');
    });

    it('W2: resets each time that the history loses a change of a key that is not listed yet', async () => {
      const sink = await stall();
      for (const put of ['c=1', 'c=2']) {
        write(one, put);
        await cluster.run(2000);
        for (const replica of one.replicas) replica.forget();
        sink.resume(2);
        await cluster.run(1000);
        views.clear();
      }
      expect(await finish(sink)).to.equal('b=0 reset b=0 reset b=0 c=2 d=0 synced');
    });

    it('W1: repeats no earlier change if it shares a read with a watch that is behind', async () => {
      const behind = cluster.open(node);
      await cluster.run();
      behind.watch?.cancel();
      write(one, 'b=1');
      write(one, 'b=2');
      cluster.open(node, { resumeToken: behind.token });
      expect(await finish(await stall())).to.equal('b=2 c=0 d=0 synced');
    });

    it('fails if no view can be read', async () => {
      const read = (): Promise<never> => Promise.reject(viewLostError('its node has failed'));
      cluster.list = (position) => ({ position, read, close: () => undefined });
      expect(await finish(cluster.open(node, { current: true }))).to.equal('KV_UNAVAILABLE');
    });

    it('marks the replies that precede the confirmation by a quorum', async () => {
      const sink = cluster.open(node);
      await cluster.run(5000);
      expect(sink.replies.map(({ catchingUp }) => catchingUp)).to.deep.equal([true, undefined]);
    });
  });

describe('the view of a resumed listing', () => {
  it('stays within the watched prefix, whatever key the token names', async () => {
    const starts = new WatchStarts({
      locate: async () => [],
      open: ({ range }) => Promise.reject(new Error(Buffer.from(range.start).toString())),
    });
    const keys = { key: Buffer.from('p/'), prefix: true, keysOnly: false };
    const findStart = (lastKey: string): Promise<unknown> =>
      starts
        .list(keys, new Lifetime(), Buffer.from(lastKey))
        .catch(({ message }: Error) => message);
    expect([await findStart('a'), await findStart('p/1')]).to.deep.equal(['p/', 'p/1\0']);
  });
});
