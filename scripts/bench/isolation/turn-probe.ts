/**
 * A node loads this module with `--import`. It measures the node's event-loop turns in CPU time of the
 * main thread, which other processes do not distort. Each connection to its Unix socket gets the
 * longest turn since the previous connection. Works only on Linux.
 */
import { openSync, readSync } from 'node:fs';
import { Session, type Profiler } from 'node:inspector';
import { createServer } from 'node:net';
import { join } from 'node:path';
import { isMainThread } from 'node:worker_threads';

export interface TurnReport {
  readonly cpuMs: number;
  /** The functions that ran in the turn, with their shares. It is empty without `--profile`. */
  readonly functions: string;
}

interface Turn {
  readonly cpuMs: number;
  readonly startUs: number;
  readonly endUs: number;
}

/** Turns that begin within one interval count as one, so a figure can be this much too high. */
const intervalMs = 4;
const listedShareMin = 0.08;
const noTurn: Turn = { cpuMs: 0, startUs: 0, endUs: 0 };

/** Lists the functions by their share of the turn's samples, including those of their callees. */
function listFunctions(profile: Profiler.Profile, { startUs, endUs }: Turn): string {
  const names = new Map(profile.nodes.map(({ id, callFrame }) => [id, callFrame.functionName]));
  const parents = new Map(
    profile.nodes.flatMap(({ id, children = [] }) => children.map((child) => [child, id] as const)),
  );
  let timeUs = profile.startTime;
  const samples = (profile.samples ?? []).filter((_, n) => {
    timeUs += profile.timeDeltas?.[n] ?? 0;
    return timeUs >= startUs && timeUs <= endUs;
  });
  const counts = new Map<string, number>();
  for (const sample of samples) {
    const stack: string[] = [];
    for (let id = sample; parents.has(id); id = parents.get(id) ?? 0)
      stack.unshift(names.get(id) ?? '');
    for (const name of new Set(stack)) counts.set(name, (counts.get(name) ?? 0) + 1);
  }
  return [...counts]
    .filter(([name, count]) => name !== '' && count >= listedShareMin * samples.length)
    .sort((a, b) => b[1] - a[1])
    .map(([name, count]) => `${name} ${Math.round((100 * count) / samples.length)}%`)
    .join(', ');
}

/** Starts the profiler. The returned function describes a turn, and starts a new profile. */
function startProfiler(): (turn: Turn) => string {
  const session = new Session();
  session.connect();
  session.post('Profiler.enable');
  session.post('Profiler.setSamplingInterval', { interval: 3000 });
  session.post('Profiler.start');
  return (turn) => {
    let functions = '';
    // A session of the same thread answers synchronously.
    session.post('Profiler.stop', (error, result) => {
      functions = error === null ? listFunctions(result.profile, turn) : error.message;
    });
    session.post('Profiler.start');
    return functions;
  };
}

function serveReports(directory: string): void {
  const describeTurn = process.env['BENCH_PROFILE'] === undefined ? undefined : startProfiler();
  const file = openSync('/proc/thread-self/schedstat', 'r');
  const buffer = Buffer.alloc(32);
  let [lastCpuMs, lastUs] = [0, 0];
  let longest = noTurn;
  const endTurn = (): void => {
    const length = readSync(file, buffer, 0, buffer.length, 0);
    const cpuMs = parseInt(buffer.toString('latin1', 0, length)) / 1e6;
    const endUs = Number(process.hrtime.bigint() / 1000n);
    if (cpuMs - lastCpuMs > longest.cpuMs)
      longest = { cpuMs: cpuMs - lastCpuMs, startUs: lastUs, endUs };
    [lastCpuMs, lastUs] = [cpuMs, endUs];
  };
  setInterval(endTurn, intervalMs).unref();
  createServer((socket) => {
    endTurn();
    const report: TurnReport = { cpuMs: longest.cpuMs, functions: describeTurn?.(longest) ?? '' };
    // Exclude the profiler's own work from the next report.
    endTurn();
    longest = noTurn;
    // A reader that has gone must not crash the measured process.
    socket.on('error', () => undefined).end(JSON.stringify(report));
  })
    .listen(join(directory, `${process.pid}.socket`))
    .unref();
}

const socketDirectory = process.env['BENCH_TURNS'];
if (isMainThread && socketDirectory !== undefined) serveReports(socketDirectory);
