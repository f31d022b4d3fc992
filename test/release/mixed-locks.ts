/** Checks that a release's client library shares locks and watches with today's. */
import { randomUUID } from 'node:crypto';
import { expect } from 'chai';
import * as client from '../../src/client/index.js';
import type { LocalCluster } from '../../src/testing/local-cluster.js';
import { rpc } from '../../src/wire/rpc.js';
import type { ClientLibrary } from './released-versions.js';

/**
 * Checks that a lock of the release's client stays held during `run`, and that its watch continues.
 * The lock and the watched key have the given name, so that calls can be nested.
 */
export async function whileCoordinating(
  library: ClientLibrary,
  { endpoints }: LocalCluster,
  name: string,
  run: () => Promise<void>,
): Promise<void> {
  const options = { endpoints, timeoutMs: 45_000 };
  const [released, today] = [library.connect(options), client.connect(options)];
  try {
    const lock = await released.lock(name, { ttlMs: 600_000 });
    const watch = released.watch({ key: name });
    await watch.ready;
    const waiting = today.lock(name, { ttlMs: 600_000 });
    // If `run` fails, closing the client rejects the wait, which must not hide that failure.
    void Promise.allSettled([waiting]);
    expect((await today.leader(name))?.fence).to.equal(lock.fence);
    await run();
    expect(await today.tryLock(name)).to.equal(undefined);
    expect((await lock.txn().put(name, 'done').commit()).succeeded).to.equal(true);
    let seen: string | undefined;
    for await (const event of watch) {
      if (event.kind !== 'put') continue;
      seen = event.value;
      break;
    }
    expect(seen).to.equal('done');
    await lock.release();
    await (await waiting).release();
    const next = await today.tryLock(name);
    expect(next?.fence).to.be.above(lock.fence);
    await next?.release();
  } finally {
    released.close();
    today.close();
  }
}

/** Lets the release's client, today's client and plain lock RPCs increment a counter that only their lock protects. */
export async function expectLockClientsExcludeEachOther(
  library: ClientLibrary,
  { endpoints, admin }: LocalCluster,
): Promise<void> {
  const options = { endpoints, timeoutMs: 45_000 };
  const [released, today] = [library.connect(options), client.connect(options)];
  const [namespace, name, ttlMs] = ['app/', 'mixed', 600_000];
  type HeldLock = Pick<client.Lock, 'fence' | 'release'>;
  const lockWithRpc = async (endpoint: string): Promise<HeldLock> => {
    const request = { namespace, name, ttlMs, id: randomUUID() };
    const { fence } = await admin.at(endpoint, rpc.lock, request, { timeoutMs: 45_000 });
    return { fence, release: async () => void (await admin.at(endpoint, rpc.unlock, request, {})) };
  };
  const fences: number[] = [];
  const incrementFiveTimes = async (acquire: () => Promise<HeldLock>): Promise<void> => {
    for (let n = 0; n < 5; n++) {
      const lock = await acquire();
      fences.push(lock.fence);
      for (const store of [released, today])
        expect((await store.namespace(namespace).leader(name))?.fence).to.equal(lock.fence);
      await today.put('mixed', String(Number(await today.get('mixed')) + 1));
      await lock.release();
    }
  };
  try {
    await today.put('mixed', '0');
    await Promise.all([
      ...[released, released, today].map((store) =>
        incrementFiveTimes(() => store.namespace(namespace).lock(name, { ttlMs })),
      ),
      ...endpoints.map((endpoint) => incrementFiveTimes(() => lockWithRpc(endpoint))),
    ]);
    expect(await today.get('mixed')).to.equal('30');
    expect(fences).to.deep.equal(fences.toSorted((a, b) => a - b));
  } finally {
    released.close();
    today.close();
  }
}
