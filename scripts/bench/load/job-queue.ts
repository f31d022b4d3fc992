/**
 * Runs BullMQ with 50 workers. A job is added, fetched, completed and removed, and each completed
 * job adds a new one, so the backlog stays constant.
 */
import { randomUUID } from 'node:crypto';
import { createRequire } from 'node:module';
import { installPackages } from '../../application-programs.js';
import { LoadRecorder, type ConnectedLoad } from './load-stats.js';

const workerCount = 50;
const backlog = 4 * workerCount;

interface Job {
  readonly data: { readonly n: number };
}

interface Client {
  on(event: 'error', listener: (error: Error) => void): this;
  on(event: 'completed', listener: (job: Job, result: number) => void): this;
  waitUntilReady(): Promise<unknown>;
  close(isForced: boolean): Promise<void>;
}

interface Queue extends Client {
  add(name: string, data: Job['data'], options: object): Promise<unknown>;
}

/** The part of BullMQ that is used here. The package is installed on first use, without its types. */
interface BullMq {
  readonly Queue: new (name: string, options: object) => Queue;
  readonly Worker: new (
    name: string,
    run: (job: Job) => Promise<number>,
    options: object,
  ) => Client;
}

/** Connects the workers of a new queue. A run rejects if a job completes twice or has a wrong result. */
export async function openJobQueue(port: number, database: number): Promise<ConnectedLoad> {
  const bullMq = createRequire(`${installPackages()}/`)('bullmq') as BullMq;
  const name = randomUUID().slice(0, 8);
  const options = { connection: { host: '127.0.0.1', port, db: database } };
  const queue = new bullMq.Queue(name, options);
  const workers = Array.from(
    { length: workerCount },
    () => new bullMq.Worker(name, (job) => Promise.resolve(job.data.n), options),
  );
  const clients = [queue, ...workers];
  const waiters = new Map<number, () => void>();
  const failure = new Promise<never>((_, reject) => {
    for (const client of clients) client.on('error', reject);
    for (const worker of workers)
      worker.on('completed', ({ data: { n } }, result) => {
        waiters.get(n)?.();
        if (!waiters.delete(n) || result !== n)
          reject(new Error(`job ${n} has completed twice, or with the result ${result}`));
      });
  });
  await Promise.race([failure, Promise.all(clients.map((client) => client.waitUntilReady()))]);
  let jobCount = 0;
  const runJob = (): Promise<void> =>
    new Promise((resolve, reject) => {
      waiters.set(++jobCount, resolve);
      queue.add('job', { n: jobCount }, { removeOnComplete: true }).catch(reject);
    });
  const loops = Array.from({ length: backlog }, () => runJob);
  return {
    run: (seconds) => Promise.race([failure, LoadRecorder.repeat(loops, seconds)]),
    close: async () => void (await Promise.all(clients.map((client) => client.close(true)))),
  };
}
