/** `--only ranges` measures how much the slot bitmaps save when a prefix without a hash tag is read again. */
import { rpc } from '../../../src/wire/rpc.js';
import { sumCpuSeconds, waitUntilIdle } from '../process-figures.js';
import { withSystem, type ComparedStore } from '../stores/compared-store.js';
import { startQuorate } from '../stores/quorate-cluster.js';
import { withConnections, type GrpcConnection } from './grpc-connection.js';
import { RatioTable, scaleCount, type Pair, type RoundOptions } from './ratio-table.js';

const otherKeyCount = 60_000;
const matchingKeyCount = 10;
/** The kernel counts CPU time in ticks of 10 ms, so one repeated call is too short to measure. */
const repetitions = 200;
const backgroundWorkTimeoutMs = 10_000;

/** Returns the CPU time of all nodes for the first range of a new prefix, and for a repeated one. */
async function measurePrefix(
  { pids }: ComparedStore,
  connection: GrpcConnection,
  prefix: string,
): Promise<Pair> {
  for (let n = 0; n < matchingKeyCount; n++)
    await connection.call(rpc.put, { key: Buffer.from(`${prefix}${n}`), value: Buffer.from('v') });
  const readRange = (): Promise<number> =>
    new Promise((resolve, reject) => {
      let found = 0;
      connection.open(
        rpc.range,
        { prefix: Buffer.from(prefix) },
        {
          onReply: ({ kvs = [] }) => (found += kvs.length),
          onEnd: (error) => (error === undefined ? resolve(found) : reject(error)),
        },
      );
    });
  const measureCpuMs = async (calls: number): Promise<number> => {
    const before = sumCpuSeconds(pids);
    for (let n = 0; n < calls; n++)
      if ((await readRange()) !== matchingKeyCount) throw new Error(`${prefix} has the wrong keys`);
    return ((sumCpuSeconds(pids) - before) * 1000) / calls;
  };
  await waitUntilIdle(pids, backgroundWorkTimeoutMs);
  return { base: await measureCpuMs(1), measured: await measureCpuMs(repetitions) };
}

export function measureRanges(options: RoundOptions): Promise<void> {
  const table = new RatioTable(options);
  const keyCount = scaleCount(otherKeyCount, options);
  return withSystem(startQuorate, async (store) => {
    await store.loadKeys(keyCount);
    for (const [n, role] of ['the leader', 'a follower'].entries())
      await withConnections(store.addresses[n] ?? '', async (connect) => {
        const connection = connect();
        const pairs: Pair[] = [];
        // The first round is the warm-up.
        for (let turn = 0; turn <= options.turns; turn++)
          pairs.push(await measurePrefix(store, connection, `range-${n}-${turn}/`));
        const name = `repeated range, ${matchingKeyCount} of ${keyCount} keys, at ${role}`;
        table.add(
          { name, comparedWith: 'its first call', unit: 'ms CPU', target: 0.02 },
          pairs.slice(1),
        );
      });
    table.print();
  });
}
