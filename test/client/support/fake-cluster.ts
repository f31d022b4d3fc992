/** Runs a test with fake nodes and a client, and stops them afterwards. */
import { assignClock } from '../../../src/client/clock.js';
import { QuorateClient, type ClientOptions } from '../../../src/client/index.js';
import { KvError } from '../../../src/runtime/errors.js';
import { ClientClock } from './client-clock.js';
import { FakeNode, FakeStore } from './fake-node.js';

export interface FakeCluster {
  readonly nodes: FakeNode[];
  readonly store: FakeStore;
  readonly client: QuorateClient;
  readonly clock: ClientClock;
}

export async function withNodes(
  options: { readonly nodes?: number } & Partial<ClientOptions>,
  run: (cluster: FakeCluster & { readonly node: FakeNode }) => Promise<void>,
): Promise<void> {
  const { nodes: count = 1, ...clientOptions } = options;
  const store = new FakeStore();
  const nodes: FakeNode[] = [];
  for (let n = 0; n < count; n++) nodes.push(await new FakeNode(store).start());
  const endpoints = nodes.map(({ endpoint }) => endpoint);
  const clock = new ClientClock();
  const client = new QuorateClient(
    assignClock({ endpoints, timeoutMs: 5000, ...clientOptions }, clock),
  );
  const [node] = nodes;
  if (node === undefined) throw new RangeError('at least one node');
  try {
    await run({ nodes, store, client, clock, node });
  } finally {
    client.close();
    for (const each of nodes) each.kill();
  }
}

/** Returns the error of a promise that must reject. */
export async function errorOf(promise: Promise<unknown>): Promise<KvError> {
  const reason: unknown = await promise.then(
    () => new Error('it did not fail'),
    (error: unknown) => error,
  );
  if (reason instanceof KvError) return reason;
  throw reason;
}

/** Waits for a condition, and fails with its name after a timeout. */
export async function until(what: string, condition: () => boolean): Promise<void> {
  const deadline = Date.now() + 20_000;
  while (!condition()) {
    if (Date.now() > deadline) throw new Error(`waited 20 s for: ${what}`);
    await new Promise((resolve) => setTimeout(resolve, 2));
  }
}

export const bytes = (value: string): Uint8Array => Buffer.from(value, 'utf8');
