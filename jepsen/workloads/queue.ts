/**
 * Tests the cancellation of blocking commands. A worker blocks in BLPOP on any node, usually a
 * follower, and then disconnects or is released by CLIENT UNBLOCK. One job is pushed at about the
 * same time, and it must either reach the worker or stay in the list.
 */
import { sleep } from '../shell.js';
import { RedisConnection, createUnknownOutcomeError } from './redis-connection.js';
import { redisListOperations } from './redis.js';
import type { Actor, Workload } from './workload.js';

/**
 * If the push finishes later than this after the worker's disconnect, the pop's outcome counts as
 * unknown. The reason is that a node drops a silent connection to the leader after 4 s, so the
 * leader may never learn of the disconnect.
 */
const disconnectToPushMsMax = 2000;

/** The participants of one race between a blocked BLPOP and a push. */
interface QueueRound {
  readonly actor: Actor;
  readonly key: string;
  /** The unique number that is pushed to the list. */
  readonly job: number;
  /** The connection that blocks in BLPOP. */
  readonly worker: RedisConnection;
  /** A second connection to the worker's node. */
  readonly other: RedisConnection;
}

export class QueueWorkload implements Workload {
  readonly keys: string[] = [];

  async step(actor: Actor): Promise<void> {
    const job = this.keys.length;
    const key = `redis-queue-${job}`;
    this.keys.push(key);
    const address = actor.random.pick(actor.redisEndpoints);
    const [worker, other] = [new RedisConnection(address), new RedisConnection(address)];
    const play = actor.random.pick([pushAfterDisconnect, pushDuringUnblock]);
    try {
      await play({ actor, key, job, worker, other });
    } finally {
      worker.socket.destroy();
      other.socket.destroy();
    }
  }

  async readBack(actor: Actor, key: string): Promise<boolean> {
    const read = await actor.record({ op: 'read', key }, () =>
      redisListOperations.read(actor, key),
    );
    return read !== undefined;
  }
}

/** Half of the time, adds an empty list of another slot as the first key, so that its shard coordinates. */
function chooseBlockingKeys({ random }: Actor, key: string): string {
  return random.chance(0.5) ? key : `empty-${random.integer(0, 9)} ${key}`;
}

/**
 * Pushes the job through the worker's node after that node has seen the disconnect, so the worker
 * must not pop it.
 */
async function pushAfterDisconnect({ actor, key, job, worker, other }: QueueRound): Promise<void> {
  await actor.record({ op: 'pop', key }, async () => {
    await worker.sendAndRequireReply('PING');
    worker.socket.write(`BLPOP ${chooseBlockingKeys(actor, key)} 0\r\n`);
    await sleep(actor.random.integer(0, 30));
    worker.socket.destroy();
    const goneAtMs = performance.now();
    // Two round trips suffice: the node reads BLPOP in one event-loop tick, and the disconnect in
    // the next at the latest.
    await other.sendAndRequireReply('PING');
    await other.sendAndRequireReply('PING');
    await actor.record({ op: 'append', key, value: job }, async () => {
      await other.sendAndRequireReply(`RPUSH ${key} ${job}`);
    });
    if (performance.now() - goneAtMs > disconnectToPushMsMax)
      throw createUnknownOutcomeError('the leader may not have heard that the worker has gone');
    return null;
  });
}

async function pushDuringUnblock({ actor, key, job, worker, other }: QueueRound): Promise<void> {
  const pushAtMs = actor.random.integer(10, 30);
  const unblockAtMs = pushAtMs + actor.random.integer(-3, 9);
  const push = async (): Promise<void> => {
    await sleep(pushAtMs);
    await actor.record({ op: 'append', key, value: job }, () =>
      redisListOperations.append(actor, key, job),
    );
  };
  const pop = async (): Promise<number | null> => {
    const id = (await worker.sendAndRequireReply('CLIENT ID')).slice(1);
    const [reply] = await Promise.all([
      worker.sendAndRequireReply(`BLPOP ${chooseBlockingKeys(actor, key)} 1`),
      sleep(unblockAtMs).then(() => other.sendAndRequireReply(`CLIENT UNBLOCK ${id}`)),
    ]);
    return reply === '*-1' ? null : Number(reply);
  };
  await Promise.all([push(), actor.record({ op: 'pop', key }, pop)]);
}
