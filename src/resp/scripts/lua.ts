/**
 * Runs Lua scripts. A script starts on the main thread, where a `redis.call` costs no thread switch.
 * It may run there only in short slices, because it would otherwise block Raft's heartbeats.
 *
 * A script that handles large values, or computes or waits for longer where Lua cannot yield, is
 * aborted, and starts again in a worker thread. An abort ruins the interpreter, so the scripts that are
 * suspended in it start again too, in a new one on the main thread.
 *
 * Invariant: a script that has called a command never starts again on the same keyspace, which has no
 * undo. Its whole job restarts instead. For example, a script that increments a counter and then
 * calls `setfenv` runs twice, and the counter grows by one.
 */
import { LRUCache } from 'lru-cache';
import type { Awaitable } from '../../runtime/awaitable.js';
import { MiB } from '../../runtime/bytes.js';
import { asError, invalid, KvError } from '../../runtime/errors.js';
import { systemClock } from '../../runtime/clock.js';
import { WrongTypeError } from '../../shard/values/keyspace.js';
import type { Argv } from '../protocol/arguments.js';
import { measureArgv } from '../protocol/command-reader.js';
import { CommandError } from '../protocol/errors.js';
import {
  error,
  estimateReplyBytes,
  nil,
  smallReplyBytesMax,
  type Reply,
} from '../protocol/reply.js';
import {
  LuaInterpreter,
  LuaRun,
  scriptTimeoutMs,
  stopwatch,
  suspended,
  timeoutReason,
  type CallKind,
  type LuaHost,
  type LuaResult,
  type LuaScript,
} from './lua-interpreter.js';
import { requireWithinBudget } from '../../config/job-budget.js';
import { timeSliceMs, type Pause } from '../../runtime/time-slice.js';
import { loadMeteredModule } from './lua-build.js';
import { jobCheckMs, runInWorker, type HostCallHandler } from './lua-workers.js';
import { LuaAbort } from './lua-values.js';

/** After scripts have run for this long, they let the event loop turn at the next opportunity. */
const turnMs = timeSliceMs;
/** A script that offers no such opportunity for this long moves to the worker thread. */
const sliceMsMax = 40;
/**
 * A script that exceeds its time slice gets this grace period once, because the whole process may have
 * been paused.
 */
const graceMs = 10;
/** More keys and arguments would take too long to copy into Lua on the main thread. */
const argumentsMax = 65_536;
/** A script runs in a worker thread if its keys and arguments, or one reply, exceed this size. */
const replyBytesMax = 8 * MiB;
/**
 * A job may restart this often and still run scripts on the main thread. After that, all its scripts
 * take worker threads, which they do not share, so it restarts no more.
 */
export const restartsMax = 4;
const mainThreadOptions = { copiedBytesMax: 4 * MiB, libraryBytesMax: MiB / 4, isShared: true };

export type { HostCallHandler } from './lua-workers.js';

/**
 * The sources of scripts that were aborted on the main thread. They start in the worker thread for
 * a short time only, because the cause may have been a pause of the whole process.
 */
const recentlyAborted = new LRUCache<string, true>({
  ttl: 2000,
  maxSize: 8 * MiB,
  sizeCalculation: (_, source) => source.length + 100,
});

/** How often a job has restarted because a script was aborted, and which scripts were the cause. */
export interface ScriptRestarts {
  readonly count: number;
  /** The sources of the scripts that need a worker thread. */
  readonly workerSources: readonly string[];
}

const noRestarts: ScriptRestarts = { count: 0, workerSources: [] };

/** Makes a job start again on a fresh keyspace. Its next run must pass `restarts` to `runLua`. */
export class ScriptRestartError extends KvError {
  readonly restarts: ScriptRestarts;

  constructor(restarts: ScriptRestarts) {
    super('the script must start again', { code: 'KV_INTERNAL', outcome: 'notApplied' });
    this.restarts = restarts;
  }
}

/** Returns the syntax error of the code, if it has one. Rejects with KvError. */
export async function compileLua(source: string): Promise<string | undefined> {
  const script = { source, keys: [], args: [], seed: 0, isSyntaxCheck: true };
  const result = await runLua(script, () => nil);
  return result.kind === 'error' ? result.text : undefined;
}

/**
 * Runs code that `compileLua` has accepted. Rejects with KvError if the script has to be stopped, and with
 * ScriptRestartError. A CommandError or WrongTypeError of `host` becomes an error reply. A long
 * script calls `pauseJob` at intervals, and ends with its rejection.
 */
export async function runLua(
  script: LuaScript,
  host: HostCallHandler,
  pauseJob: Pause = () => Promise.resolve(),
  earlierRestarts = noRestarts,
): Promise<LuaResult> {
  const { source } = script;
  const startMs = stopwatch.monotonicMs();
  const pause = async (): Promise<void> => {
    requireWithinBudget('milliseconds', Math.floor(stopwatch.monotonicMs() - startMs));
    await pauseJob();
  };
  let restarts = earlierRestarts;
  while (!needsWorker(script, restarts)) {
    const attempt = new MainThreadAttempt(script, host);
    const result = await attempt.run(pause);
    if (result !== undefined) return result;
    const workerSources = restarts.workerSources.concat(attempt.wasAborted ? [source] : []);
    restarts = { count: restarts.count + 1, workerSources };
    if (attempt.hasCalled) throw new ScriptRestartError(restarts);
  }
  const answer: HostCallHandler = async (kind, argv) => {
    try {
      return await host(kind, argv);
    } catch (cause) {
      return toErrorReply(cause);
    }
  };
  try {
    const result = await runInWorker({ script, timeLeftMs: scriptTimeoutMs }, answer, pause);
    if (result.kind === 'stopped') throw scriptStoppedError(result.reason);
    return result;
  } finally {
    if (restarts.workerSources.includes(source)) recentlyAborted.set(source, true);
  }
}

function needsWorker({ source, keys, args }: LuaScript, restarts: ScriptRestarts): boolean {
  return (
    restarts.count > restartsMax ||
    restarts.workerSources.includes(source) ||
    recentlyAborted.has(source) ||
    keys.length + args.length > argumentsMax ||
    measureArgv(keys) + measureArgv(args) > replyBytesMax
  );
}

const isScriptMistake = (cause: unknown): cause is Error =>
  cause instanceof CommandError || cause instanceof WrongTypeError;

/** Converts a command's error, such as WRONGTYPE, to the reply that the script sees. Rethrows any other. */
function toErrorReply(cause: unknown): Reply {
  if (!isScriptMistake(cause)) throw cause;
  return error(cause.message);
}

function scriptStoppedError(reason: string): KvError {
  return invalid(`the script was stopped, and has changed nothing: ${reason}`);
}

let sharedInterpreter: LuaInterpreter | undefined;
/** The time for which scripts have run since the event loop last turned. */
let busyMs = 0;
let nextTurn: Promise<void> | undefined;

function addBusyTime(ms: number): void {
  busyMs += ms;
  nextTurn ??= new Promise((resolve) => {
    systemClock.atEndOfTick(() => {
      [busyMs, nextTurn] = [0, undefined];
      resolve();
    });
  });
}

function countAsBusy<T>(compute: () => T): T {
  const startMs = stopwatch.monotonicMs();
  const result = compute();
  addBusyTime(stopwatch.monotonicMs() - startMs);
  return result;
}

/** Creates the interpreter. Compiling Lua and starting it are both slow, so each gets its own turn. */
async function createSharedInterpreter(): Promise<void> {
  countAsBusy(loadMeteredModule);
  while (isTurnOver()) await nextTurn;
  if (sharedInterpreter?.isUsable !== true)
    sharedInterpreter = countAsBusy(() => new LuaInterpreter(mainThreadOptions));
}

const isTurnOver = (): boolean => busyMs > turnMs;

class MainThreadAttempt implements LuaHost {
  /** True if the script itself cannot run on the main thread. */
  wasAborted = false;
  hasCalled = false;
  private readonly luaRun: LuaRun;
  private readonly host: HostCallHandler;
  /** The time spent in the script, without its calls and the waits for other scripts. */
  private spentMs = 0;
  private sliceStartMs = 0;
  private sliceEndMs = 0;
  /** The reply for which the script is suspended. */
  private reply: Awaitable<Reply> = nil;

  constructor(script: LuaScript, host: HostCallHandler) {
    this.host = host;
    this.luaRun = new LuaRun(script, this);
  }

  /** Resolves to undefined if the script was aborted, or another one has ruined its interpreter. */
  async run(pause: Pause): Promise<LuaResult | undefined> {
    const { luaRun } = this;
    // The interpreter is not reentrant, so a script never starts on the stack of another one's call.
    if (sharedInterpreter?.isRunning === true) await Promise.resolve();
    while (isTurnOver() || sharedInterpreter?.isUsable !== true)
      await (isTurnOver() ? nextTurn : createSharedInterpreter());
    const interpreter = sharedInterpreter;
    let outcome = this.runSlice(interpreter, undefined);
    let checkedMs = this.sliceStartMs;
    try {
      // Even an aborted script waits for its command, which must not outlive the job's run.
      while (outcome === suspended || outcome === undefined) {
        let reply: Reply;
        try {
          reply = await this.reply;
        } catch (cause) {
          reply = toErrorReply(cause);
        }
        if (outcome === undefined) return undefined;
        this.reply = nil;
        // Most commands finish in microtasks, so the event loop has not turned during the wait.
        addBusyTime(stopwatch.monotonicMs() - this.sliceEndMs);
        if (this.spentMs > scriptTimeoutMs) throw scriptStoppedError(timeoutReason);
        if (estimateReplyBytes(reply) > replyBytesMax) return this.markAborted();
        if (this.sliceStartMs - checkedMs > jobCheckMs) {
          checkedMs = this.sliceStartMs;
          await pause();
        }
        while (isTurnOver()) await nextTurn;
        if (!interpreter.isUsable) return undefined;
        outcome = this.runSlice(interpreter, reply);
      }
      return outcome;
    } finally {
      if (outcome === suspended && interpreter.isUsable) interpreter.forget(luaRun);
    }
  }

  /** Starts the script, or resumes it with a reply. Returns undefined if it was aborted. */
  private runSlice(
    interpreter: LuaInterpreter,
    reply: Reply | undefined,
  ): LuaResult | typeof suspended | undefined {
    const { luaRun } = this;
    this.sliceStartMs = stopwatch.monotonicMs();
    luaRun.deadlineMs = this.sliceStartMs + sliceMsMax;
    luaRun.graceMs = graceMs;
    luaRun.preemptionMs = this.sliceStartMs + turnMs;
    try {
      return reply === undefined ? interpreter.start(luaRun) : interpreter.resume(luaRun, reply);
    } catch {
      // If the cause is not a limit of the main thread, it occurs again in the worker thread, which
      // reports it.
      return this.markAborted();
    } finally {
      this.sliceEndMs = stopwatch.monotonicMs();
      this.spentMs += this.sliceEndMs - this.sliceStartMs;
      addBusyTime(this.sliceEndMs - this.sliceStartMs);
    }
  }

  private markAborted(): undefined {
    this.wasAborted = true;
    recentlyAborted.set(this.luaRun.script.source, true);
    return undefined;
  }

  handleCall(kind: CallKind, argv: Argv, canSuspend: boolean): Reply | typeof suspended {
    this.hasCalled = true;
    // Most scripts end within one turn, far from their time limit, so their calls need not be timed.
    const startMs = this.spentMs > turnMs ? stopwatch.monotonicMs() : undefined;
    const reply = this.callHost(kind, argv);
    if (startMs !== undefined) this.spentMs -= stopwatch.monotonicMs() - startMs;
    if (reply instanceof Promise) {
      this.reply = reply;
      if (canSuspend) return suspended;
      throw new LuaAbort('the script cannot wait here');
    }
    const bytes = estimateReplyBytes(reply);
    if (!canSuspend) {
      if (bytes > replyBytesMax) throw new LuaAbort('the reply is too large');
      this.luaRun.checkTime();
      return reply;
    }
    // A large reply gets a slice of its own.
    if (bytes <= smallReplyBytesMax && stopwatch.monotonicMs() <= this.luaRun.preemptionMs)
      return reply;
    this.reply = reply;
    return suspended;
  }

  /** Returns a failure of the host as a rejection, because it must not unwind through Lua. */
  private callHost(kind: CallKind, argv: Argv): Awaitable<Reply> {
    try {
      return this.host(kind, argv);
    } catch (cause) {
      return isScriptMistake(cause) ? toErrorReply(cause) : Promise.reject(asError(cause));
    }
  }
}
