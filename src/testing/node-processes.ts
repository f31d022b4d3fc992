/** Tracks the operating-system processes of a local cluster. A node that exits is never restarted here. */
import { spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { closeSync, openSync } from 'node:fs';
import { Watchdog } from './watchdog.js';

/** A node that has not exited this long after SIGTERM is killed. */
const shutdownMsMax = 10_000;

export interface NodeCommand {
  readonly argv: readonly string[];
  readonly env: NodeJS.ProcessEnv;
  /** The file to which the process's standard error is appended. */
  readonly logFile: string;
  /** If true, the process gets its own process group, so Ctrl-C does not reach it. */
  readonly detached: boolean;
}

/** Creates the processes of nodes. Quorate's own tests use one that reuses processes. */
export interface NodeLauncher {
  launch(command: NodeCommand): ChildProcess;
  /**
   * The cluster calls this for each running node when it stops. The result resolves if the node has
   * closed and its process belongs to the launcher again. It is undefined if the process must exit.
   */
  reclaim?(child: ChildProcess): Promise<void> | undefined;
}

export function spawnNode({ argv, env, logFile, detached }: NodeCommand): ChildProcess {
  const [executable = '', ...args] = argv;
  const log = openSync(logFile, 'a');
  const child = spawn(executable, args, { stdio: ['ignore', 'ignore', log], env, detached });
  closeSync(log);
  return child;
}

/** The exit of a node that the launcher did not stop. */
export interface NodeExit {
  readonly node: number;
  readonly exitCode: number | null;
  readonly signal: NodeJS.Signals | null;
}

interface NodeProcess {
  readonly child: ChildProcess;
  isPaused: boolean;
  /** True once the launcher has signalled the process to exit. */
  isStopping: boolean;
  /** This is set while the launcher takes the process back. It must then get no signal. */
  reclaimed?: Promise<void>;
}

const isAlive = ({ child }: NodeProcess): boolean =>
  child.exitCode === null && child.signalCode === null;

/** Waits for the end of a node, and kills its process if that takes too long. */
async function waitForEnd(child: ChildProcess, ended: Promise<unknown>): Promise<void> {
  const timer = setTimeout(() => child.kill('SIGKILL'), shutdownMsMax);
  await ended;
  clearTimeout(timer);
}

export class NodeProcesses {
  /** Every unexpected exit so far, including those of nodes that have been restarted since. */
  readonly unexpectedExits: NodeExit[] = [];
  private readonly processes = new Map<number, NodeProcess>();
  private readonly allowedToExit = new Set<number>();
  private readonly temporaryDirectory: string | undefined;
  private readonly launcher: NodeLauncher;
  private watchdog: Watchdog | undefined;

  constructor(
    temporaryDirectory: string | undefined,
    launcher: NodeLauncher = { launch: spawnNode },
  ) {
    this.launcher = launcher;
    this.temporaryDirectory = temporaryDirectory;
  }

  /** The nodes that were started and not stopped. Some of them may have crashed. */
  get started(): readonly number[] {
    return [...this.processes].filter(([, { isStopping }]) => !isStopping).map(([node]) => node);
  }

  /** The nodes that have exited by themselves and have not been restarted. */
  get crashed(): readonly NodeExit[] {
    return [...this.processes]
      .filter(([, entry]) => !entry.isStopping && !isAlive(entry))
      .map(([node, { child }]) => ({ node, exitCode: child.exitCode, signal: child.signalCode }));
  }

  start(node: number, command: NodeCommand): ChildProcess {
    if (this.isRunning(node)) throw new Error(`node ${node} is already running`);
    this.watchdog ??= new Watchdog(this.temporaryDirectory);
    const child = this.launcher.launch(command);
    const entry: NodeProcess = { child, isPaused: false, isStopping: false };
    this.processes.set(node, entry);
    this.updateWatchdog();
    child.once('exit', (exitCode, signal) => {
      this.updateWatchdog();
      if (!entry.isStopping && !this.allowedToExit.has(node))
        this.unexpectedExits.push({ node, exitCode, signal });
    });
    return child;
  }

  /** A paused node counts as running. */
  isRunning(node: number): boolean {
    const entry = this.processes.get(node);
    return entry !== undefined && !entry.isStopping && isAlive(entry);
  }

  isPaused(node: number): boolean {
    return this.isRunning(node) && this.processes.get(node)?.isPaused === true;
  }

  pid(node: number): number | undefined {
    const entry = this.processes.get(node);
    return entry?.isStopping === false ? entry.child.pid : undefined;
  }

  /** Sends SIGSTOP or SIGCONT, if the node is running. */
  setPaused(node: number, isPaused: boolean): void {
    const entry = this.processes.get(node);
    if (entry === undefined || !this.isRunning(node)) return;
    entry.isPaused = isPaused;
    entry.child.kill(isPaused ? 'SIGSTOP' : 'SIGCONT');
  }

  allowExit(node: number, isAllowed: boolean): void {
    if (isAllowed) this.allowedToExit.add(node);
    else this.allowedToExit.delete(node);
  }

  /** Resolves when the process has exited. Does nothing if the node has no live process. */
  async stop(node: number, signal: 'SIGTERM' | 'SIGKILL'): Promise<void> {
    const entry = this.processes.get(node);
    if (entry === undefined) return;
    if (entry.reclaimed !== undefined) return entry.reclaimed;
    // A second SIGTERM would interrupt the graceful shutdown that the first one began.
    const isRepeated = entry.isStopping && signal === 'SIGTERM';
    entry.isStopping = true;
    if (!isAlive(entry)) return;
    const { child } = entry;
    const exited = once(child, 'exit');
    if (!isRepeated) child.kill(signal);
    // A paused process handles SIGTERM only after it is resumed.
    if (entry.isPaused) child.kill('SIGCONT');
    await waitForEnd(child, exited);
  }

  async stopAll(signal: 'SIGTERM' | 'SIGKILL'): Promise<void> {
    await Promise.all([...this.processes.keys()].map((node) => this.reclaimOrStop(node, signal)));
    this.watchdog?.cancel();
    this.watchdog = undefined;
  }

  private async reclaimOrStop(node: number, signal: 'SIGTERM' | 'SIGKILL'): Promise<void> {
    const entry = this.processes.get(node);
    const isActive = entry !== undefined && this.isRunning(node) && !entry.isPaused;
    const reclaimed = isActive ? this.launcher.reclaim?.(entry.child) : undefined;
    if (entry === undefined || reclaimed === undefined) return this.stop(node, signal);
    entry.isStopping = true;
    entry.reclaimed = waitForEnd(entry.child, Promise.race([reclaimed, once(entry.child, 'exit')]));
    await entry.reclaimed;
    this.processes.delete(node);
    this.updateWatchdog();
  }

  private updateWatchdog(): void {
    const alive = [...this.processes.values()].filter(isAlive);
    this.watchdog?.watch(alive.flatMap(({ child }) => child.pid ?? []));
  }
}
