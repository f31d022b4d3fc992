/** Measures the event loop delay of Quorate nodes of any version, through `loop-delay-probe.ts`. */
import { connect } from 'node:net';
import { extname, join } from 'node:path';
import { json } from 'node:stream/consumers';
import type { LocalClusterOptions } from '../../src/testing/local-cluster.js';

export interface LoopDelayReport {
  readonly p999Ms: number;
  readonly maxMs: number;
}

/** Returns the cluster options that load the probe. It creates its sockets in `directory`. */
export function buildProbeOptions(
  directory: string,
): Required<Pick<LocalClusterOptions, 'execArguments' | 'environment'>> {
  const probe = new URL(`loop-delay-probe${extname(import.meta.filename)}`, import.meta.url);
  return {
    execArguments: [...process.execArgv, '--import', probe.href],
    environment: { BENCH_LOOP_DELAY: directory },
  };
}

/** Returns the worst delay among the given nodes since the previous call. */
export async function takeLoopDelay(
  directory: string,
  pids: readonly number[],
): Promise<LoopDelayReport> {
  // The probe produced this JSON, so it needs no validation.
  const reports = (await Promise.all(
    pids.map((pid) => json(connect(join(directory, `${pid}.socket`)))),
  )) as LoopDelayReport[];
  return {
    p999Ms: Math.max(...reports.map(({ p999Ms }) => p999Ms)),
    maxMs: Math.max(...reports.map(({ maxMs }) => maxMs)),
  };
}
