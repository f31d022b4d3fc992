import { once } from 'node:events';
import { expect } from 'chai';
import { Random } from '../../../raft/random.js';
import { MiB } from '../../../src/runtime/bytes.js';
import { KvError } from '../../../src/runtime/errors.js';
import type { RespListenerOptions } from '../../../src/resp/connection/resp-listener.js';
import { Tracker, type ChangeSink } from '../../../src/resp/tracking/tracker.js';
import { isKeyChange, type KeyChange } from '../../../src/shard/history/shard-event.js';
import { rightsOf, TestControl, tokenOf } from '../../auth/sample-permissions.js';
import { cases, itWithAllCases } from '../../support/cases.js';
import { RedisClient, type RedisValue } from '../../support/redis-client.js';
import { isInstalled, RealRedis } from '../support/real-redis.js';
import { ShardRedis } from '../support/shard-redis.js';

/** The node's watch, whose start and lag the test controls. */
class ManualWatch {
  sink: ChangeSink | undefined;
  startsAtOnce = true;
  isLagging = false;
  private readonly backlog: KeyChange[] = [];

  open(sink: ChangeSink): () => void {
    this.sink = sink;
    if (this.startsAtOnce) queueMicrotask(() => this.establish());
    return () => (this.sink = undefined);
  }

  establish(): void {
    this.backlog.length = 0;
    this.sink?.onEstablished();
  }

  add(changes: readonly KeyChange[]): void {
    if (this.sink !== undefined) this.backlog.push(...changes);
    if (!this.isLagging) this.deliver();
  }

  deliver(count = Infinity): void {
    this.sink?.onChanges(this.backlog.splice(0, count));
  }

  end(code: 'KV_COMPACTED' | 'KV_UNAVAILABLE'): void {
    this.sink?.onEnd(new KvError('the watch has ended', { code, outcome: 'notApplied' }));
  }
}

const invalidation = (...keys: readonly string[]): RedisValue => ['invalidate', keys];
const flush: RedisValue = ['invalidate', null];
const nextTurn = (): Promise<void> => new Promise(setImmediate);

describe('client-side caching', () => {
  let redis: ShardRedis;
  let watch: ManualWatch;
  let tracker: Tracker;
  let client: RedisClient;
  let writer: RedisClient;

  async function open(context: Partial<RespListenerOptions['context']> = {}): Promise<void> {
    watch = new ManualWatch();
    tracker = new Tracker({ tableBytesMax: 10_000, watchAllKeys: (sink) => watch.open(sink) });
    redis = await ShardRedis.open({ tracker, isFlushEnabled: true, ...context });
    redis.served.shard.history.observe((entries) => {
      watch.add(entries.flatMap(({ events }) => events.filter(isKeyChange)));
    });
    [client, writer] = [redis.client(), redis.client()];
    await client.ask('HELLO 3');
  }
  beforeEach(() => open());
  afterEach(() => redis.close());

  /** Holds the next commit back, and returns once a command has proposed it. */
  async function sendUncommitted(
    sender: RedisClient,
    ...commands: readonly string[]
  ): Promise<void> {
    const { group } = redis.served;
    const proposed = group.proposed.length;
    group.atOnce = false;
    sender.socket.write(commands.map((each) => `${each}\r\n`).join(''));
    while (group.proposed.length === proposed) await redis.served.pass(1);
    group.atOnce = true;
  }

  it('sends the same replies and invalidations as redis-server', async function () {
    if (!isInstalled) this.skip();
    const real = await RealRedis.start();
    const theirs = { c: new RedisClient(real.path), w: new RedisClient(real.path) };
    const steps = `c CLIENT TRACKINGINFO, c CLIENT GETREDIR, c CLIENT CACHING YES, c CLIENT TRACKING MAYBE,
      c CLIENT TRACKING ON PREFIX a, c CLIENT TRACKING ON PREFIX, c CLIENT TRACKING ON REDIRECT 999,
      c CLIENT TRACKING ON REDIRECT x, c CLIENT TRACKING ON BCAST OPTIN, c CLIENT TRACKING ON OPTIN OPTOUT,
      c CLIENT TRACKING ON BCAST PREFIX ab PREFIX a, c CLIENT TRACKING ON, c CLIENT TRACKING ON BCAST,
      c CLIENT CACHING NO, c CLIENT GETREDIR, c GET a, w SET a 1, w SET a 2, c GET a, w SETNX a 3, c SETNX a 3,
      c INCR a, c HGETALL h, w HSET h f v, c HLEN h, w EXPIRE h 999, c TTL x, c HLEN h, c HDEL h f, c SET x 1,
      c MULTI;GET a;STRLEN {a}b;EXEC, w DEL a, w APPEND {a}b x, c EVAL_RO redis.call('get','a') 1 a,
      w SET a 1, c CLIENT TRACKING OFF, c CLIENT TRACKING ON OPTIN, c CLIENT TRACKING ON OPTOUT, c GET o,
      w SET o 1, c CLIENT CACHING YES, c CLIENT TRACKINGINFO, c CLIENT CACHING YES;GET o;GET p, w SET o 2,
      w SET p 2, c CLIENT CACHING YES;MULTI;GET o;EXEC;GET p, w SET o 3, w SET p 3, c CLIENT TRACKING OFF,
      c CLIENT TRACKING ON OPTOUT NOLOOP, c CLIENT CACHING NO;CLIENT TRACKINGINFO, c CLIENT CACHING NO;GET q;GET r,
      w SET q 1, w SET r 1, c CLIENT CACHING NO;GET;GET q, w SET q 2, c GET r, c APPEND r 1,
      c CLIENT CACHING NO;CLIENT TRACKING ON;GET s, w SET s 1,
      c CLIENT TRACKING OFF, c CLIENT TRACKING ON BCAST PREFIX {t}b PREFIX {t}a, c CLIENT TRACKING ON BCAST PREFIX {,
      c CLIENT TRACKINGINFO, w MSET {t}a1 1 {t}a2 1 {t}c 1, c SET {t}b 1, c RPUSH {t}bl x, w SELECT 4, w SET {t}a 1,
      c CLIENT TRACKING ON BCAST NOLOOP PREFIX n, c SET n 1, c SADD ns m, w SET n 1, c RESET, c CLIENT GETREDIR`;
    try {
      await theirs.c.ask('HELLO 3');
      for (const step of steps.split(/,\s+/)) {
        const commands = step.slice(2).split(';');
        const run = async ({ c, w }: typeof theirs): Promise<unknown> => [
          ...(await (step.startsWith('c') ? c : w).collect(...commands)),
          ...(await c.collect()),
        ];
        expect(await run({ c: client, w: writer }), step).to.deep.equal(await run(theirs));
      }
    } finally {
      for (const each of [theirs.c, theirs.w, real]) each.close();
    }
  });

  for (const command of ['EVAL', 'EVAL_RO'])
    it(`D947: invalidates the undeclared keys that ${command} has read, after its reply`, async () => {
      await client.askAll(['SELECT 1', 'CLIENT TRACKING ON']);
      const script = `${command} return(#redis.call('mget','a','b','c','b')) 1 a`;
      expect([await client.ask(script), await client.collect()]).to.deep.equal([
        4,
        [invalidation('b', 'c')],
      ]);
      const inMulti = [
        ...(await client.askAll(['MULTI', script, 'EXEC'])),
        ...(await client.collect()),
      ];
      expect(inMulti).to.deep.equal(['OK', 'QUEUED', [4], invalidation('b', 'c')]);
      expect([await client.ask(`${command} return(1) 0`), await client.collect()]).to.deep.equal([
        1,
        [],
      ]);
    });

  it('D947: invalidates everything after a script that has read very many undeclared keys', async () => {
    await client.askAll(['SELECT 1', 'CLIENT TRACKING ON']);
    const script = "for--[[]]n=1,100--[[]]do--[[]]redis.call('get',('k'):rep(900)..n)end";
    expect([await client.ask(`EVAL ${script} 0`), await client.collect()]).to.deep.equal([
      null,
      [flush],
    ]);
  });

  it('D168: starts no read before the watch is established', async () => {
    watch.startsAtOnce = false;
    const replies = client.collect('CLIENT TRACKING ON', 'GET a');
    while (watch.sink === undefined) await nextTurn();
    watch.isLagging = true;
    await writer.ask('SET a 1');
    watch.establish();
    expect(await replies).to.deep.equal(['OK', '1']);
  });

  it('D168: invalidates a key after the reply of a read that was in flight when it changed', async () => {
    await client.ask('CLIENT TRACKING ON');
    await sendUncommitted(client, 'SET slow 1', 'GET a');
    watch.sink?.onChanges([{ key: Buffer.from('a'), revision: 1 }]);
    await redis.served.group.applyWaiting();
    expect(await client.collect()).to.deep.equal(['OK', null, invalidation('a')]);
  });

  it('D168: redirects an invalidation only after that reply', async () => {
    const target = redis.client();
    const [id] = await target.collect('CLIENT ID', 'SUBSCRIBE __redis__:invalidate');
    await client.ask(`CLIENT TRACKING ON REDIRECT ${String(id)}`);
    await sendUncommitted(client, 'SET slow 1', 'GET a');
    watch.sink?.onChanges([{ key: Buffer.from('a'), revision: 1 }]);
    expect(await target.collect()).to.deep.equal([]);
    await redis.served.group.applyWaiting();
    expect(await client.collect()).to.deep.equal(['OK', null]);
    expect(await target.collect()).to.deep.equal([['message', '__redis__:invalidate', ['a']]]);
  });

  it('D168: invalidates while a command blocks, and the keys of a blocked read after its reply', async () => {
    await client.collect('CLIENT TRACKING ON', 'GET a');
    client.socket.write('XREAD BLOCK 0 STREAMS s 0\r\n');
    while (!String(await writer.ask('CLIENT LIST')).includes('flags=bt ')) await nextTurn();
    await writer.ask('SET a 1');
    expect(await client.reply()).to.deep.equal(invalidation('a'));
    await writer.ask('XADD s 1-1 f v');
    expect((await client.collect()).at(-1)).to.deep.equal(invalidation('s'));
  });

  it('invalidates own writes with their replies and only once, although the watch lags', async () => {
    await client.collect('CLIENT TRACKING ON', 'GET a', 'HLEN h');
    watch.isLagging = true;
    expect(await client.collect('SET a 1')).to.deep.equal(['OK']);
    expect(await client.collect('HSET h f v')).to.deep.equal([invalidation('a'), 1]);
    expect(await client.collect('GET a', 'HLEN h')).to.deep.equal([invalidation('h'), '1', 1]);
    watch.deliver();
    expect(await client.collect()).to.deep.equal([]);
  });

  it('invalidates the key of an own blocking pop with its reply', async () => {
    await writer.ask('RPUSH l x');
    await client.collect('CLIENT TRACKING ON', 'LLEN l');
    watch.isLagging = true;
    expect(await client.collect('BLPOP l 0')).to.deep.include(invalidation('l'));
  });

  it("D169: does not let NOLOOP hide another client's change in the same commit", async () => {
    await client.ask('CLIENT TRACKING ON BCAST NOLOOP PREFIX {t}h');
    await sendUncommitted(redis.client(), 'SADD {t}slow x');
    for (const [sender, field] of [
      [client, 'f'],
      [writer, 'g'],
    ] as const) {
      sender.socket.write(`HSET {t}h ${field} v\r\n`);
      while (
        !String(await redis.client().ask('CLIENT LIST')).includes(
          `cmd=hset user=default redir=${sender === client ? 0 : -1}`,
        )
      )
        await nextTurn();
    }
    await redis.served.group.applyWaiting();
    await writer.collect();
    expect([...(await client.collect()), ...(await client.collect())]).to.deep.include(
      invalidation('{t}h'),
    );
  });

  for (const options of ['', ' NOLOOP', ' BCAST', ' BCAST NOLOOP'])
    it(`D169: never leaves a stale entry under concurrent writes and lag, with ON${options}`, async function () {
      this.timeout(600_000);
      const random = new Random(options.length + 1);
      const pick = (choices: readonly string[]): string =>
        choices[random.nextInt(choices.length)] ?? '';
      const cache = new Map<string, RedisValue>();
      /** Applies replies and invalidations in their order, as a caching client does. */
      const run = async (
        onReply: (value: RedisValue) => void,
        ...commands: string[]
      ): Promise<void> => {
        for (const value of await client.collect(...commands))
          if (!Array.isArray(value)) onReply(value);
          else for (const key of value[1] as string[]) cache.delete(key);
      };
      await client.ask(`CLIENT TRACKING ON${options}`);
      let hits = 0;
      for (let round = 0; round < cases(300); round++) {
        watch.isLagging = random.nextInt(2) === 0;
        const key = pick(['{t}a', '{t}b']);
        const write = (): string =>
          pick([
            `SET ${key} ${round}`,
            `INCR ${key}`,
            `APPEND ${key} 1`,
            `DEL ${key}`,
            `SETNX ${key} 0`,
          ]);
        const [own, foreign] = [pick([`GET ${key}`, write(), `SET ${key} -${round}`]), write()];
        // A client with NOLOOP keeps what it has written, and forgets a key whose result it cannot know.
        const onReply = (value: RedisValue): void => {
          if (own.startsWith('GET')) cache.set(key, value);
          else if (!options.includes('NOLOOP')) return;
          else if (own.startsWith('SET ') && cache.has(key))
            cache.set(key, own.split(' ')[2] ?? '');
          else cache.delete(key);
        };
        const steps = [
          (): unknown => run(onReply, own),
          (): unknown => random.nextInt(2) === 0 && writer.ask(foreign),
        ];
        await Promise.all(
          (random.nextInt(2) === 0 ? steps : steps.reverse()).map(async (step) => await step()),
        );
        watch.deliver(random.nextInt(3));
        if (random.nextInt(3) > 0) continue;
        watch.deliver();
        await run(() => undefined);
        hits += cache.size;
        for (const [name, value] of cache)
          expect(await writer.ask(`GET ${name}`), `round ${round}`).to.equal(value);
      }
      expect(hits).to.be.above(0);
    });

  it('D169: flushes the cache after a gap, once the new watch is established', async () => {
    await client.collect('CLIENT TRACKING ON', 'GET a');
    watch.startsAtOnce = false;
    watch.end('KV_COMPACTED');
    expect(await client.collect('GET b')).to.deep.equal([null]);
    watch.establish();
    expect(await client.collect()).to.deep.equal([flush]);
    expect(tracker.table.bytes).to.equal(0);
  });

  it('D169: disconnects the clients when the watch fails, and rejects those that wait for it', async () => {
    await client.ask('CLIENT TRACKING ON');
    watch.startsAtOnce = false;
    watch.end('KV_COMPACTED');
    const reply = writer.ask('CLIENT TRACKING ON');
    while (!String(await client.ask('CLIENT LIST')).includes('client|tracking')) await nextTurn();
    watch.end('KV_UNAVAILABLE');
    expect(await reply).to.match(/^-CLUSTERDOWN/);
    expect(await writer.ask('CLIENT GETREDIR')).to.equal(-1);
    expect(
      String(await writer.ask('CLIENT LIST'))
        .trim()
        .split('\n'),
    ).to.have.length(1);
  });

  it('answers the writes in flight when a shutdown ends the watch, and then flushes the cache', async () => {
    await client.ask('CLIENT TRACKING ON');
    await sendUncommitted(client, 'SET a 1');
    tracker.markDraining();
    watch.end('KV_UNAVAILABLE');
    await redis.served.group.applyWaiting();
    expect(await client.collect()).to.deep.equal(['OK', flush]);
  });

  describe('behind replies that exceed the limit of unread bytes', () => {
    const countClients = async (): Promise<number> =>
      String(await writer.ask('CLIENT LIST')).match(/flags=t/g)?.length ?? 0;

    async function fillBuffer(options: string): Promise<void> {
      await writer.ask(`SETRANGE big ${MiB - 1} v`);
      await client.collect(`CLIENT TRACKING ON${options}`, 'GET a');
      await sendUncommitted(client, 'SET slow 1', `MGET${' big'.repeat(36)}`);
      while (!/omem=\d{8}/.test(String(await writer.ask('CLIENT LIST')))) await nextTurn();
    }

    it('keeps the connection and delivers an invalidation', async () => {
      await fillBuffer('');
      watch.sink?.onChanges([{ key: Buffer.from('a'), revision: 1 }]);
      expect(await countClients()).to.equal(1);
      // The test client parses a reply of this size too slowly.
      client.socket.removeAllListeners('data');
      let tail = '';
      client.socket.on('data', (chunk: Buffer) => {
        tail = (tail + chunk.subarray(-50).toString()).slice(-50);
      });
      await redis.served.group.applyWaiting();
      while (!tail.includes('invalidate')) await once(client.socket, 'data');
    });

    for (const isRedirected of [false, true])
      itWithAllCases(
        `disconnects when ${isRedirected ? 'redirected' : 'its'} invalidations pile up`,
        async () => {
          const redirect = isRedirected ? ` REDIRECT ${String(await writer.ask('CLIENT ID'))}` : '';
          await fillBuffer(` BCAST${redirect}`);
          for (let n = 0; n < 1000; n++)
            watch.sink?.onChanges([{ key: Buffer.alloc(4096, 'k'), revision: n + 1 }]);
          await once(client.socket, 'end');
          expect(await countClients()).to.equal(0);
        },
      );
  });

  it('D169: reports a broken redirect in RESP3, and disconnects in RESP2', async () => {
    const [target, old] = [redis.client(), redis.client()];
    const id = Number(await target.ask('CLIENT ID'));
    for (const each of [client, old])
      await each.collect(`CLIENT TRACKING ON REDIRECT ${id}`, 'GET a');
    await writer.ask(`CLIENT KILL ID ${id}`);
    await Promise.all([writer.ask('SET a 1'), once(old.socket, 'end')]);
    const [message, info] = await client.collect('CLIENT INFO');
    expect(message).to.deep.equal(['tracking-redir-broken', id]);
    expect(info).to.include('flags=tR ').and.include(`redir=${id} `);
  });

  it('D169: invalidates the oldest keys when the table is full', async () => {
    await client.ask('CLIENT TRACKING ON');
    const keys = Array.from({ length: 100 }, (_, n) => `k${n}`);
    const values = await client.collect(...keys.map((key) => `GET ${key}`));
    const evicted = keys.slice(0, keys.length - tracker.table.keyCount);
    expect(tracker.table.bytes).to.be.within(9000, 10_000);
    expect(values.filter(Array.isArray)).to.deep.equal(evicted.map((key) => invalidation(key)));
  });

  it('names a key as its reader did, in a numbered database or by its full name', async () => {
    await client.collect('CLIENT TRACKING ON', 'GET {redis.db1}a', 'GET b', 'SELECT 1', 'GET a');
    await writer.askAll(['SELECT 1', 'SET b 1', 'SET a 1']);
    expect(await client.collect()).to.deep.equal([invalidation('a'), invalidation('{redis.db1}a')]);
  });

  it('frees the table and the watch when the last client disconnects', async () => {
    await client.collect('CLIENT TRACKING ON', 'GET a');
    await writer.collect('CLIENT TRACKING ON BCAST PREFIX a');
    for (const each of [client, writer]) each.close();
    while (watch.sink !== undefined) await nextTurn();
    expect([tracker.table.bytes, tracker.prefixes.prefixCount]).to.deep.equal([0, 0]);
  });

  it('D167: broadcasts only readable keys, and flushes the cache when permissions change', async () => {
    await redis.close();
    const users = { all: { read: [''], write: [''] }, shop: { read: ['shop'] } };
    const state = { rights: rightsOf(users) };
    const accessControl = new TestControl(state);
    await open({ accessControl });
    const [, id] = await writer.collect(`AUTH ${tokenOf('all')}`, 'CLIENT ID');
    await client.ask(`HELLO 3 AUTH shop ${tokenOf('shop')}`);
    expect(await client.ask(`CLIENT TRACKING ON REDIRECT ${String(id)}`)).to.match(
      /does not exist/,
    );
    await client.ask('CLIENT TRACKING ON BCAST');
    await writer.askAll(['SET hr 1', 'SET shop 1']);
    redis.listener.recheckPermissions();
    expect(await client.collect()).to.deep.equal([invalidation('shop')]);
    state.rights = rightsOf({ ...users, shop: {} });
    accessControl.reload();
    redis.listener.recheckPermissions();
    expect(await client.collect()).to.deep.equal([flush]);
    state.rights = rightsOf({ all: users.all });
    accessControl.reload();
    redis.listener.recheckPermissions();
    await once(client.socket, 'end');
  });
});
