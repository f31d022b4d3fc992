/**
 * Runs units in child processes: a program in its own, and test files in workers that are reused.
 *
 * Invariant: nothing that a unit starts outlives the runner. Each child leads a process group, which is
 * killed when the child exits, or by a watchdog if the runner dies.
 */
import { spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import {
  appendFileSync,
  closeSync,
  mkdirSync,
  openSync,
  readFileSync,
  truncateSync,
  writeFileSync,
} from 'node:fs';
import { delimiter, dirname, join } from 'node:path';
import { text } from 'node:stream/consumers';
import type { Readable } from 'node:stream';
import { Watchdog } from '../../src/testing/watchdog.js';
import { projectRoot } from '../project-root.js';
import type { WorkerReply } from './test-worker.js';
import type { Outcome, ProgramUnit, TestUnit, Unit } from './unit.js';

/** The shell runs the program, and then writes its own and its children's CPU time to descriptor 3. */
const timedShell = [
  '/bin/sh',
  '-c',
  'trap : INT TERM; "$@" 3>&-; code=$?; times >&3; exit $code',
  'sh',
] as const;
const workerArguments = [
  '--unhandled-rejections=strict',
  join(import.meta.dirname, 'test-worker.js'),
] as const;

interface Child {
  readonly process: ChildProcess;
  readonly logFile: string;
  /** Resolves with the exit code, which is 1 after a signal. */
  readonly exited: Promise<number>;
}

interface Worker extends Child {
  /** A worker runs only units with the same environment, because modules read it once. */
  readonly environmentKey: string;
  lastUnit: TestUnit;
}

export interface UnitProcessesOptions {
  readonly logDirectory: string;
  /** A unit that runs longer than this has hung, and is killed. */
  readonly unitMinutesMax: number;
  /** This is called if a worker fails between two files, for example from a timer that the first has left. */
  readonly onLateFailure: (unit: TestUnit, outcome: Outcome) => void;
}

function signalGroup({ process: child }: Child, signal: NodeJS.Signals): void {
  try {
    if (child.pid !== undefined) process.kill(-child.pid, signal);
  } catch (error) {
    // The group has no process any more. macOS reports a group of zombies as EPERM.
    if (!['ESRCH', 'EPERM'].includes((error as NodeJS.ErrnoException).code ?? '')) throw error;
  }
}

/** Adds up the output of the shell's `times`, such as "1m2.50s 0m0.30s". */
function parseTimes(times: string): number {
  return [...times.matchAll(/(\d+)m([\d.,]+)s/g)].reduce(
    (sum, [, minutes, seconds = '']) =>
      sum + 60 * Number(minutes) + Number(seconds.replace(',', '.')),
    0,
  );
}

/** Returns what a worker has printed since the last call. */
function takeOutput({ logFile }: Worker): string {
  const output = readFileSync(logFile, 'utf8');
  truncateSync(logFile);
  return output;
}

export class UnitProcesses {
  private readonly options: UnitProcessesOptions;
  private readonly watchdog = new Watchdog();
  private readonly children = new Set<Child>();
  private readonly idleWorkers = new Set<Worker>();
  private startedWorkers = 0;

  constructor(options: UnitProcessesOptions) {
    this.options = options;
  }

  locateLog({ name }: Pick<Unit, 'name'>): string {
    return join(this.options.logDirectory, `${name}.log`);
  }

  run(unit: Unit): Promise<Outcome> {
    mkdirSync(dirname(this.locateLog(unit)), { recursive: true });
    if (unit.needsWholeMachine === true) this.dismissIdleWorkers();
    return unit.kind === 'program' ? this.runProgram(unit) : this.runTests(unit);
  }

  /** Passes a signal such as Ctrl-C on to all units, so that they can clean up. */
  signal(signal: NodeJS.Signals): void {
    this.idleWorkers.clear();
    for (const child of this.children) signalGroup(child, signal);
  }

  async close(): Promise<void> {
    this.dismissIdleWorkers();
    await Promise.all([...this.children].map((child) => this.limitTime(child, child.exited)));
    this.watchdog.cancel();
  }

  /** The workers exit by themselves, because that is when Node.js writes their coverage. */
  private dismissIdleWorkers(): void {
    for (const worker of this.idleWorkers)
      if (worker.process.connected) worker.process.disconnect();
  }

  private async runProgram(unit: ProgramUnit): Promise<Outcome> {
    const child = this.start([...timedShell, ...unit.command], unit, this.locateLog(unit), 'pipe');
    const times = text(child.process.stdio[3] as Readable);
    const code = await this.limitTime(child, child.exited);
    return {
      code,
      output: readFileSync(child.logFile, 'utf8'),
      cpuSeconds: parseTimes(await times),
    };
  }

  private async runTests(unit: TestUnit): Promise<Outcome> {
    const worker = this.takeWorker(unit);
    const replied = new Promise<WorkerReply>((resolve) => worker.process.once('message', resolve));
    // If the worker has just died, the message is lost, and its exit fails the unit.
    worker.process.send(unit, () => undefined);
    const reply = await this.limitTime(worker, Promise.race([replied, worker.exited]));
    if (typeof reply === 'number')
      appendFileSync(worker.logFile, `\nthe worker exited with code ${reply} during this file\n`);
    const output = takeOutput(worker);
    writeFileSync(this.locateLog(unit), output);
    // A file that has failed may have left anything behind, so its worker runs no other.
    if (typeof reply !== 'number' && reply.code === 0) this.idleWorkers.add(worker);
    else signalGroup(worker, 'SIGKILL');
    return typeof reply === 'number' ? { code: 1, cpuSeconds: 0, output } : { ...reply, output };
  }

  private takeWorker(unit: TestUnit): Worker {
    const environmentKey = JSON.stringify([unit.environment, unit.titles, unit.node]);
    const idle = [...this.idleWorkers].find(
      (worker) => worker.environmentKey === environmentKey && worker.process.connected,
    );
    if (idle !== undefined) {
      this.idleWorkers.delete(idle);
      idle.lastUnit = unit;
      return idle;
    }
    const logFile = this.locateLog({ name: `workers/${process.pid}-${++this.startedWorkers}` });
    mkdirSync(dirname(logFile), { recursive: true });
    const program = unit.node === undefined ? process.execPath : join(unit.node.directory, 'node');
    const child = this.start([program, ...workerArguments], unit, logFile, 'ipc');
    const worker: Worker = { ...child, environmentKey, lastUnit: unit };
    void worker.exited.then((code) => {
      if (this.idleWorkers.delete(worker) && code !== 0)
        this.options.onLateFailure(worker.lastUnit, {
          code,
          cpuSeconds: 0,
          output: takeOutput(worker),
        });
    });
    return worker;
  }

  private start(
    [program, ...args]: readonly [string, ...string[]],
    { environment, node }: Unit,
    logFile: string,
    channel: 'pipe' | 'ipc',
  ): Child {
    // Unlike a pipe, a file has all output by the time that the child reports its result.
    writeFileSync(logFile, '');
    const log = openSync(logFile, 'a');
    const path = node && { PATH: [node.directory, process.env['PATH']].join(delimiter) };
    const spawned = spawn(program, args, {
      cwd: projectRoot,
      env: { ...process.env, ...environment, ...path },
      stdio: ['ignore', log, log, channel],
      detached: true,
    });
    closeSync(log);
    const exited = once(spawned, 'exit').then(([code]) => {
      signalGroup(child, 'SIGKILL');
      this.children.delete(child);
      this.updateWatchdog();
      return (code as number | null) ?? 1;
    });
    const child: Child = { process: spawned, logFile, exited };
    this.children.add(child);
    this.updateWatchdog();
    return child;
  }

  private updateWatchdog(): void {
    const pids = [...this.children].flatMap((child) => child.process.pid ?? []);
    this.watchdog.watch(pids.map((pid) => -pid));
  }

  private async limitTime<T>(child: Child, ended: Promise<T>): Promise<T> {
    const { unitMinutesMax } = this.options;
    const timer = setTimeout(() => {
      appendFileSync(
        child.logFile,
        `\nkilled, because it has not ended in ${unitMinutesMax} minutes\n`,
      );
      signalGroup(child, 'SIGKILL');
    }, unitMinutesMax * 60_000);
    try {
      return await ended;
    } finally {
      clearTimeout(timer);
    }
  }
}
