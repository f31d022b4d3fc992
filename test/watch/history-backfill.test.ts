/** Tests how the two replicas of a shard fill the holes of each other's watch history. */
import { expect } from 'chai';
import fc from 'fast-check';
import type { KeyWatchRequest } from '../../proto/messages.js';
import { KiB, MiB, noBytes } from '../../src/runtime/bytes.js';
import { parseCopy } from '../../src/shard/history/stored/history-copy.js';
import { cases } from '../support/cases.js';
import { FakeCluster, migrate, type FakeShard } from './fake-shards.js';

type Request = Partial<KeyWatchRequest>;
/** Selects one of the two replicas, and its disk. */
type Side = 0 | 1;

describe('the backfill of the watch history', () => {
  let cluster: FakeCluster;
  let shard: FakeShard;
  /** Resumes a watch of the prefix `k` from before the first commit. */
  let fromStart: Request;

  async function start(rules = 'k=2h,64'): Promise<void> {
    cluster = new FakeCluster(rules);
    shard = cluster.addShard();
    await cluster.reboot();
    fromStart = await leave('k');
  }

  async function leave(key: string, prefix = true): Promise<Request> {
    const request = { key: Buffer.from(key), prefix, strict: true };
    const sink = cluster.open(3, request);
    await cluster.run();
    sink.watch?.cancel();
    return { ...request, resumeToken: sink.token };
  }

  async function resume(request = fromStart): Promise<string> {
    const sink = cluster.open(3, request);
    await cluster.run(1000);
    sink.watch?.cancel();
    return [...sink.events, sink.error?.code].join(' ').trim();
  }

  /** Commits entries that one replica gets only as a snapshot. */
  async function miss(side: Side, ...puts: readonly string[]): Promise<void> {
    shard.replicas[side].state = 'cutOff';
    for (const put of puts) shard.commit(put);
    await shard.replicas[side].installSnapshot();
  }

  /** Lets the backfill end, and then leaves one replica's disk as the only source of events. */
  async function keepOnly(side: Side): Promise<void> {
    await cluster.run(500);
    await cluster.rebootNode(side === 0 ? 1 : 0, 'off');
    await cluster.rebootNode(side);
  }

  async function passMinutes(minutes: number): Promise<void> {
    cluster.clock.jump(minutes * 60_000);
    await cluster.run(2000);
  }

  const isBackfilling = (): boolean => cluster.disks[0].retention.isBackfilling;
  const countCopiedBytes = (): number => cluster.disks[0].retention.takeSample().copiedBytes;
  const largePuts = (count: number): string[] =>
    Array<string>(count).fill(`k=${'x'.repeat(100 * KiB)}`);

  beforeEach(() => start());

  it('replaces the events of a damaged replica that has discarded them for its rebuild', async () => {
    const [damaged, intact] = shard.replicas;
    intact.state = 'lagging';
    shard.commit('k=wrong');
    shard.log[0] = ['k=right'];
    intact.apply();
    await cluster.disks[0].engine.clear(damaged.history.stored?.discard() ?? expect.fail());
    await damaged.installSnapshot();
    await keepOnly(0);
    expect(await resume()).to.equal('k=right');
  });

  it('D572: loses nothing if both replicas install a snapshot before either has copied', async () => {
    shard.commit('k=1');
    await miss(0, 'k=2', 'other=1');
    await miss(1, 'other=2', 'k=3');
    await miss(0, 'other=3');
    shard.commit('k=4');
    expect(await resume()).to.equal('k=1 k=2 k=3 k=4');
    await keepOnly(0);
    expect(await resume()).to.equal('k=1 k=2 k=3 k=4');
  });

  it('D572, H1: through snapshots, trimming and power cuts, a watch gets all its events or a gap', async function () {
    this.timeout(600_000);
    const anySide = fc.constantFrom<Side>(0, 1);
    const anyStep = fc.tuple(
      fc.constantFrom('put', 'miss', 'miss', 'wait', 'cut', 'leave'),
      anySide,
      fc.nat(5),
    );
    const anySteps = fc.array(anyStep, { minLength: 20, maxLength: 40 });
    const property = fc.asyncProperty(anySteps, anySide, async (steps, survivor) => {
      await start('k=2h,1;t=3s,0.001');
      const watches = [{ key: 'k', request: fromStart, after: 0 }];
      const puts: string[] = [];
      for (const [n, [kind, side, size]] of steps.entries()) {
        const key = side === 0 ? 'k' : 't';
        if (kind === 'wait') await cluster.run(size * 250);
        else if (kind === 'cut') await cluster.reboot({ lostWrites: size });
        else if (kind === 'leave')
          watches.push({ key, request: await leave(key), after: puts.length });
        else {
          const added = Array.from(
            { length: size },
            (_, at) => `${'kto'[(n + at) % 3]}=${n}.${at}`,
          );
          puts.push(...added);
          // The lagging replica later applies several entries at once, so the records of the two differ.
          const other = shard.replicas[side === 0 ? 1 : 0];
          Object.assign(other, { state: 'lagging', entriesPerBatch: size + 2 });
          shard.replicas[side].apply();
          if (kind === 'miss') await miss(side, ...added);
          else for (const put of added) shard.commit(put);
        }
      }
      for (const replica of shard.replicas) replica.apply();
      await keepOnly(survivor);
      for (const { key, request, after } of watches) {
        const result = await resume(request);
        if (key === 'k' || result !== 'KV_COMPACTED')
          expect(result).to.equal(
            puts
              .slice(after)
              .filter((put) => put.startsWith(key))
              .join(' '),
          );
      }
      const disk = cluster.disks[survivor];
      const sizes = disk.listPairs('wr').map(({ key, value }) => key.length + value.length);
      expect(disk.retention.bytes).to.equal(sizes.reduce((sum, size) => sum + size, 0));
      expect(cluster.disks.flatMap(({ warnings }) => warnings)).to.deep.equal([]);
    });
    await fc.assert(property, { numRuns: cases(30) });
  });

  it('copies only what is missing, continues after a crash, and syncs the last page', async () => {
    for (const put of largePuts(3)) shard.commit(put);
    await miss(0, ...largePuts(9));
    cluster.onCopy = () => (shard.replicas[1].state = 'cutOff');
    await cluster.run(500);
    expect(countCopiedBytes()).to.be.within(300 * KiB, 301 * KiB);
    await cluster.rebootNode(0);
    cluster.onCopy = () => undefined;
    shard.setState('current');
    await cluster.run(500);
    expect(countCopiedBytes()).to.be.within(600 * KiB, 601 * KiB);
    expect(cluster.disks[0].engine.unsyncedLength).to.equal(0);
    await keepOnly(0);
    expect((await resume()).split(' ')).to.have.length(12);
  });

  it('copies the arrival of a slot, so that a watch follows its key', async () => {
    const [source, request] = [shard, await leave('k', false)];
    shard = cluster.addShard();
    await cluster.reboot();
    shard.replicas[0].state = 'cutOff';
    migrate('k', source, shard, 1);
    await miss(0, 'k=1');
    await keepOnly(0);
    expect(await resume(request)).to.equal('k=1');
  });

  it('D573: waits 30 s for an absent node, and copies from it later', async () => {
    await miss(0, 'k=1');
    shard.replicas[1].state = 'cutOff';
    await cluster.run(29_000);
    expect(isBackfilling()).to.equal(true);
    await cluster.run(10_000);
    expect(isBackfilling()).to.equal(false);
    expect(cluster.disks[0].warnings).to.have.length(1);
    shard.setState('current');
    await cluster.run(5000);
    await keepOnly(0);
    expect(await resume()).to.equal('k=1');
  });

  it('D573: does not count the time of copying another shard toward the 30 s of waiting', async () => {
    const stalled = shard;
    shard = cluster.addShard();
    await cluster.reboot();
    await cluster.run(500);
    stalled.setState('lagging');
    stalled.commit('k=1');
    await stalled.replicas[0].installSnapshot();
    await miss(0, 'k=2');
    cluster.onCopy = () => cluster.clock.jump(60_000);
    await cluster.run(20_000);
    expect(countCopiedBytes()).to.be.above(0);
    expect([isBackfilling(), cluster.disks[0].warnings]).to.deep.equal([true, []]);
    await cluster.run(15_000);
    expect(isBackfilling()).to.equal(false);
  });

  it('H1: copies nothing from a replica that has not yet applied the missing entries', async () => {
    await cluster.run(500);
    shard.replicas[1].state = 'lagging';
    await miss(0, 'k=1');
    await cluster.run(500);
    shard.replicas[1].apply();
    await keepOnly(0);
    expect(await resume()).to.equal('k=1');
  });

  for (const [rules, result] of [
    ['=1h,1', 'k1=a k2=b'],
    ['k1=2h,1', 'KV_COMPACTED'],
    ['off', 'KV_COMPACTED'],
  ])
    it(`H3: copies only from a rule that contains its own, and not more than its own (${rules})`, async () => {
      await cluster.rebootNode(1, rules);
      await miss(0, 'k1=a', 'other=secret', 'k2=b');
      await keepOnly(0);
      expect([isBackfilling(), await resume()]).to.deep.equal([false, result]);
      expect(
        cluster.disks[0].listPairs('wr').some(({ value }) => Buffer.from(value).includes('secret')),
      ).to.equal(false);
    });

  it('does not wait for a node without rules, whose history may never advance', async () => {
    await cluster.rebootNode(1, 'off');
    shard.replicas[1].state = 'lagging';
    await miss(0, 'k=1');
    expect(isBackfilling()).to.equal(true);
    await cluster.run(500);
    expect(isBackfilling()).to.equal(false);
  });

  it('D416: copies nothing from another generation of the log', async () => {
    await miss(0, 'k=1');
    shard.replicas[0].group.generation = 1;
    await cluster.rebootNode(0);
    await cluster.run(500);
    expect([isBackfilling(), countCopiedBytes()]).to.deep.equal([false, 0]);
  });

  for (const fault of ['missing at its source', 'too large for this node'])
    it(`H1: a copy begins after a record that is ${fault}`, async () => {
      await miss(0, 'k=1', ...largePuts(1));
      const later = await leave('k');
      await miss(0, 'k=3');
      const [disk, source] = cluster.disks;
      const batch = source.engine.batch();
      batch.delete(source.listPairs('wr')[1]?.key ?? noBytes);
      if (fault.startsWith('missing')) await source.engine.write(batch, { sync: true });
      else disk.readBytesMax = 100 * KiB;
      await cluster.rebootNode(0);
      await keepOnly(0);
      expect([await resume(), await resume(later)]).to.deep.equal(['KV_COMPACTED', 'k=3']);
    });

  it('deletes a copied change at its original age, and keeps the positions after it', async () => {
    await cluster.rebootNode(0, 'off');
    shard.commit('k=old');
    await passMinutes(100);
    const recent = await leave('k');
    shard.commit('other=1');
    await cluster.rebootNode(0);
    await keepOnly(0);
    expect(await resume()).to.equal('k=old');
    await passMinutes(22);
    expect([await resume(), await resume(recent)]).to.deep.equal(['KV_COMPACTED', '']);
  });

  it('fills a hole after all earlier records have expired', async () => {
    shard.commit('k=old');
    await passMinutes(100);
    const recent = await leave('k');
    await miss(0, 'k=new');
    shard.replicas[1].state = 'cutOff';
    await passMinutes(22);
    shard.setState('current');
    await keepOnly(0);
    expect(await resume(recent)).to.equal('k=new');
  });

  it('stops copying for good at the size limit of its own rule', async () => {
    await cluster.rebootNode(0, 'k=2h,0.25');
    await miss(0, ...largePuts(9));
    cluster.onCopy = () => (shard.replicas[1].state = 'cutOff');
    await cluster.run(2000);
    shard.setState('current');
    await cluster.run(10_000);
    expect(cluster.disks[0].retention.bytes).to.be.within(200 * KiB, 256 * KiB);
    expect(countCopiedBytes()).to.be.below(301 * KiB);
    expect(isBackfilling()).to.equal(false);
  });

  it('neither copies nor waits while disk space is low', async () => {
    cluster.disks[0].freeBytes = 299 * MiB;
    await miss(0, 'k=1');
    await cluster.run(1000);
    expect([isBackfilling(), countCopiedBytes()]).to.deep.equal([false, 0]);
    cluster.disks[0].freeBytes = 300 * MiB;
    await keepOnly(0);
    expect(await resume()).to.equal('k=1');
  });

  it('rejects a copy that does not fit its hole', () => {
    const hole = { after: 3, through: 6, previousIndex: 1, timeMs: 0 };
    for (const [after = 0, ...indexes] of [[2], [6], [4, 4], [4, 7], [3, 5, 4]]) {
      const records = [
        { timeMs: 0, entries: indexes.map((index) => ({ index, events: noBytes })) },
      ];
      expect(() => parseCopy({ after, records }, hole)).to.throw('unexpected log index');
    }
  });
});
