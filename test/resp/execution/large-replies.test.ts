import { expect } from 'chai';
import { KvService } from '../../../src/api/services/kv-service.js';
import { KiB, MiB } from '../../../src/runtime/bytes.js';
import { defaultLimits, recordValueBytesMax } from '../../../src/config/limits.js';
import { invalid } from '../../../src/runtime/errors.js';
import { silentLog } from '../../../src/observe/log.js';
import {
  BufferBudget,
  sweepIntervalMs,
} from '../../../src/resp/connection/buffers/buffer-budget.js';
import { ReplyMemory, ReplyReservation } from '../../../src/router/memory/reply-memory.js';
import { Call } from '../../../src/shard/base/call.js';
import { rpc } from '../../../src/wire/rpc.js';
import { waitUntil } from '../../api/client-port.js';
import { ServedShard } from '../../shard/support/served-shard.js';
import { itWithAllCases } from '../../support/cases.js';
import { ManualClock } from '../../support/manual-clock.js';
import { RedisClient, type RedisValue } from '../../support/redis-client.js';
import { openForwardingRedis } from '../support/forwarding-redis.js';
import { ShardRedis } from '../support/shard-redis.js';
import { freezeScriptTime } from '../support/world-redis.js';

const stringBytes = 1.25 * MiB;
const element = 'e'.repeat(8 * KiB);
const elementCount = 160;
const listBytes = elementCount * element.length;

/** Returns the total length of a reply's strings. */
function measure(reply: RedisValue): number {
  if (typeof reply === 'string') return reply.length;
  if (typeof reply === 'number' || reply === null) return 0;
  return reply.reduce<number>((sum, item) => sum + measure(item), 0);
}

async function storeLargeKeys(client: RedisClient): Promise<void> {
  await client.ask(`SETRANGE string ${stringBytes - 1} x`);
  const push = `RPUSH list${` ${element}`.repeat(10)}`;
  await client.askAll(Array.from({ length: elementCount / 10 }, () => push));
}

for (const entry of ['the leader', 'a follower'])
  describe(`a large Redis reply through ${entry}`, () => {
    freezeScriptTime();
    let clock: ManualClock;
    let memory: ReplyMemory;
    let ports: readonly [ShardRedis, ...ShardRedis[]];
    let client: RedisClient;

    beforeEach(async () => {
      clock = new ManualClock();
      memory = new ReplyMemory(MiB, clock);
      if (entry === 'the leader') {
        const options = { bytesMax: 256 * MiB, clock, log: silentLog, replyMemory: memory };
        ports = [
          await ShardRedis.open(
            { replyMemory: memory },
            {},
            {},
            undefined,
            new BufferBudget(options),
          ),
        ];
      } else {
        const redis = await openForwardingRedis(undefined, memory);
        ports = [redis.entry, redis.leader];
      }
      client = ports[0].client();
      await storeLargeKeys(client);
    });

    afterEach(async () => {
      await Promise.all(ports.map((port) => port.close()));
      await waitUntil('all memory is released', () => memory.bytes === 0);
    });

    /** Takes all memory, as another client's job would. */
    function fillMemory(): ReplyReservation {
      const other = new ReplyReservation(memory, 40 * MiB);
      other.require(40 * MiB);
      return other;
    }

    /** Checks that a command waits while others on its keys do not, and returns its reply. */
    async function askWhileFull(...words: string[]): Promise<RedisValue> {
      const other = fillMemory();
      client.socket.write(RedisClient.encode(words));
      const reply = client.reply();
      await waitUntil('the command waits for memory', () => memory.hasWaiters);
      const small = ['STRLEN string', 'LLEN list', 'LSET list 0 ' + element, 'GET runs'];
      const expected = [stringBytes, elementCount, 'OK', null];
      expect(await ports[0].client().askAll(small)).to.deep.equal(expected);
      other.release();
      return reply;
    }

    for (const [command, bytes] of [
      ['LRANGE list 0 -1', listBytes],
      ['GETRANGE string 1 -1', stringBytes - 1],
      ['GETDEL string', stringBytes],
      ['SET string short GET', stringBytes],
      [`LPOP list ${elementCount}`, listBytes],
    ] as const)
      it(`D480: waits for memory without any effect or lock: ${command}`, async () => {
        expect(measure(await askWhileFull(...command.split(' ')))).to.equal(bytes);
      });

    it('D480: takes effect once if its transaction spans slots', async () => {
      await client.askAll(['MULTI', 'INCR runs', 'LRANGE list 0 -1']);
      expect(measure(await askWhileFull('EXEC'))).to.equal(listBytes);
      expect(await client.ask('GET runs')).to.equal('1');
    });

    it('D480: waits in a transaction that only reads', async () => {
      await client.askAll(['MULTI', 'STRLEN string', 'LRANGE list 0 -1']);
      expect(measure(await askWhileFull('EXEC'))).to.equal(listBytes);
    });

    it('D480: waits in a script, which cannot catch the lack of memory', async () => {
      const script = `redis.call('incr', 'runs') return select(2, pcall(redis.pcall, 'lrange', KEYS[1], 0, -1))`;
      expect(measure(await askWhileFull('EVAL', script, '1', 'list'))).to.equal(listBytes);
      expect(await client.ask('GET runs')).to.equal('1');
    });

    itWithAllCases('D480: waits if a script has generated it', async () => {
      const script = `return string.rep('x', ${2 * MiB})`;
      expect(measure(await askWhileFull('EVAL', script, '1', 'list'))).to.equal(2 * MiB);
    });

    it('D480: keeps a blocked client waiting, without losing its element', async () => {
      const other = fillMemory();
      const popped = client.ask(`BLMPOP 0 1 {list}2 LEFT COUNT ${elementCount}`);
      const producer = ports[0].client();
      expect(await producer.ask('EXISTS {list}2')).to.equal(0);
      expect(await producer.ask('RENAME list {list}2')).to.equal('OK');
      await waitUntil('the pop waits for memory', () => memory.hasWaiters);
      expect(await producer.ask('LLEN {list}2')).to.equal(elementCount);
      other.release();
      expect(measure(await popped)).to.equal('{list}2'.length + listBytes);
    });

    itWithAllCases('reaches each of many clients, although the memory holds only one', async () => {
      const commands = ['LRANGE list 0 -1', 'GETEX string PERSIST'];
      const sent = [...commands, ...commands, ...commands];
      const replies = await Promise.all(sent.map((command) => ports[0].client().ask(command)));
      expect(replies.map(measure)).to.deep.equal(
        sent.map((_, n) => [listBytes, stringBytes][n % 2]),
      );
    });

    if (entry !== 'the leader') return;

    it('D480: waits if it is a string that is too long for the fast path of GET', async () => {
      await client.ask(`SETRANGE long ${recordValueBytesMax} x`);
      expect(measure(await askWhileFull('GET', 'long'))).to.equal(recordValueBytesMax + 1);
    });

    it('D480: shares its memory with a read-only gRPC transaction, which waits too', async () => {
      const [{ router, served }] = ports;
      const options = { router, limits: defaultLimits, clock: served.clock, replyMemory: memory };
      const txn = new KvService(options).unaryMethods.get(rpc.txn.path);
      const request = rpc.txn.request.encode({
        header: { mapVersion: 1 },
        session: { clientId: Buffer.alloc(16, 1), sequence: 1 },
        then: ['string', 'absent'].map((key) => ({ get: { key: Buffer.from(key) } })),
      });
      const call = Object.assign(new Call(), { forwarded: true });
      const other = fillMemory();
      const reply = new Promise<Uint8Array>((resolve, reject) => {
        txn?.(request, call, (error, bytes) =>
          bytes ? resolve(bytes) : reject(error ?? new Error()),
        );
      });
      await waitUntil('the transaction waits for memory', () => memory.hasWaiters);
      other.release();
      const { results } = rpc.txn.reply.decode(await reply);
      expect(results?.[0]?.get?.kv?.value.length).to.equal(stringBytes);
    });

    it('D480: waits if a script without keys has generated it', async () => {
      const script = `return string.rep('x', ${2 * MiB})`;
      expect(measure(await askWhileFull('EVAL', script, '0'))).to.equal(2 * MiB);
    });

    itWithAllCases(
      'D480: waits for an unread reply, whose client is disconnected if it stalls',
      async () => {
        // The reply must exceed what the kernel buffers.
        await client.ask(`SETRANGE huge ${32 * MiB - 1} x`);
        const { socket } = ports[0].client();
        socket.pause().write(RedisClient.encode(['GET', 'huge']));
        await waitUntil(
          'the reply is written',
          () => memory.bytes > 32 * MiB && memory.bytes < 33 * MiB,
        );
        const reply = client.ask('LRANGE list 0 -1');
        await waitUntil('the command waits', () => memory.isWaitingForReaders);
        await waitUntil('the stalled client is disconnected', () => {
          if (memory.isWaitingForReaders) clock.jump(sweepIntervalMs);
          return !memory.isWaitingForReaders;
        });
        expect(measure(await reply)).to.equal(listBytes);
      },
    );
  });

describe('a request that has reserved reply memory and is then forwarded', () => {
  let memory: ReplyMemory;
  let port: ShardRedis;
  let isLocal: boolean;
  let bytesAtForwarding: number | undefined;

  beforeEach(async () => {
    memory = new ReplyMemory(MiB, new ManualClock());
    [isLocal, bytesAtForwarding] = [true, undefined];
    const served = ServedShard.leading();
    const remote = { bestNode: 2, learnLeader: () => undefined, avoid: () => undefined };
    port = await ShardRedis.open(
      { replyMemory: memory },
      {
        findRoute: () =>
          isLocal ? { kind: 'local', shard: served.shard } : { kind: 'remote', shard: remote },
        findAddress: () => 'leader',
        forwarder: {
          forward: (_, done) => {
            bytesAtForwarding = memory.bytes;
            done(invalid('the test has no other node'), undefined);
          },
        },
      },
      {},
      served,
    );
    await storeLargeKeys(port.client());
  });

  afterEach(() => port.close());

  /** Moves the shard away while a request waits, and returns the memory in use when it follows. */
  async function measureAtForwarding(send: () => void): Promise<number | undefined> {
    const other = new ReplyReservation(memory, 40 * MiB);
    other.require(40 * MiB);
    send();
    await waitUntil('the request waits for memory', () => memory.hasWaiters);
    isLocal = false;
    other.release();
    await waitUntil('the request is forwarded', () => bytesAtForwarding !== undefined);
    return bytesAtForwarding;
  }

  it('D480: holds none while the other node may wait for its own: a Redis command', async () => {
    const send = (): void => void port.client().ask('LRANGE list 0 -1');
    expect(await measureAtForwarding(send)).to.equal(0);
  });

  it('D480: holds none while the other node may wait for its own: a gRPC transaction', async () => {
    const { router, served } = port;
    const options = { router, limits: defaultLimits, clock: served.clock, replyMemory: memory };
    const txn = new KvService(options).unaryMethods.get(rpc.txn.path);
    const request = rpc.txn.request.encode({
      then: ['string', 'absent'].map((key) => ({ get: { key: Buffer.from(key) } })),
    });
    const call = new Call();
    expect(await measureAtForwarding(() => txn?.(request, call, () => undefined))).to.equal(0);
  });
});
