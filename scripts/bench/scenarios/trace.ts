/**
 * `npm run bench -- --only trace` shows the timeline of one client's put across the three nodes.
 */
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { extname, join } from 'node:path';
import { pathToFileURL } from 'node:url';
import { printTable } from '../../../src/cli/output.js';
import { median } from '../median.js';
import { requirePrograms } from '../required-programs.js';
import { warmUp } from '../compare/rounds.js';
import { buildSingleKeyWorkload } from '../compare/single-key-table.js';
import { startQuorate } from '../stores/quorate-cluster.js';
import type { StepTimestamp } from './trace-marks.js';

interface NodeStepTimestamp extends StepTimestamp {
  /** True if the leader recorded the timestamp, false if a follower did. */
  readonly atLeader: boolean;
}

interface PutStep extends Omit<NodeStepTimestamp, 'atUs'> {
  /** The step's description in the printed table. */
  readonly text: string;
  /**
   * True for a step that has no fixed position in the sequence, and may occur at any time after the
   * request.
   */
  readonly isBeside?: true;
}

const tracedSeconds = 6;

const putSteps: readonly PutStep[] = [
  { step: 'proposed', atLeader: true, text: 'the leader proposes it' },
  { step: 'entry', atLeader: false, text: 'a follower has the entry' },
  { step: 'synced', atLeader: false, text: 'a follower has synced it' },
  { step: 'acknowledged', atLeader: true, text: 'the leader has an acknowledgement' },
  { step: 'synced', atLeader: true, text: 'the leader has synced it', isBeside: true },
  { step: 'applying', atLeader: true, text: 'the leader begins to apply it' },
  { step: 'replied', atLeader: true, text: 'the reply is ready' },
  { step: 'read', atLeader: true, text: 'the leader reads the next request' },
];

/** Runs a load of puts, and returns the step timestamps of all nodes in chronological order. */
async function recordStepTimestamps(directory: string): Promise<readonly NodeStepTimestamp[]> {
  const program = join(import.meta.dirname, `trace-marks${extname(import.meta.filename)}`);
  const store = await startQuorate(directory, {
    execArguments: ['--import', pathToFileURL(program).href],
    environment: { BENCH_TRACE: directory, QUORATE_UNBUNDLED: '1' },
  });
  try {
    const workload = buildSingleKeyWorkload({ operation: 'put', connections: 1, streams: 1 });
    await warmUp(store, workload, 1);
    await workload.run(store, tracedSeconds);
  } finally {
    await store.stop();
  }
  const nodes = store.pids.map(
    (pid) =>
      JSON.parse(readFileSync(join(directory, `${pid}.json`), 'utf8')) as readonly StepTimestamp[],
  );
  const proposals = nodes.map((marks) => marks.filter(({ step }) => step === 'proposed').length);
  const leader = proposals.indexOf(Math.max(...proposals));
  return nodes
    .flatMap((marks, n) => marks.map((mark) => ({ ...mark, atLeader: n === leader })))
    .sort((a, b) => a.atUs - b.atUs);
}

/**
 * Returns the microseconds from the first timestamp (the request's arrival) to each step of a put,
 * or undefined if a step is missing.
 */
function computeStepTimes([request, ...marks]: readonly NodeStepTimestamp[]):
  readonly number[] | undefined {
  const times: number[] = [];
  let from = 0;
  for (const { step, atLeader, isBeside = false } of putSteps) {
    const at = marks.findIndex(
      (mark, n) => (isBeside || n >= from) && mark.step === step && mark.atLeader === atLeader,
    );
    const mark = marks[at];
    if (mark === undefined || request === undefined) return undefined;
    times.push(mark.atUs - request.atUs);
    if (!isBeside) from = at;
  }
  return times;
}

export async function tracePut(): Promise<void> {
  requirePrograms({ h2load: 'nghttp2-client' });
  const directory = mkdtempSync(join(tmpdir(), 'quorate-trace-'));
  try {
    const marks = await recordStepTimestamps(directory);
    const reads = marks.flatMap(({ step, atLeader }, at) =>
      step === 'read' && atLeader ? [at] : [],
    );
    const puts = reads
      .map((at, n) => computeStepTimes(marks.slice(at, (reads[n + 1] ?? at) + 1)))
      .filter((times) => times !== undefined);
    printTable(
      [`step, median of ${puts.length} puts`, 'us since the leader read the request'],
      putSteps.map(({ text }, n) => [
        text,
        median(puts.map((times) => times[n] ?? NaN)).toFixed(0),
      ]),
    );
  } finally {
    rmSync(directory, { recursive: true, force: true });
  }
}
