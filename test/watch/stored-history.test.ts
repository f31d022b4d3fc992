/** Tests watches that resume from the history on disk. Node 1 reads its own replica, and node 3 a remote one. */
import { expect } from 'chai';
import fc from 'fast-check';
import type { KeyWatchRequest } from '../../proto/messages.js';
import { KiB, MiB } from '../../src/runtime/bytes.js';
import { ReadTurns } from '../../src/shard/history/stored/read-turns.js';
import { cases, itWithAllCases } from '../support/cases.js';
import type { FakeDisk } from './fake-disk.js';
import { FakeCluster, migrate, RecordingSink, type FakeShard } from './fake-shards.js';

type Request = Partial<KeyWatchRequest>;
const minuteMs = 60_000;

describe('the watch history on disk', () => {
  let cluster: FakeCluster;
  let shard: FakeShard;
  let disk: FakeDisk;

  const start = (rules = '=2h,64'): void => {
    cluster = new FakeCluster(rules);
    shard = cluster.addShard();
    [disk] = cluster.disks;
  };

  /** Returns the request that resumes a strict watch from the current position. */
  const leave = async (key = '', options: Request = {}): Promise<Request> => {
    const request = { key: Buffer.from(key), strict: true, ...options };
    const sink = cluster.open(1, request);
    await cluster.run();
    sink.watch?.cancel();
    return { ...request, resumeToken: sink.token };
  };

  /** Resumes watches together, and returns for each its events and then its error code, as one line. */
  const resume = async (requests: readonly Request[], node = 1): Promise<readonly string[]> => {
    const sinks = requests.map((request) => cluster.open(node, request));
    await cluster.run();
    for (const { watch } of sinks) watch?.cancel();
    return sinks.map(({ events, error }) => [...events, error?.code].join(' ').trim());
  };

  const passTime = async (ms: number): Promise<void> => {
    cluster.clock.jump(ms);
    await cluster.run();
  };

  const commitLarge = (key: string, kib: number, count = 1): void => {
    for (let n = 0; n < count; n++) shard.commit(`${key}=${'x'.repeat(kib * KiB)}`);
  };

  /** Changes one pair of a disk's engine. Without a value, the pair is deleted. */
  const overwrite = ({ engine }: FakeDisk, key: Uint8Array, value?: Uint8Array): Promise<void> => {
    const batch = engine.batch();
    if (value === undefined) batch.delete(key);
    else batch.put(key, value);
    return engine.write(batch, { sync: true });
  };

  beforeEach(() => {
    start();
  });

  for (const node of [1, 3]) {
    it(`serves a watch after more writes than the ring holds, in bounded pages, on node ${node}`, async () => {
      const [quiet, busy] = [await leave('q'), await leave('', { keysOnly: true })];
      shard.commit('q=1');
      commitLarge('b', 512, 40);
      shard.commit('q=2');
      expect(await resume([quiet, busy], node)).to.deep.equal([
        'q=1 q=2',
        `q= ${'b= '.repeat(40)}q=`,
      ]);
      // The ring has lost just over 12 MiB, and a read scans 4 MiB.
      expect(disk.retention.takeSample().reads).to.equal(4);
      expect(cluster.traffic.replyBytes).to.be.below(16 * KiB);
    });

    it(`W1: follows a key across migrations after all nodes have restarted, on node ${node}`, async () => {
      start('k=2h,1');
      const other = cluster.addShard();
      const requests = [await leave('k', { prefix: false }), await leave('k')];
      shard.commit('k=1', 'other=1');
      migrate('k', shard, other, 1);
      other.commit('k=2');
      migrate('k', other, shard, 2);
      shard.commit('k=3');
      await cluster.reboot();
      expect(await resume(requests, node)).to.deep.equal(['k=1 k=2 k=3', 'k=1 k=2 k=3']);
      await passTime(121 * minuteMs);
      expect(disk.listPairs('wr')).to.deep.equal([]);
    });

    it(`H3: a page of one rule serves no watch outside that rule, on node ${node}`, async () => {
      start('=2h,1;a/=2h,1');
      const requests = [await leave('a/'), await leave('a'), await leave('b/')];
      shard.commit('a/1=x', 'a=y', 'b/1=z');
      await cluster.reboot();
      expect(await resume(requests, node)).to.deep.equal(['a/1=x', 'a/1=x a=y', 'b/1=z']);
    });

    it(`H3: the gap of a busy rule spares a quiet prefix with its own rule, on node ${node}`, async () => {
      start('=2h,0.1;q/=2h,0.1');
      const requests = [await leave(), await leave('q/'), await leave('b', { strict: false })];
      shard.commit('q/1=x');
      commitLarge('b', 16, 10);
      await passTime(1000);
      await cluster.reboot();
      expect(await resume(requests, node)).to.deep.equal(['KV_COMPACTED', 'q/1=x', 'reset synced']);
    });
  }

  itWithAllCases(
    'H1: serves a watch that was away for an hour, and reports the gap after the age of the rule',
    async () => {
      const first = await leave('k');
      const puts = Array.from({ length: 60 }, (_, n) => `k=${n}`);
      for (const put of puts) {
        shard.commit(put);
        await passTime(minuteMs);
      }
      const second = await leave('k');
      shard.commit('k=last');
      await cluster.reboot();
      expect(await resume([first])).to.deep.equal([`${puts.join(' ')} k=last`]);
      await passTime(119 * minuteMs);
      await cluster.reboot();
      expect(await resume([first, second])).to.deep.equal(['KV_COMPACTED', 'k=last']);
      expect(disk.listPairs('wr')).to.have.length(1);
      expect(disk.warnings).to.deep.equal([]);
    },
  );

  it('at the size limit deletes the oldest records of all shards, and keeps the recent ones of a quiet shard', async () => {
    start('=2h,0.1');
    const quiet = cluster.addShard();
    quiet.commit('q=old');
    await passTime(minuteMs);
    commitLarge('b', 10, 8);
    await passTime(minuteMs);
    const request = await leave('q');
    quiet.commit('q=new');
    commitLarge('b', 10, 8);
    await passTime(1000);
    await cluster.reboot();
    expect(disk.retention.bytes).to.be.within(0.09 * MiB, 0.1 * MiB);
    expect(await resume([request])).to.deep.equal(['q=new']);
  });

  it('H1: through trimming and power cuts, a watch gets all its events or a gap, and the size is exact', async () => {
    const anyStep = fc.tuple(
      fc.constantFrom('put', 'put', 'put', 'wait', 'cut', 'leave'),
      fc.nat(5),
    );
    const property = fc.asyncProperty(
      fc.array(anyStep, { minLength: 30, maxLength: 60 }),
      async (steps) => {
        start('=20s,0.001;k1=1h,1');
        const watches: { prefix: string; request: Request; puts: string[] }[] = [];
        for (const [n, [kind, size]] of steps.entries()) {
          const prefix = `k${size % 2}`;
          if (kind === 'wait') await passTime(size * 1000);
          else if (kind === 'cut') await cluster.reboot({ lostWrites: size });
          else if (kind === 'leave')
            watches.push({ prefix, request: await leave(prefix), puts: [] });
          else {
            shard.commit(`${prefix}=${n}`);
            for (const watch of watches)
              if (watch.prefix === prefix) watch.puts.push(`${prefix}=${n}`);
          }
        }
        await cluster.reboot();
        const results = await resume(watches.map(({ request }) => request));
        for (const [n, { prefix, puts }] of watches.entries())
          if (prefix === 'k1' || results[n] !== 'KV_COMPACTED')
            expect(results[n]).to.equal(puts.join(' '));
        const sizes = disk.listPairs('wr').map(({ key, value }) => key.length + value.length);
        expect(disk.retention.bytes).to.equal(sizes.reduce((sum, size) => sum + size, 0));
        expect(disk.warnings).to.deep.equal([]);
      },
    );
    await fc.assert(property, { numRuns: cases(30) });
  });

  for (const position of [0, 1, 2])
    for (const fault of ['damaged', 'missing'])
      it(`H1: if record ${position} is ${fault}, another replica serves it, or else only its readers get a gap`, async () => {
        const requests = [await leave()];
        const puts = ['k=0', 'k=1', 'k=2'];
        for (const [n, put] of puts.entries()) {
          shard.commit(put);
          if (n === position) requests.push(await leave());
        }
        await cluster.reboot();
        for (const each of cluster.disks) {
          const { key, value } = each.listPairs('wr')[position] ?? expect.fail('no record');
          const flipped = value.map((byte, at) => (at === value.length - 5 ? byte ^ 1 : byte));
          await overwrite(each, key, fault === 'damaged' ? flipped : undefined);
          expect(await resume(requests)).to.deep.equal([
            each === disk ? puts.join(' ') : 'KV_COMPACTED',
            puts.slice(position + 1).join(' '),
          ]);
          expect(each.retention.takeSample().damagedRecords).to.equal(1);
        }
        await passTime(121 * minuteMs);
        expect([disk.retention.bytes, disk.listPairs('wr')]).to.deep.equal([0, []]);
      });

  /** Each of these keeps a change of `k` out of the history of both replicas, or destroys its record. */
  const interruptions: Readonly<Record<string, () => Promise<void>>> = {
    'a snapshot install': async () => {
      shard.log.push(['k=lost']);
      for (const replica of shard.replicas) await replica.load(shard.log.length);
    },
    'a time without any rule': async () => {
      await cluster.reboot({ rules: 'off' });
      shard.commit('k=lost');
      expect(disk.listPairs('w')).to.deep.equal([]);
      await cluster.reboot();
    },
    'a time without its rule': async () => {
      await cluster.reboot({ rules: 'other=2h,1' });
      shard.commit('k=lost');
      await cluster.reboot();
    },
    'a disk that was nearly full': async () => {
      for (const freeMib of [124, 299, 300]) {
        shard.commit('k=lost');
        for (const each of cluster.disks) each.freeBytes = freeMib * MiB;
        await passTime(1000);
        expect(disk.listPairs('w')).to.deep.equal([]);
        expect(disk.retention.takeSample().isDiskLow).to.equal(freeMib < 300);
      }
    },
    'damage to the state record': async () => {
      shard.commit('k=lost');
      for (const each of cluster.disks)
        for (const { key, value } of each.listPairs('ws'))
          await overwrite(each, key, value.subarray(0, 3));
      await cluster.reboot();
      expect(disk.warnings.join()).to.contain('damaged');
    },
  };
  for (const [name, interrupt] of Object.entries(interruptions))
    it(`H2: reports a gap across ${name}, and records again afterwards`, async () => {
      start('k=2h,1;other=2h,1');
      shard.commit('k=old');
      const before = await leave('k');
      await interrupt();
      const after = await leave('k');
      shard.commit('k=new');
      await cluster.reboot();
      await cluster.run(500);
      expect(await resume([before, after])).to.deep.equal(['KV_COMPACTED', 'k=new']);
      // The record before a hole stays until it is trimmed.
      expect(disk.listPairs('wr')).to.have.length(name === 'a snapshot install' ? 2 : 1);
    });

  it('W2: reports a gap at a flush or restore, and at an entry that is too large to store', async () => {
    const requests = [await leave()];
    commitLarge('k', 1025);
    requests.push(await leave());
    shard.commit('k=1');
    shard.commit({
      kind: 'flush',
      database: 0,
      hashSlots: [{ first: 0, last: 9 }],
    });
    requests.push(await leave());
    shard.commit('k=2');
    await cluster.reboot();
    expect(await resume(requests)).to.deep.equal(['KV_COMPACTED', 'k=1 KV_COMPACTED', 'k=2']);
  });

  it('rejects a token from before a restore into a new cluster, even if the history has its position', async () => {
    const request = await leave();
    shard.commit('k=1');
    await cluster.reboot();
    cluster.topology = { ...cluster.topology, birth: 'restored' };
    expect(() => cluster.open(1, request))
      .to.throw()
      .with.property('code', 'KV_TOKEN_MISMATCH');
  });

  it('begins only at the serving level, and continues on a restarted node that does not know the level yet', async () => {
    for (const isSupported of [false, true, false]) {
      disk.isSupported = isSupported;
      await cluster.reboot();
      shard.commit('k=1');
      expect(disk.listPairs('wr')).to.have.length(shard.log.length - 1);
      expect(disk.listPairs('ws')).to.have.length(Math.min(1, shard.log.length - 1));
    }
  });

  it('says in its first reply whether a rule covers the whole watch', async () => {
    start('{config}/=7d,1');
    const sinks = ['{config}/', '{config}/db', '{con', 'config/'].map((key) =>
      cluster.open(3, { key: Buffer.from(key) }),
    );
    await cluster.run();
    expect(sinks.map(({ replies }) => replies[0]?.retained)).to.deep.equal([
      true,
      true,
      false,
      false,
    ]);
  });

  itWithAllCases('H3: serves 1,500 watches of different keys with two reads', async () => {
    const requests: Request[] = Array.from({ length: 1500 }, (_, n) => ({
      key: Buffer.from(`${n}/`),
    }));
    const sinks = requests.map((request) => cluster.open(1, request));
    await cluster.run();
    const resumed = sinks.map(({ token }, n) => ({ ...requests[n], resumeToken: token }));
    for (const { watch } of sinks) watch?.cancel();
    const puts = requests.map((_, n) => `${n}/=1`);
    shard.commit(...puts);
    await cluster.reboot();
    expect(await resume(resumed)).to.deep.equal(puts);
    expect(disk.retention.takeSample().reads).to.equal(2);
  });

  it('W4: runs one read at a time, and a slow one delays no watcher that the ring can serve', async () => {
    const other = cluster.addShard();
    const old = await leave();
    shard.commit('a=1');
    other.commit('b=1');
    await cluster.reboot();
    const recent = await leave();
    const runTask = disk.engine.runTask.bind(disk.engine);
    const heldReads: (() => void)[] = [];
    disk.engine.runTask = async (task, input, options) => {
      await new Promise<void>((resolve) => heldReads.push(resolve));
      return runTask(task, input, options);
    };
    const [slow, live] = [cluster.open(1, old), cluster.open(1)];
    await cluster.run(1500);
    shard.commit('a=2');
    expect([await resume([recent]), live.events, slow.events]).to.deep.equal([
      ['a=2'],
      ['a=2'],
      // The read that missed its turn has moved to the other replica.
      ['b=1'],
    ]);
    expect(heldReads).to.have.length(1);
    disk.engine.runTask = runTask;
    heldReads[0]?.();
    await cluster.run();
    expect(slow.events).to.have.members(['a=1', 'a=2', 'b=1']);
  });

  for (const fitsBudget of [true, false])
    itWithAllCases(
      `D415: a stalled watcher reads four pages, and ${fitsBudget ? 'keeps them within' : 'drops them beyond'} the budget`,
      async () => {
        const shards = [shard, ...Array.from({ length: 7 }, () => cluster.addShard())];
        const request = await leave();
        for (shard of shards) commitLarge('b', 40, 3);
        await cluster.reboot();
        if (!fitsBudget) cluster.limits.unreadWatchBytesMax = 512 * KiB;
        const sink = cluster.open(3, request);
        sink.room = 2;
        await cluster.run(6000);
        expect(disk.retention.takeSample().reads).to.equal(4);
        sink.resume();
        await cluster.run();
        expect(sink.events).to.have.length(24);
        expect(disk.retention.takeSample().reads).to.equal(fitsBudget ? 8 : 12);
      },
    );

  it('D415: tracks that wait for a handover leave a permit for its source', async () => {
    const targets = [shard, ...Array.from({ length: 6 }, () => cluster.addShard())].reverse();
    let source = cluster.addShard();
    const request = await leave();
    for (const [n, target] of targets.entries()) {
      migrate('k', source, target, n + 1);
      target.commit(`k=${n}`);
      source = target;
    }
    await cluster.reboot();
    expect(await resume([request])).to.deep.equal(['k=0 k=1 k=2 k=3 k=4 k=5 k=6']);
  });

  it('D416: reports a forced recovery of the shard to which a key has moved', async () => {
    const target = cluster.addShard();
    const request = await leave('k', { prefix: false });
    migrate('k', shard, target, 1);
    target.commit('k=1');
    for (const { group } of target.replicas) group.generation = 1;
    await cluster.reboot();
    await cluster.run(500);
    expect(await resume([request])).to.deep.equal(['KV_COMPACTED']);
  });

  it('D417: low disk space deletes the largest rule, and the next one only if it lasts', async () => {
    start('q=7d,1;=2h,64');
    const requests = [await leave('q'), await leave()];
    shard.commit('q=1', 'b=1');
    await cluster.reboot();
    for (const each of cluster.disks) each.freeBytes = 199 * MiB;
    await cluster.run(5000);
    shard.commit('q=2');
    expect(await resume(requests)).to.deep.equal(['q=1 q=2', 'KV_COMPACTED']);
    expect(disk.listPairs('wr')).to.have.length(2);
    await passTime(30_000);
    expect(disk.listPairs('w')).to.deep.equal([]);
  });

  it('applies the age limit to records that were stamped in the future', async () => {
    for (const stepMs of [1e10, 0, -1e10]) {
      cluster.clock.wallOffsetMs += stepMs;
      shard.commit('k=1');
    }
    expect(disk.retention.takeSample().rules[0]?.ageMs).to.equal(0);
    await passTime(1000);
    expect(disk.listPairs('wr')).to.have.length(3);
    await passTime(121 * minuteMs);
    expect(disk.listPairs('wr')).to.deep.equal([]);
  });

  it('trims all shards without listing the chains again for each', async () => {
    for (let n = 0; n < 8; n++) cluster.addShard().commit('k=1');
    const stored = shard.replicas[0].history.stored ?? expect.fail('no history');
    let lookups = 0;
    stored.findChain = () => {
      lookups++;
      return undefined;
    };
    await passTime(121 * minuteMs);
    expect([disk.retention.bytes, lookups]).to.deep.equal([0, 2]);
  });

  it('scans less after a slow read, and more again after fast ones', async () => {
    const turns = new ReadTurns(cluster.clock);
    const sizes: (number | undefined)[] = [];
    for (const ms of [3200, 0, 0]) {
      sizes.push(
        await turns.run((bytes) => {
          cluster.clock.stall(ms);
          return Promise.resolve(bytes / MiB);
        }),
      );
    }
    expect(sizes).to.deep.equal([4, 0.5, 1]);
  });

  itWithAllCases(
    'does not ask the node of the previous page first once that node has failed',
    async () => {
      const request = await leave();
      commitLarge('b', 60, 10);
      await cluster.reboot();
      const sinks = [cluster.open(3, request), cluster.open(3, request)];
      for (const sink of sinks) sink.room = 2;
      await cluster.run();
      shard.replicas[0].state = 'cutOff';
      for (const [n, sink] of sinks.entries()) {
        sink.resume();
        await cluster.run(n === 0 ? 2500 : 0);
        expect(sink.events).to.have.length(10);
      }
    },
  );

  describe('when only an absent replica has the events', () => {
    let requests: readonly Request[];
    let target: FakeShard;

    beforeEach(async () => {
      target = cluster.addShard();
      requests = [await leave(), await leave('k', { prefix: false })];
      migrate('k', shard, target, 1);
      target.commit('k=1');
      await target.replicas[0].history.stored?.load(0);
      await cluster.reboot();
      target.replicas[1].state = 'cutOff';
    });

    it('D390: waits for that replica, and gets the events when it returns', async () => {
      const sinks = requests.map((request) => cluster.open(3, request));
      await cluster.run(25_000);
      target.setState('current');
      await cluster.run(5000);
      expect(sinks.map(({ events, error }) => error ?? events.join())).to.deep.equal([
        'k=1',
        'k=1',
      ]);
    });

    itWithAllCases(
      'D390: waits even if the answering node keeps no history for lack of space',
      async () => {
        disk.freeBytes = 0;
        await passTime(1000);
        const sinks = requests.map((request) => cluster.open(1, request));
        await cluster.run(15_000);
        target.setState('current');
        await cluster.run(5000);
        for (const { events } of sinks) expect(events).to.deep.equal(['k=1']);
      },
    );

    it('D390: does not wait if no rule contains the watch', async () => {
      await cluster.reboot({ rules: 'other=2h,1' });
      shard.replicas[1].state = 'cutOff';
      const sinks = requests.map((request) => cluster.open(1, request));
      await cluster.run(10_000);
      for (const { error } of sinks) expect(error?.code).to.equal('KV_COMPACTED');
    });

    itWithAllCases(
      'reports the gap after 30 s, and sooner to a watcher that prefers a reset',
      async () => {
        const cache = Object.assign(new RecordingSink(), { prefersReset: true });
        cluster.services[2]?.open({ key: Buffer.of(), prefix: true, ...requests[0] }, cache);
        const sinks = requests.map((request) => cluster.open(3, request));
        await cluster.run(5000);
        expect(cache.error?.code).to.equal('KV_COMPACTED');
        await cluster.run(40_000);
        expect(sinks.map(({ error }) => error?.code)).to.deep.equal([
          'KV_COMPACTED',
          'KV_COMPACTED',
        ]);
      },
    );
  });
});
