/** The load and the checks that all platforms share. */
import { expect } from 'chai';
import { pollUntil } from '../../../jepsen/shell.js';
import { connect, type ConnectOptions, type KvConnection } from '../../../src/client/index.js';
import { withLoad, type BackgroundLoad } from '../../processes/support/background-load.js';

/** Runs a `quorate` command on the platform, and returns its output. It rejects unless the exit code is 0. */
export type RunQuorate = (line: string) => Promise<string>;

const waitMsMax = 300_000;
/** Each attempt may start a process in a container, so the attempts are far apart. */
const attemptIntervalMs = 1000;
const requestMsMax = 45_000;
const workers = 4;
/** A value of this size travels between nodes outside the Raft log. */
const largeValue = 'x'.repeat(2 ** 21);

/** Repeats `attempt` until it succeeds. After the deadline, it rejects with the last failure. */
export async function waitUntil(what: string, attempt: () => unknown): Promise<void> {
  let failure: unknown;
  const succeeds = async (): Promise<boolean> => {
    try {
      await attempt();
      return true;
    } catch (error) {
      failure = error;
      return false;
    }
  };
  if (!(await pollUntil(waitMsMax, succeeds, attemptIntervalMs)))
    throw new Error(`not within ${waitMsMax} ms: ${what}: ${String(failure)}`, { cause: failure });
}

export async function withClient<T>(
  options: ConnectOptions,
  work: (kv: KvConnection) => Promise<T>,
): Promise<T> {
  const kv = connect({ timeoutMs: requestMsMax, ...options });
  try {
    return await work(kv);
  } finally {
    kv.close();
  }
}

/** Writes to a cluster, and remembers each write that was acknowledged. */
export class Ledger {
  private readonly acknowledged = new Map<string, string>();
  private keyCount = 0;

  /** Runs `work` under a load of new keys and increments. One failed request fails the call. */
  underLoad(options: ConnectOptions, work: (load: BackgroundLoad) => Promise<void>): Promise<void> {
    return withClient(options, (kv) =>
      withLoad(
        { perSecond: 10, workers },
        ({ worker }) => this.write(kv, `counter-${worker}`),
        async (load) => {
          await load.waitForSteps(1, waitMsMax);
          await work(load);
          await load.waitForSteps(1, waitMsMax);
        },
      ),
    );
  }

  /** Writes a few more keys, so that a later check cannot pass with an old copy of the data. */
  writeMore(options: ConnectOptions): Promise<void> {
    return this.underLoad(options, (load) => load.waitForSteps(3, waitMsMax));
  }

  /** Asserts that `read` returns every acknowledged write. */
  async expectIn(
    read: (keys: string[]) => Promise<readonly (string | undefined)[]>,
  ): Promise<void> {
    const entries = [...this.acknowledged];
    expect(entries, 'the acknowledged writes').to.not.have.length(0);
    const batchSize = 200;
    for (let start = 0; start < entries.length; start += batchSize) {
      const batch = entries.slice(start, start + batchSize);
      const values = await read(batch.map(([key]) => key));
      const lost = batch.filter(([, value], index) => values[index] !== value);
      expect(lost, 'the lost writes').to.deep.equal([]);
    }
  }

  /** Asserts that the cluster has every acknowledged write. */
  expectInCluster(options: ConnectOptions): Promise<void> {
    return withClient(options, (kv) => this.expectIn((keys) => kv.getMany(keys)));
  }

  private async write(kv: KvConnection, counter: string): Promise<void> {
    const number = this.keyCount++;
    await kv.put(`key-${number}`, `value-${number}`);
    this.acknowledged.set(`key-${number}`, `value-${number}`);
    const count = Number(this.acknowledged.get(counter) ?? 0) + 1;
    expect(await kv.increment(counter), counter).to.equal(count);
    this.acknowledged.set(counter, String(count));
  }
}

/** `cluster status` exits with 0 only if the cluster is healthy. */
export const waitUntilHealthy = (quorate: RunQuorate): Promise<void> =>
  waitUntil('the cluster is healthy', () => quorate('cluster status'));

/** Asserts that the cluster becomes healthy, has all writes, takes large ones, and has equal replicas. */
export async function expectWorkingCluster(
  quorate: RunQuorate,
  options: ConnectOptions,
  ledger: Ledger,
): Promise<void> {
  await waitUntilHealthy(quorate);
  await ledger.expectInCluster(options);
  await ledger.writeMore(options);
  await withClient(options, async (kv) => {
    for (const key of ['large-a', 'large-b', 'large-c']) {
      await kv.put(key, largeValue);
      expect((await kv.get(key)) === largeValue, key).to.equal(true);
      await kv.delete(key);
    }
  });
  await quorate('cluster check');
}

interface Status {
  readonly restorePoints: { readonly newest: { readonly number: number } | null } | null;
  readonly standby: { readonly applied: { readonly number: number } | null } | null;
}

const readStatus = async (quorate: RunQuorate): Promise<Status> =>
  JSON.parse(await quorate('cluster status -o json')) as Status;

/** Waits for a restore point that has all writes acknowledged before this call, and returns its number. */
export async function waitForRestorePoint(primary: RunQuorate): Promise<number> {
  let point = 0;
  // The first report is an old one, and the next two may be of points that began before this call.
  for (let count = 0; count < 4; count++)
    await waitUntil('a new restore point is reported', async () => {
      const newest = (await readStatus(primary)).restorePoints?.newest?.number ?? 0;
      expect(newest).to.be.above(point);
      point = newest;
    });
  return point;
}

export const waitUntilApplied = (standby: RunQuorate, point: number): Promise<void> =>
  waitUntil(`the standby is healthy, and has applied point ${point}`, async () => {
    expect((await readStatus(standby)).standby?.applied?.number ?? 0).to.be.at.least(point);
  });
