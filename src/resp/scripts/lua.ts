/**
 * Runs Lua scripts. A script starts on the main thread, where a `redis.call` costs no thread switch.
 * It may run there only in short slices, because it would otherwise block Raft's heartbeats.
 *
 * A script that computes for longer, handles large values or must wait where Lua cannot yield is
 * aborted, and replayed in a worker thread. It restarts from the beginning and receives the
 * recorded replies to its earlier calls, so that no command executes twice (D65). An abort ruins
 * the interpreter, so the scripts that are suspended in it are replayed too.
 */
import { once } from 'node:events';
import { isDeepStrictEqual } from 'node:util';
import { Worker } from 'node:worker_threads';
import { LRUCache } from 'lru-cache';
import { MiB } from '../../bytes.js';
import { invalid, KvError } from '../../errors.js';
import { systemClock } from '../../observe/clock.js';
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
import type { ThreadMessage, ThreadReply, ThreadRequest } from './lua-thread.js';
import { isTable, LuaAbort, type LuaValue } from './lua-values.js';

/** After scripts have run for this long, they let the event loop turn at the next opportunity. */
const turnMs = 5;
/** A script that offers no such opportunity for this long moves to the worker thread. */
const sliceMsMax = 50;
/** A script moves to the worker thread once its recorded calls and replies exceed this size. */
const recordedBytesMax = 8 * MiB;
const mainThreadOptions = { copiedBytesMax: 4 * MiB, libraryBytesMax: MiB / 4, isShared: true };

/**
 * Handles a script's call into the node, such as `redis.call`. An exception or a rejection stops
 * the script.
 */
export type HostCallHandler = (
  name: string,
  values: readonly LuaValue[],
) => LuaValue | Promise<LuaValue>;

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

/** Runs code that `compileLua` has accepted. Rejects with KvError if the script has to be stopped. */
export async function runLua(script: LuaScript, host: HostCallHandler): Promise<LuaResult> {
  const calls = new RecordedCalls(host);
  const attempt = new MainThreadAttempt(script, calls);
  const result = recentlyAborted.has(script.source) ? undefined : await attempt.run();
  if (result !== undefined) return result;
  try {
    return await runInWorker({ script, timeLeftMs: scriptTimeoutMs - attempt.spentMs }, calls);
  } finally {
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

function getSharedInterpreter(): LuaInterpreter {
  if (sharedInterpreter?.isUsable === true) return sharedInterpreter;
  const startMs = stopwatch.monotonicMs();
  sharedInterpreter = new LuaInterpreter(mainThreadOptions);
  addBusyTime(stopwatch.monotonicMs() - startMs);
  return sharedInterpreter;
}

const isTurnOver = (): boolean => busyMs > turnMs;

class MainThreadAttempt {
  /** The time spent in the script and its calls, without the waits for other scripts. */
  spentMs = 0;
  wasAborted = false;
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

  /** Resolves to undefined if the script must be replayed in the worker thread. */
  async run(): Promise<LuaResult | undefined> {
    const { luaRun } = this;
    // The interpreter is not reentrant, so a script never starts on the stack of another one's call.
    await Promise.resolve();
    while (isTurnOver()) await nextTurn;
    const interpreter = getSharedInterpreter();
    let outcome = this.runSlice(() => interpreter.start(luaRun));
    try {
      while (outcome === suspended) {
        const reply = await this.waitForReply();
        while (isTurnOver()) await nextTurn;
        if (!interpreter.isUsable) return undefined;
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
    this.spentMs += tookMs;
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
    const reply = this.calls.executeAndRecord(name, values);
    this.reply = reply;
    if (reply instanceof Promise) {
      if (canSuspend) return suspended;
      throw new LuaAbort('the script cannot wait here');
    }
    return canSuspend && stopwatch.monotonicMs() - this.sliceStartMs > turnMs ? suspended : reply;
  }
}

/** The worker thread, and the counter with which the main thread wakes it. */
let thread: { readonly worker: Worker; readonly replyCount: Int32Array } | undefined;
/** Settles when the worker thread has finished all scripts that are queued for it. */
let workerQueue: Promise<unknown> = Promise.resolve();

function runInWorker(request: ThreadRequest, calls: RecordedCalls): Promise<LuaResult> {
  const result = workerQueue.then(() => serveWorker(request, calls));
  workerQueue = result.then(
    () => undefined,
    () => undefined,
  );
  return result;
}

function startThread(): NonNullable<typeof thread> {
  const replyCount = new Int32Array(new SharedArrayBuffer(4));
  const worker = new Worker(new URL('./lua-thread.js', import.meta.url), {
    workerData: replyCount,
  });
  return { worker, replyCount };
}

/** Runs a script in the idle worker thread, and answers its calls. */
async function serveWorker(request: ThreadRequest, calls: RecordedCalls): Promise<LuaResult> {
  const { worker, replyCount } = (thread ??= startThread());
  const receive = (): Promise<ThreadMessage> =>
    once(worker, 'message').then(
      ([message]) => message as ThreadMessage,
      (error: Error) => {
        thread = undefined;
        return { kind: 'stopped', reason: error.message };
      },
    );
  const answer = (reply: ThreadReply): Promise<ThreadMessage> => {
    worker.postMessage(reply);
    Atomics.add(replyCount, 0, 1);
    Atomics.notify(replyCount, 0);
    return receive();
  };
  worker.ref();
  try {
    worker.postMessage(request);
    let message = await receive();
    while (message.kind === 'call') {
      try {
        const value = await calls.replayOrExecute(message.name, message.values);
        message = await answer({ kind: 'reply', value });
      } catch (cause) {
        await answer({ kind: 'abort' });
        throw cause;
      }
    }
    if (message.kind === 'stopped') throw scriptStoppedError(message.reason);
    calls.checkAllReplayed();
    return message;
  } finally {
    // An idle thread must not keep the process alive.
    worker.unref();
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
  private readonly host: HostCallHandler;
  private readonly calls: RecordedCall[] = [];
  private recordedBytes = 0;
  private replayedCount = 0;

  constructor(host: HostCallHandler) {
    this.host = host;
  }

  get isFull(): boolean {
    return this.recordedBytes > recordedBytesMax;
  }

  /** Returns an exception of the host as a rejection, because it must not unwind through Lua. */
  executeAndRecord(name: string, values: readonly LuaValue[]): LuaValue | Promise<LuaValue> {
    const record = (reply: LuaValue): LuaValue => {
      this.calls.push({ name, values, reply });
      this.recordedBytes += estimateValueBytes(values) + estimateValueBytes([reply]);
      return reply;
    };
    try {
      const reply = this.host(name, values);
      return reply instanceof Promise ? reply.then(record) : record(reply);
    } catch (cause) {
      return Promise.reject(cause instanceof Error ? cause : new Error(String(cause)));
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
  return new KvError('the script made other calls when it was restarted, and has changed nothing', {
    code: 'KV_OVERLOADED',
    outcome: 'notApplied',
  });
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
