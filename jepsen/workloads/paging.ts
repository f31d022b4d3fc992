/**
 * Appends jobs to queues whose keys are spread over all shards, while consumers start each range after
 * the last job that they have seen. Every second queue has descending keys, and is read in reverse.
 */
import type { PageRequest } from '../checkers/paging.js';
import type { Random } from '../random.js';
import { RedisSessions } from './redis-sessions.js';
import {
  decodeUtf8,
  encodeUtf8,
  KeyPool,
  type Actor,
  type BackgroundContext,
  type Workload,
} from './workload.js';

/** Only a range that overlaps a write can skip a job, so all clients share few queues. */
const activeQueueCount = 2;

export class PagingWorkload implements Workload {
  private readonly queues: KeyPool;
  private readonly redis = new RedisSessions();
  /** The queues that have a write in flight. */
  private readonly busyQueues = new Set<string>();
  /** The last job that each client has seen in each queue. */
  private readonly cursors = new Map<string, number>();
  private nextJob = 1;

  constructor(random: Random) {
    this.queues = new KeyPool('paging', random, activeQueueCount);
  }

  get keys(): readonly string[] {
    return this.queues.used;
  }

  start({ signal }: BackgroundContext): void {
    signal.addEventListener('abort', () => {
      this.redis.close();
    });
  }

  async step(actor: Actor): Promise<void> {
    const queue = this.queues.pickKey(actor.random);
    const mayProduce = !this.busyQueues.has(queue) && actor.random.chance(0.6);
    await (mayProduce ? this.produce(actor, queue) : this.consume(actor, queue));
  }

  async readBack(actor: Actor, queue: string): Promise<boolean> {
    return (await readJobs(actor, queue, { after: 0, limit: 0 })) !== undefined;
  }

  private async produce(actor: Actor, queue: string): Promise<void> {
    const { random, kv } = actor;
    const jobs = Array.from({ length: random.pick([1, 2, 5]) }, () => this.nextJob++);
    const pairs = jobs.map((job) => [formatKey(queue, job), String(job)] as const);
    const then = pairs.map(([key, job]) => ({
      put: { key: encodeUtf8(key), value: encodeUtf8(job) },
    }));
    this.busyQueues.add(queue);
    await actor.record({ op: 'append', key: queue, value: jobs }, async () => {
      if (random.chance(0.7)) await kv.txn({ then });
      else
        await this.redis.runAtomically(
          actor,
          pairs.map((pair) => ['SET', ...pair]),
        );
    });
    this.busyQueues.delete(queue);
  }

  private async consume(actor: Actor, queue: string): Promise<void> {
    const consumer = `${actor.client} ${queue}`;
    const after = this.cursors.get(consumer) ?? 0;
    const jobs = await readJobs(actor, queue, { after, limit: actor.random.pick([0, 0, 3, 20]) });
    this.cursors.set(consumer, jobs?.at(-1) ?? after);
  }
}

function readJobs(
  actor: Actor,
  queue: string,
  request: PageRequest,
): Promise<readonly number[] | undefined> {
  const lastKey = formatKey(queue, request.after);
  const rest = isDescending(queue) ? { end: lastKey, reverse: true } : { start: `${lastKey}\0` };
  return actor.record({ op: 'scan', key: queue, value: request }, async () => {
    const jobs: number[] = [];
    for await (const { kvs = [] } of actor.kv.range({
      prefix: `${queue}/`,
      limit: request.limit,
      ...rest,
    }))
      jobs.push(...kvs.map(({ value }) => Number(decodeUtf8(value))));
    return jobs;
  });
}

const isDescending = (queue: string): boolean => /[13579]$/.test(queue);

/** Every third job is in the slot of the queue's name, because the faults migrate that slot. */
function formatKey(queue: string, job: number): string {
  const rank = 5_000_000_000 + (isDescending(queue) ? -job : job);
  return `${queue}/${rank}${job % 3 === 0 ? `{${queue}}` : ''}`;
}
