/** Tests that requests which share a batch do not wait for each other's slots. */
import { expect } from 'chai';
import type { OperationMessage } from '../../proto/messages.js';
import { BatchService } from '../../src/api/services/batch-service.js';
import { ClusterFeatures, supportedClusterLevel } from '../../src/config/level.js';
import { defaultLimits as limits } from '../../src/config/limits.js';
import { KvError } from '../../src/runtime/errors.js';
import { JobRouter } from '../../src/resp/execution/job-router.js';
import { Store } from '../../src/resp/store/store.js';
import { Deadlines } from '../../src/router/calls/deadlines.js';
import { Router, type RouterOptions } from '../../src/router/router.js';
import { Call } from '../../src/shard/base/call.js';
import { mergedWaitMsMax } from '../../src/shard/slot-waits/lock-waits.js';
import { slotOf } from '../../src/slots/slot.js';
import { rpc } from '../../src/wire/rpc.js';
import { bytes, increment } from '../shard/support/command-texts.js';
import { lock, store } from '../shard/support/planted-locks.js';
import { run } from '../shard/support/redis-commands.js';
import { RecordedCall, ServedShard } from '../shard/support/served-shard.js';
import { createSeededRandom } from '../support/seeded-random.js';

const get = (key: string): OperationMessage => ({ get: { key: bytes(key) } });
const add = (key: string): OperationMessage => ({ increment: { key: bytes(key), delta: 1 } });
const createCall = (forwarded: boolean): Call => Object.assign(new Call(), { forwarded });

describe('requests that are merged with one for a locked slot', () => {
  let served: ServedShard;
  let unlock: () => Promise<unknown>;

  beforeEach(async () => {
    served = ServedShard.leading();
    await run(served, 'RPUSH list x');
    unlock = await lock(served.replica, store('locked', '10'));
  });

  /** Builds the services of the shard's leader, or of a node that forwards batches to it. */
  function createNode(isLeader: boolean): {
    readonly batches: BatchService;
    readonly redis: Store;
  } {
    const { clock, shard, link } = served;
    const remote = { bestNode: 1, learnLeader: () => undefined, avoid: () => undefined };
    const forward: RouterOptions['forwarder']['forward'] = ({ path, request }, done) => {
      // Any other RPC is a lone request for the locked slot, which gets no answer.
      if (path === rpc.batch.path)
        createNode(true).batches.handleUnaryBatch(request, createCall(true), done);
    };
    const router = new Router({
      features: ClusterFeatures.at(supportedClusterLevel),
      clock,
      forwarder: { forward },
      findRoute: () => (isLeader ? { kind: 'local', shard } : { kind: 'remote', shard: remote }),
      findSlot: slotOf,
      findScanStart: () => expect.fail('a scan'),
      findAddress: () => 'leader',
      clusterId: 'test',
      mapVersion: () => 1,
      findOwner: () => undefined,
      onOwner: () => undefined,
      onMapVersion: () => undefined,
      isDiskFull: () => false,
    });
    const atEndOfTick = clock.atEndOfTick.bind(clock);
    const jobs = new JobRouter(router, {
      log: () => undefined,
      random: createSeededRandom(),
      atEndOfTick,
      clock,
      link,
    });
    const options = { router, limits, clock, deadlines: new Deadlines(clock) };
    return {
      batches: new BatchService(options),
      redis: new Store({ ...options, jobs, atEndOfTick }),
    };
  }

  async function passMergedWait(): Promise<void> {
    await served.settle();
    for (let ms = 0; ms <= mergedWaitMsMax; ms += 10) await served.pass(10);
  }

  /** Sends a batch, and returns a function that lists the outcomes in its reply. */
  async function send(
    isLeader: boolean,
    operations: OperationMessage[],
    merged = true,
  ): Promise<() => readonly string[] | undefined> {
    const call = new RecordedCall<Uint8Array>();
    const request = rpc.batch.request.encode({ operations, merged });
    createNode(isLeader).batches.handleUnaryBatch(request, createCall(false), call.done);
    await passMergedWait();
    return () =>
      rpc.batch.reply.decode(call.result).results?.map(({ error }) => error?.code ?? 'ok');
  }

  /** Starts Redis reads and writes in one tick, and returns the growing list of their answers. */
  async function startRedis(isLeader: boolean): Promise<readonly string[]> {
    const { redis } = createNode(isLeader);
    const answers: string[] = [];
    const note = (name: string) => (result: unknown) =>
      void answers.push(result instanceof KvError ? result.code : name);
    for (const key of ['locked', 'free']) {
      redis.write(increment(key, 1), note(`INCR ${key}`));
      redis.read(bytes(key), note(`GET ${key}`));
    }
    await passMergedWait();
    return answers;
  }

  for (const [where, isLeader] of Object.entries({ 'the leader': true, 'another node': false })) {
    it(`D243: get their Redis replies at ${where}`, async () => {
      expect(await startRedis(isLeader)).to.have.members(['INCR free', 'GET free']);
    });

    it(`D243: get their gRPC results at ${where}`, async () => {
      for (const blocked of [add, get])
        for (const other of [add, get]) {
          const listOutcomes = await send(isLeader, [blocked('locked'), other('free')]);
          expect(listOutcomes()).to.deep.equal(['KV_MOVING', 'ok']);
        }
      await unlock();
      await passMergedWait();
      expect(await served.values(['locked', 'free'])).to.deep.equal(['10', '2']);
    });
  }

  it('leave the blocked Redis commands to wait alone, and to take effect once', async () => {
    const answers = await startRedis(true);
    await unlock();
    await passMergedWait();
    expect(answers.slice(2)).to.have.members(['INCR locked', 'GET locked']);
    expect(await served.values(['locked', 'free'])).to.deep.equal(['11', '1']);
  });

  it('keep their own errors if all reads fail', async () => {
    const listOutcomes = await send(true, [get('list'), get('locked')]);
    expect(listOutcomes()).to.deep.equal(['KV_WRONG_TYPE', 'KV_MOVING']);
  });

  it('do not wait for a slow job with exclusive access either', async () => {
    const execute = (): Promise<void> => new Promise(() => undefined);
    void served.shard.execute({ keys: [bytes('slow')], isExclusive: true, execute }, new Call());
    await served.settle();
    const listOutcomes = await send(true, [add('slow'), add('free')]);
    expect(listOutcomes()).to.deep.equal(['KV_MOVING', 'ok']);
  });

  it('wait together in the batch of a single caller', async () => {
    const listOutcomes = await send(true, [add('locked'), get('locked'), add('free')], false);
    await unlock();
    await passMergedWait();
    expect(listOutcomes()).to.deep.equal(['ok', 'ok', 'ok']);
  });
});
