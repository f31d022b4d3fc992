import { expect } from 'chai';
import { Call } from '../../../src/shard/base/call.js';
import { MemoryEngine, type SnapshotPageOptions } from '../../../storage/index.js';
import { run } from '../support/redis-commands.js';
import { Replica } from '../support/replica.js';
import { ServedShard } from '../support/served-shard.js';
import { buildTestJob } from '../../resp/support/test-job.js';

/** An engine that lets a test act while a read waits for the disk. Each hook runs once. */
class WaitingEngine extends MemoryEngine {
  beforeRead: (() => Promise<unknown>) | undefined;
  duringPrefetch: (() => Promise<unknown>) | undefined;
  afterRead: (() => Promise<unknown>) | undefined;
  readonly prefetchedPages: SnapshotPageOptions[] = [];

  override async getManyWithinBytes(
    ...[keys, bytesMax]: Parameters<MemoryEngine['getManyWithinBytes']>
  ): Promise<Awaited<ReturnType<MemoryEngine['getManyWithinBytes']>>> {
    const hook = this.beforeRead;
    this.beforeRead = undefined;
    await hook?.();
    const values = await super.getManyWithinBytes(keys, bytesMax);
    const { afterRead } = this;
    this.afterRead = undefined;
    await afterRead?.();
    return values;
  }

  async prefetchPage(locatePage: () => SnapshotPageOptions): Promise<void> {
    this.prefetchedPages.push(locatePage());
    const hook = this.duringPrefetch;
    this.duringPrefetch = undefined;
    await hook?.();
  }
}

describe('Redis commands whose reads wait for the disk', () => {
  let engine: WaitingEngine;
  let served: ServedShard;
  const repeat = (format: (n: number) => string): string =>
    Array.from({ length: 200 }, (_, n) => format(n)).join(' ');

  beforeEach(() => {
    engine = new WaitingEngine();
    served = new ServedShard(Replica.fresh(engine));
    served.group.lead();
  });

  it('D81: see a large collection and its elements in the same state', async () => {
    await run(served, `rpush list ${repeat((n) => `e${n}`)}`);
    engine.afterRead = () => run(served, 'lpop list');
    expect(await run(served, 'lindex list 0')).to.equal('e1');
  });

  it('D81: see the time at which the values were read', async () => {
    engine.beforeRead = async () => {
      await served.pass(5000);
      await run(served, 'set k v ex 100');
    };
    expect(await run(served, 'ttl k')).to.equal(':100');
  });

  it('run again if a snapshot was installed meanwhile, because they may have read a part of it', async () => {
    await run(served, 'set k v');
    let wasReadAgain = false;
    engine.beforeRead = async () => {
      await served.replica.machine.load();
      const proposals = served.group.proposed.length;
      engine.beforeRead = () => {
        wasReadAgain = served.group.proposed.length === proposals;
        return Promise.resolve();
      };
    };
    expect(await run(served, 'append k w')).to.equal(':2');
    expect(wasReadAgain).to.equal(true);
  });

  it('stop reading a large collection once their request has ended', async () => {
    await run(served, `rpush list ${Array.from({ length: 5000 }, (_, n) => n).join(' ')}`);
    const commands = ['lrange list 0 -1'.split(' ').map((word) => Buffer.from(word))];
    const { job } = buildTestJob({ commands, version: 2 });
    const call = new Call();
    engine.duringPrefetch = () => Promise.resolve(call.end());
    const outcome = await served.shard.executeReadOnly(job, call).catch((error: unknown) => error);
    expect(outcome).to.have.property('code', 'KV_DEADLINE');
  });

  it('prefetch every record of a large collection that they read', async () => {
    await run(served, `hset hash ${repeat((n) => `f${n} v${n}`)}`);
    await run(served, `zadd zset ${repeat((n) => `${n} m${n}`)}`);
    await run(served, `rpush list ${repeat((n) => `e${n}`)}`);
    const unprefetched: string[] = [];
    let line = '';
    const expectPrefetched = (start: Uint8Array): void => {
      if (!engine.prefetchedPages.some((page) => Buffer.compare(page.start, start) === 0))
        unprefetched.push(line);
    };
    const openSnapshot = engine.openSnapshot.bind(engine);
    engine.openSnapshot = (range) => {
      const view = openSnapshot(range);
      // The first read of a snapshot is the collection's own record, which the command has just read.
      let reads = 0;
      return {
        fullPageBytesMin: view.fullPageBytesMin,
        get: (key) => {
          if (reads++ > 0) expectPrefetched(key);
          return view.get(key);
        },
        page: (page) => {
          expectPrefetched(page.start);
          return view.page(page);
        },
        close: () => {
          view.close();
        },
      };
    };
    const replies = {
      'hget hash f7': 'v7',
      'hincrby hash new 2': ':2',
      'zscore zset m9': '9',
      'zrange zset 150 150': 'm150',
      'zcount zset 10 19': ':10',
      'lindex list 5': 'e5',
      'lrange list 5 9': 'e9',
    };
    for (const [command, reply] of Object.entries(replies)) {
      line = command;
      engine.prefetchedPages.length = 0;
      expect(await run(served, command), command).to.equal(reply);
    }
    expect(unprefetched).to.deep.equal([]);
  });
});
