import { once } from 'node:events';
import { expect } from 'chai';
import type { KvError } from '../../../src/runtime/errors.js';
import { ForwardedBlockingCommands } from '../../../src/resp/execution/forwarded-waits.js';
import { Lifetime } from '../../../src/runtime/lifetime.js';
import { Call } from '../../../src/shard/base/call.js';
import type { TransactionKeyspace } from '../../../src/shard/values/keyspace.js';
import { bytes, put, write } from '../../shard/support/command-texts.js';
import type { RedisClient } from '../../support/redis-client.js';
import { ShardRedis } from '../support/shard-redis.js';

describe('a blocking Redis command such as BLPOP', () => {
  let redis: ShardRedis;
  let other: RedisClient;
  beforeEach(async () => {
    redis = await ShardRedis.open();
    other = redis.client();
    // This first command starts the shared deadline timer.
    await other.ask('LLEN any');
  });
  afterEach(() => redis.close());

  async function block(client: RedisClient, commands: string): Promise<void> {
    const { served } = redis;
    const timers = served.clock.timersSet;
    client.socket.write(commands);
    await served.until('a client that waits', () => served.clock.timersSet > timers);
  }

  /** Runs a blocking pop of `l` on the shard. `during` is called after each read of the list. */
  function pop(signal: AbortSignal | undefined, during: () => void): Promise<string> {
    const keys = [bytes('l')];
    const act = async (keyspace: TransactionKeyspace): Promise<Buffer | undefined> => {
      const taken = await keyspace.find(bytes('l'), 'list')?.splice(0, 1);
      during();
      return taken?.[0];
    };
    const isEmpty = (value: unknown): boolean => value === undefined;
    const patience = { keys, type: 'list', timeoutMs: 1000, waitedMs: 0, signal, isEmpty } as const;
    return redis.served.shard
      .execute({ keys, execute: act, blocking: patience }, new Call())
      .then(String, (error: unknown) => `${(error as KvError).code} ${(error as KvError).outcome}`);
  }

  it('D66: is not followed by the rest of its pipeline if the client disconnects while blocked', async () => {
    await other.ask('RPUSH b 1 2');
    const client = redis.client();
    await block(client, 'BLPOP a 0\r\nBLPOP b 0\r\nLPOP b\r\n');
    client.socket.end();
    await once(client.socket, 'close');
    expect(await other.ask('LLEN b')).to.equal(2);
  });

  it('D66: is not forwarded to a new coordinator if its client has left during the election', async () => {
    const forwarded: string[] = [];
    let attempts = 0;
    const shard = { bestNode: 2, learnLeader: () => undefined, avoid: () => undefined };
    await redis.close();
    redis = await ShardRedis.open(
      {},
      {
        findRoute: () => ({ kind: 'remote', shard }),
        findAddress: () => (attempts++ === 0 ? undefined : 'node-2'),
        forwarder: { forward: ({ path }) => void forwarded.push(path) },
      },
    );
    const client = redis.client();
    const id = await client.ask('CLIENT ID');
    const popped = client.ask('BLPOP a b 0');
    await redis.served.until('the first attempt', () => attempts > 0);
    const unblocked = redis.client().ask(`CLIENT UNBLOCK ${String(id)}`);
    await redis.client().ask('PING');
    await redis.served.pass(20);
    expect(forwarded).to.deep.equal([]);
    expect([await popped, await unblocked]).to.deep.equal([null, 1]);
  });

  it('D66: still delivers its element if CLIENT UNBLOCK arrives after the pop was proposed, and CLIENT UNBLOCK returns 0', async () => {
    const { served } = redis;
    const client = redis.client();
    const id = await client.ask('CLIENT ID');
    const reply = client.reply();
    await block(client, 'BLPOP l 0\r\n');
    served.group.atOnce = false;
    const pushed = redis.client().ask('RPUSH l a');
    await served.until('the proposal', () => served.group.waiting.length > 0);
    const unblocked = other.ask(`CLIENT UNBLOCK ${String(id)}`);
    await redis.client().ask('PING');
    await served.group.applyWaiting();
    expect([await pushed, await reply, await unblocked]).to.deep.equal([1, ['l', 'a'], 0]);
  });

  it('D66: is cancelled instead of retried if its pop conflicts with a write after the client has disconnected', async () => {
    await other.ask('RPUSH l a');
    const ending = new AbortController();
    const popped = pop(ending.signal, () => {
      if (ending.signal.aborted) return;
      ending.abort();
      // This write reaches the log first, so the pop is retried.
      redis.served.write(write(put('l', 'text')));
    });
    expect(await popped).to.equal('KV_CANCELLED notApplied');
  });

  it('does not start waiting if the client disconnected during the first attempt to pop', async () => {
    const ending = new AbortController();
    const popped = pop(ending.signal, () => {
      ending.abort();
    });
    expect(await popped).to.equal('undefined');
  });

  it('fails as unavailable instead of waiting if the leader changed during the first attempt to pop', async () => {
    const { group } = redis.served;
    const popped = pop(undefined, () => {
      group.stepDown({ kind: 'notApplied', reason: 'notLeader' });
    });
    await redis.served.settle();
    await redis.served.pass(1000);
    expect(await popped).to.equal('KV_UNAVAILABLE notApplied');
  });

  it('fails as unavailable instead of waiting if slots migrated during the first attempt to pop', async () => {
    const popped = pop(undefined, redis.served.replica.machine.onSlotsMoved);
    await redis.served.settle();
    await redis.served.pass(1000);
    expect(await popped).to.equal('KV_UNAVAILABLE notApplied');
  });

  it('D66: that is forwarded to another node is cancelled there, even if the cancellation arrives before the command', () => {
    const waits = new ForwardedBlockingCommands();
    const controllers = ['early', 'late', 'never'].map((id) => {
      const controller = new AbortController();
      if (id === 'early') waits.abortWait(bytes(id));
      waits.add(bytes(id), controller, new Lifetime());
      return controller;
    });
    waits.abortWait(bytes('late'));
    expect(controllers.map(({ signal }) => signal.aborted)).to.deep.equal([true, true, false]);
  });

  it('that was forwarded from another node is no longer tracked after its RPC ended without a reply', () => {
    const waits = new ForwardedBlockingCommands();
    const forgotten = new AbortController();
    const call = new Lifetime();
    waits.add(bytes('old'), forgotten, call);
    call.end();
    waits.add(bytes('new'), new AbortController(), new Lifetime());
    waits.abortWait(bytes('old'));
    expect(forgotten.signal.aborted).to.equal(false);
  });
});
