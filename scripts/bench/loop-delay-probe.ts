/**
 * Is loaded into a node with `--import`, and reports the node's event loop delay since the previous
 * report to each connection on a Unix socket. The node's own metric covers the last minute, so it
 * cannot tell two rounds of a benchmark apart.
 */
import { createServer } from 'node:net';
import { join } from 'node:path';
import { monitorEventLoopDelay } from 'node:perf_hooks';
import { isMainThread } from 'node:worker_threads';
import type { LoopDelayReport } from './loop-delay.js';

const resolutionMs = 10;
const directory = process.env['BENCH_LOOP_DELAY'];

if (isMainThread && directory !== undefined) {
  const histogram = monitorEventLoopDelay({ resolution: resolutionMs });
  histogram.enable();
  const convertToDelayMs = (intervalNs: number): number =>
    Math.max(0, intervalNs / 1e6 - resolutionMs);
  createServer((socket) => {
    const report: LoopDelayReport = {
      p999Ms: convertToDelayMs(histogram.percentile(99.9)),
      maxMs: convertToDelayMs(histogram.max),
    };
    histogram.reset();
    // A reader that has gone must not crash the measured process.
    socket.on('error', () => undefined).end(JSON.stringify(report));
  })
    .listen(join(directory, `${process.pid}.socket`))
    .unref();
}
