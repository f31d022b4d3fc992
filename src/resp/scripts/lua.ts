/**
 * Runs Lua scripts. A script starts on the main thread, where a `redis.call` costs no thread switch.
 * It may run there only in short slices, because it would otherwise block Raft's heartbeats.
 *
 * A script that handles large values, or computes or waits for longer where Lua cannot yield, is
 * aborted, and replayed in a worker thread. It restarts from the beginning and receives the
 * recorded replies to its earlier calls, so that no command executes twice. An abort ruins
 * the interpreter, so the scripts that are suspended in it are replayed too, in a new one on the main thread.
 */
import { isDeepStrictEqual } from 'node:util';
import { LRUCache } from 'lru-cache';
import { MiB } from '../../runtime/bytes.js';
import { asError, invalid, overloadedError, type KvError } from '../../runtime/errors.js';
import { systemClock } from '../../runtime/clock.js';
import {
  LuaInterpreter,
  LuaRun,
  scriptTimeoutMs,
  stopwatch,
  suspended,
  timeoutReason,
  type LuaResult,
  type LuaScript,
} from './lua-interpreter.js';
import { requireWithinBudget } from '../../config/job-budget.js';
import { timeSliceMs, type Pause } from '../../runtime/time-slice.js';
import { loadMeteredModule } from './lua-build.js';
import { jobCheckMs, runInWorker, type HostCallHandler } from './lua-workers.js';
import { isTable, LuaAbort, type LuaValue } from './lua-values.js';

/** After scripts have run for this long, they let the event loop turn at the next opportunity. */
const turnMs = timeSliceMs;
/** A script that offers no such opportunity for this long moves to the worker thread. */
const sliceMsMax = 40;
/**
 * A script that exceeds its time slice gets this grace period once, because the whole process may have
 * been paused.
 */
const graceMs = 10;
/** A script whose recorded calls and replies exceed this size may have to move to a worker thread. */
const recordedBytesMax = 8 * MiB;
/**
 * A script above `recordedBytesMax` moves to a worker only if all running scripts together have
 * recorded more than this. A single long script can therefore stay on the main thread, where its calls
 * are cheap.
 */
const allRecordedBytesMax = 96 * MiB;
/** More keys and arguments would take too long to copy into Lua on the main thread. */
const argumentsMax = 65_536;
/** A script runs in a worker thread if its arguments, or one call with its reply, exceed this size. */
const replyBytesMax = 8 * MiB;
/**
 * A script restarts when the abort of another one destroys their shared interpreter. After this many
 * restarts, it moves to a worker thread, which it does not share.
 */
const restartsMax = 4;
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

/** Returns the syntax error of the code, if it has one. Rejects with KvError. */
export async function compileLua(source: string): Promise<string | undefined> {
  const script = { source, keys: [], args: [], seed: 0, isSyntaxCheck: true };
  const result = await runLua(script, () => undefined);
  return result.kind === 'error' ? result.text : undefined;
}

/**
 * Runs code that `compileLua` has accepted. Rejects with KvError if the script has to be stopped. A long
 * script calls `pauseJob` at intervals, and ends with its rejection.
 */
export async function runLua(
  script: LuaScript,
  host: HostCallHandler,
  pauseJob: Pause = () => Promise.resolve(),
): Promise<LuaResult> {
  const startMs = stopwatch.monotonicMs();
  const pause = async (): Promise<void> => {
    requireWithinBudget('milliseconds', Math.floor(stopwatch.monotonicMs() - startMs));
    await pauseJob();
  };
  const calls = new RecordedCalls(host);
  let attempt = new MainThreadAttempt(script, calls);
  try {
    const needsWorker =
      recentlyAborted.has(script.source) ||
      script.keys.length + script.args.length > argumentsMax ||
      estimateValueBytes(script.args) > replyBytesMax;
    let result = needsWorker ? undefined : await attempt.run(pause);
    for (let restarts = 0; attempt.hasLostInterpreter && restarts < restartsMax; restarts++) {
      calls.rewind();
      attempt = new MainThreadAttempt(script, calls);
      result = await attempt.run(pause);
    }
    if (result === undefined) {
      calls.rewind();
      const request = { script, timeLeftMs: scriptTimeoutMs - attempt.spentMs };
      const replayed = await runInWorker(request, calls.replayOrExecute.bind(calls), pause);
      if (replayed.kind === 'stopped') throw scriptStoppedError(replayed.reason);
      result = replayed;
    }
    calls.checkAllReplayed();
    return result;
  } finally {
    calls.release();
    if (attempt.wasAborted) recentlyAborted.set(script.source, true);
  }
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

class MainThreadAttempt {
  /** The time spent in the script, without its calls and the waits for other scripts. */
  spentMs = 0;
  wasAborted = false;
  /** True if another script has ruined the interpreter while this one was suspended. */
  hasLostInterpreter = false;
  private readonly luaRun: LuaRun;
  private readonly calls: RecordedCalls;
  private sliceStartMs = 0;
  /** The reply to the latest call. */
  private reply: LuaValue | Promise<LuaValue>;

  constructor(script: LuaScript, calls: RecordedCalls) {
    this.calls = calls;
    this.luaRun = new LuaRun(script, (name, values, canSuspend) =>
      this.handleCall(name, values, canSuspend),
    );
  }

  /** Resolves to undefined if the script must be replayed. */
  async run(pause: Pause): Promise<LuaResult | undefined> {
    const { luaRun } = this;
    // The interpreter is not reentrant, so a script never starts on the stack of another one's call.
    await Promise.resolve();
    while (isTurnOver() || sharedInterpreter?.isUsable !== true)
      await (isTurnOver() ? nextTurn : createSharedInterpreter());
    const interpreter = sharedInterpreter;
    let outcome = this.runSlice(() => interpreter.start(luaRun));
    let checkedMs = this.sliceStartMs;
    try {
      while (outcome === suspended) {
        const reply = await this.waitForReply();
        if (this.sliceStartMs - checkedMs > jobCheckMs) {
          checkedMs = this.sliceStartMs;
          await pause();
        }
        while (isTurnOver()) await nextTurn;
        const isReplyTooLarge = this.calls.lastBytes > replyBytesMax;
        this.hasLostInterpreter = !interpreter.isUsable && !isReplyTooLarge;
        if (!interpreter.isUsable) return undefined;
        if (isReplyTooLarge) {
          interpreter.forget(luaRun);
          return undefined;
        }
        outcome = this.runSlice(() => interpreter.resume(luaRun, reply));
      }
    } catch (cause) {
      if (interpreter.isUsable) interpreter.forget(luaRun);
      throw cause;
    }
    // The replay must not overtake a command that is still executing.
    if (outcome === undefined) await this.waitForReply();
    return outcome;
  }

  private runSlice<T>(execute: () => T): T | undefined {
    this.sliceStartMs = stopwatch.monotonicMs();
    this.luaRun.deadlineMs = this.sliceStartMs + sliceMsMax;
    this.luaRun.graceMs = graceMs;
    this.luaRun.preemptionMs = this.sliceStartMs + turnMs;
    try {
      return execute();
    } catch {
      // If the cause is not a limit of the main thread, it occurs again in the worker thread, which
      // reports it.
      this.wasAborted = true;
      recentlyAborted.set(this.luaRun.script.source, true);
      return undefined;
    } finally {
      const tookMs = stopwatch.monotonicMs() - this.sliceStartMs;
      this.spentMs += tookMs;
      addBusyTime(tookMs);
    }
  }

  private async waitForReply(): Promise<LuaValue> {
    const startMs = stopwatch.monotonicMs();
    const reply = await this.reply;
    const tookMs = stopwatch.monotonicMs() - startMs;
    // Most commands finish in microtasks, so the event loop has not turned during the wait.
    addBusyTime(tookMs);
    if (this.spentMs > scriptTimeoutMs) throw scriptStoppedError(timeoutReason);
    return reply;
  }

  private handleCall(
    name: string,
    values: readonly LuaValue[],
    canSuspend: boolean,
  ): LuaValue | typeof suspended {
    if (this.calls.isFull) throw new LuaAbort('too much to record');
    const startMs = stopwatch.monotonicMs();
    const reply = this.calls.executeAndRecord(name, values);
    const endMs = stopwatch.monotonicMs();
    this.spentMs -= endMs - startMs;
    this.reply = reply;
    if (reply instanceof Promise) {
      if (canSuspend) return suspended;
      throw new LuaAbort('the script cannot wait here');
    }
    return canSuspend && endMs - this.sliceStartMs > turnMs ? suspended : reply;
  }
}

interface RecordedCall {
  readonly name: string;
  readonly values: readonly LuaValue[];
  readonly reply: LuaValue;
}

/**
 * Records a script's calls and their replies, so that the script can be replayed. A replay must
 * make the same calls, and nearly always does because it has the same random seed. A script that
 * depends on table addresses or memory usage may diverge, and its replay is then abandoned.
 */
class RecordedCalls {
  private static allBytes = 0;
  /** The size of the latest call with its reply. */
  lastBytes = 0;
  private readonly host: HostCallHandler;
  private readonly calls: RecordedCall[] = [];
  private recordedBytes = 0;
  private replayedCount = 0;

  constructor(host: HostCallHandler) {
    this.host = host;
  }

  get isFull(): boolean {
    return this.recordedBytes > recordedBytesMax && RecordedCalls.allBytes > allRecordedBytesMax;
  }

  /** Called before the script starts again. */
  rewind(): void {
    this.replayedCount = 0;
  }

  /** Called when the script has ended. */
  release(): void {
    RecordedCalls.allBytes -= this.recordedBytes;
  }

  /** Returns an exception of the host as a rejection, because it must not unwind through Lua. */
  executeAndRecord(name: string, values: readonly LuaValue[]): LuaValue | Promise<LuaValue> {
    const record = (reply: LuaValue): LuaValue => {
      this.replayedCount = this.calls.push({ name, values, reply });
      const bytes = estimateValueBytes(values) + estimateValueBytes([reply]);
      this.lastBytes = bytes;
      this.recordedBytes += bytes;
      RecordedCalls.allBytes += bytes;
      return reply;
    };
    try {
      if (this.replayedCount < this.calls.length) return this.replayOrExecute(name, values);
      const reply = this.host(name, values);
      return reply instanceof Promise ? reply.then(record) : record(reply);
    } catch (cause) {
      return Promise.reject(asError(cause));
    }
  }

  replayOrExecute(name: string, values: readonly LuaValue[]): LuaValue | Promise<LuaValue> {
    const recorded = this.calls[this.replayedCount++];
    if (recorded === undefined) return this.host(name, values);
    if (name !== recorded.name || !isDeepStrictEqual(values, recorded.values))
      throw replayDivergedError();
    return recorded.reply;
  }

  checkAllReplayed(): void {
    if (this.replayedCount < this.calls.length) throw replayDivergedError();
  }
}

function replayDivergedError(): KvError {
  return overloadedError(
    'the script made other calls when it was restarted, and has changed nothing',
  );
}

/** Estimates the memory that values take. */
function estimateValueBytes(values: Iterable<LuaValue>): number {
  let bytes = 0;
  for (const value of values) {
    bytes += 32 + (typeof value === 'string' ? value.length : 0);
    if (isTable(value))
      bytes += estimateValueBytes(value.keys()) + estimateValueBytes(value.values());
  }
  return bytes;
}
