import { expect } from 'chai';
import { groupId } from '../../raft/index.js';
import { KvError } from '../../src/runtime/errors.js';
import { getDatabaseSlot } from '../../src/slots/databases.js';
import { slotOf, toSlotOrPin } from '../../src/slots/slot.js';
import { encodeWatchReply } from '../../src/watch/key-events.js';
import { keyWatchersMax } from '../../src/watch/watch-service.js';
import { itWithAllCases } from '../support/cases.js';
import { FakeCluster, migrate, type FakeShard, type RecordingSink } from './fake-shards.js';

const bytes = (text: string): Buffer => Buffer.from(text);
const large = (key: string, kib: number): string => `${key}=${'x'.repeat(kib * 1024)}`;

for (const [node, place] of [
  [1, 'with replicas'],
  [3, 'without replicas'],
] as const)
  describe(`watches on a node ${place}`, () => {
    let cluster: FakeCluster;
    let a: FakeShard;
    let b: FakeShard;

    const open = async (
      ...request: Parameters<FakeCluster['open']>[1][]
    ): Promise<RecordingSink> => {
      const sink = cluster.open(node, ...request);
      await cluster.run();
      return sink;
    };
    const eventsAfter = async (resumeToken: Uint8Array): Promise<readonly string[]> =>
      (await open({ resumeToken })).events;

    beforeEach(() => {
      cluster = new FakeCluster();
      [a, b] = [cluster.addShard(), cluster.addShard()];
    });

    it('D970: ask the replica that they wait for to apply its entries without delay', async () => {
      await open();
      expect(a.replicas.map(({ expeditedMs }) => expeditedMs)).to.deep.equal([1000, 0]);
    });

    it('D640: a waiting poll delivers no event of a replica that has been quarantined', async () => {
      const sink = await open();
      const [damaged, intact] = a.replicas;
      damaged.group.isQuarantined = true;
      intact.state = 'lagging';
      a.commit('k=wrong');
      a.log[0] = ['k=right'];
      intact.apply();
      await cluster.run(1000);
      expect(sink.events).to.deep.equal(['k=right']);
    });

    it("W1: a key's events from its old shard come first, even if that shard lags", async () => {
      const sinks = [await open(), await open({ key: bytes('k'), prefix: false })];
      a.setState('lagging');
      a.commit('k=1');
      migrate('k', a, b, 2);
      b.commit('k=2');
      await cluster.run(1000);
      expect(sinks[0]?.events).to.deep.equal(['k=1', 'k=2']);
      expect(sinks[1]?.events).to.deep.equal(['k=1', 'k=2']);
    });

    it('W1: every token resumes exactly, across opposite and repeated migrations', async () => {
      const { token, watch } = await open();
      watch?.cancel();
      for (let round = 0; round < 4; round++) {
        const [ofK, ofL] = round % 2 === 0 ? [a, b] : [b, a];
        ofK.commit(`k=${round}`);
        ofL.commit(`l=${round}`);
        migrate('k', ofK, ofL, round + 2);
        migrate('l', ofL, ofK, round + 2);
      }
      const sink = await open({ resumeToken: token });
      const byKey = (events: readonly string[]): string =>
        ['k', 'l'].map((key) => events.filter((event) => event.startsWith(key))).join();
      let seen = 0;
      for (const { events, resumeToken = token } of sink.replies) {
        seen += events.length;
        const all = [...sink.events.slice(0, seen), ...(await eventsAfter(resumeToken))];
        expect(byKey(all)).to.equal('k=0,k=1,k=2,k=3,l=0,l=1,l=2,l=3');
      }
    });

    it('follows a new shard, and drops a removed one whose slots it has seen leave', async () => {
      const sink = await open();
      const c = cluster.addShard();
      migrate('k', a, c, 2);
      c.commit('k=1');
      await cluster.run();
      const { token } = sink;
      cluster.removeShard(a);
      await cluster.run(1000);
      c.commit('k=2');
      await cluster.run();
      expect(sink.events).to.deep.equal(['k=1', 'k=2']);
      expect(await eventsAfter(token)).to.deep.equal(['k=2']);
      expect(sink.token.length).to.be.below(token.length);
    });

    it('W1: does not repeat a removed shard on a node that has not learned of the removal', async () => {
      a.commit('k=1');
      migrate('k', a, b, 2);
      const outdated = cluster.topology;
      cluster.removeShard(a);
      const { token: resumeToken, watch } = await open();
      watch?.cancel();
      cluster.topology = outdated;
      const sink = await open({ resumeToken });
      await cluster.run(5000);
      expect(sink.events).to.deep.equal([]);
    });

    it('D435: resets only the watchers that need a lost value of an expanded string', async () => {
      const sinks = [await open(), await open({ keysOnly: true }), await open({ key: bytes('l') })];
      const strict = await open({ strict: true });
      for (const change of ['k=lost', 'l=1']) {
        a.commit(change);
        await cluster.run(250);
      }
      expect(sinks.map(({ events }) => events.join())).to.deep.equal([
        'reset,synced,l=1',
        'k=,l=',
        'l=1',
      ]);
      expect([strict.events, strict.error?.code]).to.deep.equal([[], 'KV_COMPACTED']);
      expect(await eventsAfter(strict.token)).to.deep.equal(['reset', 'synced']);
    });

    it('W2: resets if a shard was removed before its events were delivered', async () => {
      const { token, watch } = await open();
      watch?.cancel();
      a.commit('k=1');
      migrate('k', a, b, 2);
      cluster.removeShard(a);
      expect(await eventsAfter(token)).to.deep.equal(['reset', 'synced']);
    });

    it('W2: resets if a slot arrives whose handover is not in the history', async () => {
      const sink = await open();
      migrate('l', new FakeCluster().addShard(), b, 2);
      await cluster.run();
      expect(sink.events).to.include('reset');
    });

    it('W2: asks the other replica for lost events, and resets only if it lacks them too', async () => {
      const { token: resumeToken, watch } = await open();
      watch?.cancel();
      a.commit('k=1');
      a.replicas[0].forget();
      expect(await eventsAfter(resumeToken)).to.deep.equal(['k=1']);
      a.replicas[1].forget();
      expect(await eventsAfter(resumeToken)).to.deep.equal(['reset', 'synced']);
      expect((await open({ resumeToken, strict: true })).error?.code).to.equal('KV_COMPACTED');
    });

    it('W2: resets for a token of another generation, or beyond the end of the log', async () => {
      a.commit('k=1');
      const { token, watch } = await open();
      watch?.cancel();
      for (const { group } of b.replicas) group.generation = 7;
      expect(await eventsAfter(token)).to.deep.equal(['reset', 'synced']);
      cluster = new FakeCluster();
      [a, b] = [cluster.addShard(), cluster.addShard()];
      expect(await eventsAfter(token)).to.deep.equal(['reset', 'synced']);
    });

    it('W2: a flush resets only the watches whose keys it may have deleted', async () => {
      const keys = ['', 'k', '{redis.db2}k', '{redis.db3}k'];
      const sinks = await Promise.all(keys.map((key) => open({ key: bytes(key) })));
      const slot = getDatabaseSlot(2);
      a.commit({ kind: 'flush', database: 2, hashSlots: [{ first: slot, last: slot }] });
      await cluster.run();
      expect(sinks.map(({ events }) => events[0])).to.eql(['reset', undefined, 'reset', undefined]);
    });

    it('W2: a pin resets only the watch whose prefix it divides', async () => {
      const keys = ['{t}', '{t}a', '{t}ab', '{t}b'];
      const sinks = await Promise.all(keys.map((key) => open({ key: bytes(key) })));
      const pin = { slot: toSlotOrPin(20_000), key: bytes('{t}a'), isPrefix: true };
      a.commit({ kind: 'pin', hashSlot: slotOf(pin.key), pin });
      await cluster.run();
      expect(sinks.map(({ events }) => events[0])).to.eql([
        'reset',
        undefined,
        undefined,
        undefined,
      ]);
    });

    describe('while a pin migrates', () => {
      const pin = { slot: toSlotOrPin(20_000), key: bytes('{t}a'), isPrefix: true };
      const mark = { slot: pin.slot, hashSlot: slotOf(pin.key), pin, epoch: 2 };
      const handOver = (target = b): void =>
        a.commit({ ...mark, kind: 'handover', shard: groupId(target.id) });
      /** Each run of slots in transit adds this many bytes to a token. */
      const runBytes = 8;
      const activate = (): void => b.commit({ ...mark, kind: 'activate', shard: groupId(a.id) });

      it('does not reset a watch of other keys that starts between the handover and the activation', async () => {
        handOver();
        const sink = await open({ key: bytes('free/'), current: true });
        activate();
        b.commit('free/k=1');
        await cluster.run(1000);
        expect(sink.events).to.deep.equal(['synced', 'free/k=1']);
      });

      for (const key of ['free/', '{u}'])
        it(`makes a watch of ${key} follow a new target shard before its history is overwritten`, async () => {
          // A prefix with a hash tag also spans shards, if another pin has divided it.
          const { list } = cluster;
          const shards = [a, b].map(({ id, replicas }) => ({
            shard: id,
            generation: replicas[0].group.generation,
            index: 0,
          }));
          cluster.list = (position) => list({ ...position, slot: undefined, shards }, undefined);
          const sink = await open({ key: bytes(key), current: true });
          const c = cluster.addShard();
          handOver(c);
          await cluster.run();
          c.commit({ ...mark, kind: 'activate', shard: groupId(a.id) });
          c.commit('{t}ak=1');
          await cluster.run(1000);
          for (const replica of c.replicas) replica.forget();
          await cluster.run(10_000);
          expect(sink.events).to.deep.equal(['synced']);
        });

      it('lists the pin as in transit in every token until its activation', async () => {
        const sink = await open({ key: bytes('free/') });
        const { length } = sink.token;
        handOver();
        a.commit('free/k=1');
        await cluster.run();
        expect(sink.token).to.have.lengthOf(length + runBytes);
        activate();
        b.commit('free/l=1');
        await cluster.run();
        expect(sink.token).to.have.lengthOf(length);
      });

      it('drops a pin whose activation it read before the handover, when the pin is removed', async () => {
        const sink = await open({ key: bytes('free/') });
        const { length } = sink.token;
        activate();
        await cluster.run();
        handOver();
        a.commit('free/k=1');
        await cluster.run();
        expect(sink.token).to.have.lengthOf(length + runBytes);
        b.commit({ kind: 'unpin', hashSlot: mark.hashSlot, pin });
        b.commit('free/l=1');
        await cluster.run();
        expect(sink.token).to.have.lengthOf(length);
      });

      it("W1: delivers the pin's events from its old shard first, even if that shard lags", async () => {
        const sink = await open({ key: bytes('{') });
        a.setState('lagging');
        a.commit('{t}ak=1');
        handOver();
        activate();
        b.commit('{t}ak=2');
        await cluster.run(1000);
        expect(sink.events).to.deep.equal(['{t}ak=1', '{t}ak=2']);
      });
    });

    it('waits for a replica that is behind the token', async () => {
      a.replicas[0].state = 'lagging';
      a.commit('k=1');
      const other = cluster.open(2);
      await cluster.run();
      const sink = await open({ resumeToken: other.token });
      a.commit('k=2');
      a.replicas[0].apply();
      await cluster.run();
      expect(sink.events).to.deep.equal(['k=2']);
    });

    it('W3: only the last fragment of an entry has a token, and nothing comes between', async () => {
      const sink = await open();
      sink.room = 1;
      a.commit(large('a', 40), large('b', 40), large('c', 40));
      await cluster.run();
      b.commit('other=1');
      await cluster.run(5000);
      sink.resume(1);
      await cluster.run(5000);
      sink.resume();
      await cluster.run();
      const replies = sink.replies.slice(1, 5);
      expect(sink.events.map((event) => event[0]).join('')).to.equal('abco');
      expect(replies.map(({ events }) => events.length)).to.deep.equal([1, 1, 1, 1]);
      expect(replies.map(({ resumeToken }) => Boolean(resumeToken))).to.eql([
        false,
        false,
        true,
        true,
      ]);
    });

    it('D295: no token divides the pieces of a transaction, and other watchers do not wait', async () => {
      const [affected, other] = [await open({ key: bytes('k') }), await open({ key: bytes('o') })];
      const before = { affected: affected.token, other: other.token };
      const piece = { kind: 'piece', round: '1', isLast: false } as const;
      a.commit('k1=1', piece);
      a.commit('k2=1', 'o=1');
      a.commit({ ...piece, round: '2', isLast: true });
      b.commit({ ...piece, isLast: true });
      a.commit('k3=1', piece);
      await cluster.run(5000);
      expect(affected.events).to.deep.equal(['k1=1', 'k2=1', 'k3=1']);
      const firstEvent = affected.replies.findIndex(({ events }) => events.length > 0);
      expect(affected.replies.slice(firstEvent).filter((each) => each.resumeToken)).to.eql([]);
      expect(other.token).to.not.deep.equal(before.other);
      a.commit('unwatched=1', { ...piece, isLast: true });
      await cluster.run();
      for (const [resumeToken, count] of [
        [before.affected, 3],
        [affected.token, 0],
      ] as const)
        expect((await open({ key: bytes('k'), resumeToken })).events).to.have.length(count);
    });

    itWithAllCases(
      'W4: a stalled watcher gets no reply and delays nobody, and then catches up',
      async () => {
        const [stalled, other] = [await open(), await open()];
        stalled.room = 1;
        for (let n = 0; n < 30; n++) {
          (n % 3 === 0 ? a : b).commit(large(`k${n}`, 30));
          await cluster.run();
        }
        await cluster.run(5000);
        expect([stalled.replies.length, other.events.length]).to.deep.equal([2, 30]);
        stalled.resume();
        await cluster.run();
        a.commit('last=1');
        await cluster.run();
        expect(stalled.events).to.have.members(other.events);
      },
    );

    it('sends a heartbeat every 5 s, whose token is past the events of other keys', async () => {
      const sink = await open({ key: bytes('k') });
      a.commit('other=1');
      await cluster.run(10_000);
      expect(sink.replies).to.have.length(3);
      for (const replica of a.replicas) replica.forget();
      expect((await open({ key: bytes('k'), resumeToken: sink.token })).events).to.deep.equal([]);
    });

    it('D151: changes to another replica if its own is cut off, and fails if all are', async () => {
      const [all, ofA] = [await open(), await open({ key: bytes('k'), prefix: false })];
      b.replicas[0].state = 'cutOff';
      b.commit('l=1');
      await cluster.run(8000);
      expect([all.events, all.error]).to.deep.equal([['l=1'], undefined]);
      b.setState('cutOff');
      await cluster.run(13_000);
      expect([all.error?.code, ofA.error]).to.deep.equal(['KV_UNAVAILABLE', undefined]);
    });

    it('D150: sends nothing after the credentials have expired, and ends an idle watch', async () => {
      const [busy, idle] = [await open(), await open({ key: bytes('idle') })];
      for (const sink of [busy, idle])
        sink.access = () => {
          throw new KvError('expired', { code: 'KV_UNAUTHENTICATED', outcome: 'notApplied' });
        };
      a.commit('k=1');
      await cluster.run(5000);
      expect(busy.events).to.deep.equal([]);
      expect([busy.error?.message, idle.error?.message]).to.deep.equal(['expired', 'expired']);
    });

    it('gives a new watcher its events at once, and leaves no timer when all have left', async () => {
      const sinks = [];
      for (const key of ['k', 'l', 'm'.repeat(300)]) {
        sinks.push(await open({ key: bytes(key), prefix: false }));
        a.commit(`${key}=1`, `${key}2=1`);
        await cluster.run();
        expect(sinks.at(-1)?.events).to.deep.equal([`${key}=1`]);
      }
      for (const { watch } of sinks) watch?.cancel();
      await cluster.run(1000);
      expect(cluster.clock.timersSet).to.equal(0);
    });
  });

describe('the watches of a node', () => {
  let cluster: FakeCluster;
  let shard: FakeShard;

  beforeEach(() => {
    cluster = new FakeCluster();
    shard = cluster.addShard();
  });

  it('share one read of a remote shard, which omits unwanted keys and values', async () => {
    const sinks = Array.from({ length: 100 }, () => cluster.open(3, { key: bytes('k') }));
    const ofNames = cluster.open(3, { key: bytes('n'), keysOnly: true });
    await cluster.run();
    Object.assign(cluster.traffic, { requests: 0, replyBytes: 0 });
    shard.commit(large('other', 10));
    await cluster.run();
    shard.commit('k=1', large('n', 10));
    await cluster.run();
    expect(cluster.traffic.requests).to.equal(1);
    expect(cluster.traffic.replyBytes).to.be.below(200);
    expect(ofNames.events).to.deep.equal(['n=']);
    // All watchers share one encoding of the events, and one of the token.
    const parts = sinks.flatMap(({ replies }) => encodeWatchReply(replies[1] ?? { events: [] }));
    expect([...new Set(parts)].map(({ length }) => length > 0)).to.deep.equal([true, true]);
  });

  itWithAllCases('are limited to 10,000', async () => {
    const sinks = Array.from({ length: keyWatchersMax }, (_, n) =>
      cluster.open(3, { key: bytes(`k${n}/`) }),
    );
    expect(() => cluster.open(3))
      .to.throw(KvError)
      .with.property('code', 'KV_OVERLOADED');
    await cluster.run();
    shard.commit('k77/a=1');
    await cluster.run();
    expect(sinks.filter(({ events }) => events.length > 0)).to.deep.equal([sinks[77]]);
    sinks[0]?.watch?.cancel();
    expect(cluster.open(3).watch).not.to.equal(undefined);
  });

  it('W4: hold at most 128 MiB of unread replies', async () => {
    const sinks = Array.from({ length: 200 }, () => cluster.open(1));
    await cluster.run();
    for (const sink of sinks) sink.room = 1;
    shard.commit(large('k', 1023));
    await cluster.run(10_000);
    expect(sinks.filter(({ error }) => error?.code === 'KV_SLOW_CLIENT')).to.have.length(72);
  });

  it('D824: list no expanded string while the unread replies exceed their limit', async () => {
    const sinks = Array.from({ length: 129 }, () => cluster.open(1));
    await cluster.run();
    for (const sink of sinks) sink.room = 1;
    shard.commit(large('k', 1023));
    await cluster.run();
    cluster.hasExpandedString = true;
    const refused = cluster.open(1, { current: true });
    await cluster.run();
    sinks[0]?.watch?.cancel();
    const admitted = cluster.open(1, { current: true });
    await cluster.run();
    expect([refused.error?.code, admitted.error]).to.deep.equal(['KV_OVERLOADED', undefined]);
  });
});
