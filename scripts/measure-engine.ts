/**
 * Measures how long engine writes block the event loop: `npm run measure:engine -- --seconds 45
 * --puts 30000`.
 *
 * Like a busy node, it writes random 256-byte values under random keys in unsynced batches of 100,
 * with a small synced batch every 8 MiB. `--busy` also loads the other core.
 */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { monitorEventLoopDelay } from 'node:perf_hooks';
import { parseArgs } from 'node:util';
import { Worker } from 'node:worker_threads';
import { build } from 'hdr-histogram-js';
import { RocksEngine } from '../storage/index.js';

const putsPerBatch = 100;
/** Bytes written without sync between two synced checkpoint batches. */
const checkpointIntervalBytes = 8 << 20;
const memoryBytesMax = 128 << 20;
const valueBytes = 256;

const { values } = parseArgs({
  options: {
    seconds: { type: 'string', default: '45' },
    puts: { type: 'string', default: '30000' },
    directory: { type: 'string', default: tmpdir() },
    busy: { type: 'boolean', default: false },
  },
});
const durationSeconds = Math.min(Number(values.seconds), 600);
const putsPerSecond = Math.min(Number(values.puts), 1_000_000);
if (!(durationSeconds > 0) || !(putsPerSecond > 0)) {
  throw new RangeError('--seconds and --puts must be numbers above 0');
}

const directory = mkdtempSync(join(values.directory, 'quorate-measure-'));
const engine = await RocksEngine.open({ directory, memoryBytesMax });
const cpuBurnerThread = values.busy
  ? new Worker('for (;;) Math.sqrt(2)', { eval: true })
  : undefined;
const batchLatencyHistogram = build({
  lowestDiscernibleValue: 1,
  highestTrackableValue: 10_000_000,
});
const checkpointLatencyHistogram = build({
  lowestDiscernibleValue: 1,
  highestTrackableValue: 10_000_000,
});
const eventLoopDelayHistogram = monitorEventLoopDelay({ resolution: 1 });

let bytesSinceCheckpoint = 0;
let peakRssBytes = 0;

function measureElapsedUs(since: number): number {
  return Math.round((performance.now() - since) * 1000);
}

async function writeBatch(): Promise<void> {
  const batch = engine.batch();
  for (let n = 0; n < putsPerBatch; n++) {
    const key = Buffer.from(`key-${Math.floor(Math.random() * 1e9)}`);
    const value = Buffer.allocUnsafe(valueBytes);
    for (let at = 0; at < valueBytes; at += 4) value.writeUInt32LE(Math.random() * 2 ** 32, at);
    batch.put(key, value);
  }
  const began = performance.now();
  await engine.write(batch, { sync: false });
  batchLatencyHistogram.recordValue(measureElapsedUs(began));
  bytesSinceCheckpoint += batch.bytes;
  if (bytesSinceCheckpoint < checkpointIntervalBytes) return;
  bytesSinceCheckpoint = 0;
  const mark = engine.batch();
  mark.put(Buffer.from('applied'), Buffer.from(String(began)));
  const markBegan = performance.now();
  await engine.write(mark, { sync: true });
  checkpointLatencyHistogram.recordValue(measureElapsedUs(markBegan));
}

const runStartMs = performance.now();
let writtenPutCount = 0;
eventLoopDelayHistogram.enable();
while (performance.now() - runStartMs < durationSeconds * 1000) {
  const due = ((performance.now() - runStartMs) / 1000) * putsPerSecond;
  if (writtenPutCount < due) {
    await writeBatch();
    writtenPutCount += putsPerBatch;
    peakRssBytes = Math.max(peakRssBytes, process.memoryUsage.rss());
  }
  await new Promise((resolve) => setImmediate(resolve));
}
eventLoopDelayHistogram.disable();

const formatMs = (us: number): string => `${(us / 1000).toFixed(2)} ms`;
const formatLoopDelay = (quantile: number): string =>
  formatMs(eventLoopDelayHistogram.percentile(quantile) / 1000);
const reportRows = [
  ['puts a second, asked for', String(putsPerSecond)],
  [
    'puts a second, done',
    String(Math.round((writtenPutCount * 1000) / (performance.now() - runStartMs))),
  ],
  ['a batch of 100, p50', formatMs(batchLatencyHistogram.getValueAtPercentile(50))],
  ['a batch of 100, p99.9', formatMs(batchLatencyHistogram.getValueAtPercentile(99.9))],
  ['a batch of 100, max', formatMs(batchLatencyHistogram.maxValue)],
  ['a synced mark, p50', formatMs(checkpointLatencyHistogram.getValueAtPercentile(50))],
  ['a synced mark, max', formatMs(checkpointLatencyHistogram.maxValue)],
  ['event-loop delay, p50', formatLoopDelay(50)],
  ['event-loop delay, p99', formatLoopDelay(99)],
  ['event-loop delay, p99.9', formatLoopDelay(99.9)],
  ['event-loop delay, max', formatMs(eventLoopDelayHistogram.max / 1000)],
  ['resident memory, max', `${Math.round(peakRssBytes / 2 ** 20)} MiB`],
];
for (const [name = '', value = ''] of reportRows) console.log(`${name.padEnd(28)}${value}`);

await engine.close();
await cpuBurnerThread?.terminate();
rmSync(directory, { recursive: true, force: true });
