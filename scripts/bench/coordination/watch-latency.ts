/**
 * `--only watch` measures the time from sending a put until the last watcher of its key has the
 * event, beside etcd. One put is in flight, and it goes to the watchers' node.
 */
import { alternate, RatioTable, scaleCount, type RoundOptions } from '../compare/rounds.js';
import { deriveValue } from '../load/key-space.js';
import { median } from '../median.js';
import { withSystem } from '../stores/compared-store.js';
import { requireEtcd, startEtcd } from '../stores/etcd-cluster.js';
import { startQuorate } from '../stores/quorate-cluster.js';
import { warmUpSeconds } from '../warm-up.js';
import { withConnections } from './grpc-connection.js';
import { etcdWatchApi, openWatchers, quorateWatchApi, type WatchApi } from './watchers.js';

const fanOutWatcherCount = 1000;
const key = Buffer.from('watched');

interface WatchedNode {
  readonly api: WatchApi;
  readonly address: string;
}

/** Returns the median latency in milliseconds. Without watchers, that is the latency of the put. */
function measureLatency(
  { api, address }: WatchedNode,
  count: number,
  seconds: number,
): Promise<number> {
  return withConnections(address, async (connect) => {
    let onEvent = (): void => undefined;
    let onFailure: (error: Error) => void = () => undefined;
    await openWatchers({
      count,
      connect,
      watch: (connection, _, handlers) => api.watch(connection, key, handlers),
      onEvent: () => onEvent(),
      onFailure: (error) => onFailure(error),
    });
    const waitForEvents = (): Promise<number> =>
      new Promise((resolve, reject) => {
        let missing = count;
        onFailure = reject;
        onEvent = (): void => {
          if (--missing === 0) resolve(performance.now());
        };
      });
    const writer = connect();
    const latenciesMs: number[] = [];
    for (const endMs = performance.now() + seconds * 1000; performance.now() < endMs;) {
      const sentMs = performance.now();
      const [lastEventMs = performance.now()] = await Promise.all([
        count === 0 ? undefined : waitForEvents(),
        api.put(writer, key, deriveValue(latenciesMs.length)),
      ]);
      latenciesMs.push(lastEventMs - sentMs);
    }
    return median(latenciesMs);
  });
}

async function compareAtNode(
  table: RatioTable,
  nodes: { readonly role: string; readonly quorate: WatchedNode; readonly etcd: WatchedNode },
  options: RoundOptions,
): Promise<void> {
  const { role, quorate, etcd } = nodes;
  const { seconds, turns, scale } = options;
  const many = scaleCount(fanOutWatcherCount, options);
  const defineSide = (node: WatchedNode, count: number) => (): Promise<number> =>
    measureLatency(node, count, seconds);
  for (const count of [many, 1]) await measureLatency(quorate, count, (warmUpSeconds * scale) / 4);
  const name = `put until event, at ${role}`;
  const measured = defineSide(quorate, 1);
  table.add(
    { name, comparedWith: 'put', unit: 'ms', target: role === 'the leader' ? 2 : undefined },
    await alternate(turns, { measured, base: defineSide(quorate, 0) }),
  );
  table.add(
    { name, comparedWith: 'etcd', unit: 'ms' },
    await alternate(turns, { measured, base: defineSide(etcd, 1) }),
  );
  table.add(
    { name: `put until ${many} watchers have it, at ${role}`, comparedWith: 'etcd', unit: 'ms' },
    await alternate(turns, { measured: defineSide(quorate, many), base: defineSide(etcd, many) }),
  );
}

export function measureWatchLatency(options: RoundOptions): Promise<void> {
  requireEtcd();
  const table = new RatioTable(options);
  return withSystem(startQuorate, (quorateStore) =>
    withSystem(startEtcd, async (etcdStore) => {
      for (const [n, role] of ['the leader', 'a follower'].entries()) {
        const quorate = { api: quorateWatchApi, address: quorateStore.addresses[n] ?? '' };
        const etcd = { api: etcdWatchApi, address: etcdStore.addresses[n] ?? '' };
        await compareAtNode(table, { role, quorate, etcd }, options);
      }
      table.print();
    }),
  );
}
