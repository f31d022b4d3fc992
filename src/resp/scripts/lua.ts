/**
 * Runs Lua scripts in a worker thread. The number of Lua instructions is limited, but a single
 * pattern match may never finish. On the main thread, such a script would block Raft heartbeats, so
 * the node would lose its leaderships. The client's retry would then block the next leader too.
 *
 * A runaway script can be stopped only by terminating the thread, which also aborts the other
 * scripts in flight. Each of those is replayed in a new thread: it restarts from the beginning and
 * receives the recorded replies to its earlier calls, so that no command executes twice (D65).
 */
import { isDeepStrictEqual } from 'node:util';
import { Worker } from 'node:worker_threads';
import { MiB } from '../../bytes.js';
import { invalid, KvError } from '../../errors.js';
import { systemClock, type Cancel } from '../../observe/clock.js';
import type {
  LuaAnswer,
  LuaCrash,
  LuaHostCall,
  LuaRequest,
  LuaResult,
  LuaScript,
} from './lua-thread.js';
import { isTable, type LuaValue } from './lua-values.js';

/**
 * The time limit of one script. A limit is needed because a running script delays all other jobs on
 * its slot. Time spent queued behind other scripts does not count.
 */
const scriptTimeoutMs = 5000;
/** A script is not replayed if its recorded calls and replies exceed this size. */
const recordedBytesMax = 8 * MiB;
const replaysMax = 3;

/**
 * The outcome of a request that was lost because another script caused the thread to be terminated.
 */
const lostOutcome = { kind: 'lost' } as const;

/**
 * The outcome of a request to the Lua thread. `tookMs` excludes the time spent waiting for earlier
 * requests.
 */
type RequestOutcome = (LuaAnswer & { readonly tookMs: number }) | typeof lostOutcome;

/**
 * Creates the error for a script that was stopped before it finished. None of the script's writes
 * are applied.
 */
function scriptStoppedError(reason: string): KvError {
  return invalid(`the script was stopped, and has changed nothing: ${reason}`);
}

function scriptInterruptedError(): KvError {
  return new KvError('the script was interrupted to stop another one, and has changed nothing', {
    code: 'KV_OVERLOADED',
    outcome: 'notApplied',
  });
}

class LuaThread {
  isTerminated = false;
  private readonly worker = new Worker(new URL('./lua-thread.js', import.meta.url));
  /**
   * The callbacks of the requests in flight. The thread answers in order, so it is working on the
   * first request.
   */
  private readonly pendingResolvers: ((outcome: RequestOutcome) => void)[] = [];
  private requestStartedMs = 0;
  private cancelTimeout: Cancel | undefined;

  constructor() {
    this.worker.on('message', (answer: LuaAnswer | LuaCrash) => {
      if (answer.kind === 'crashed') this.terminate(answer.reason);
      else {
        this.resolveOldestRequest(answer);
        this.restartTimeout();
      }
    });
    this.worker.on('error', (error) => {
      this.terminate(error.message);
    });
    // This no-op request absorbs the thread's startup time, so that the time does not count against
    // the first script.
    void this.send({ kind: 'forget', run: 0 });
  }

  send(request: LuaRequest): Promise<RequestOutcome> {
    if (this.isTerminated) return Promise.resolve(lostOutcome);
    return new Promise((resolve) => {
      this.pendingResolvers.push(resolve);
      if (this.pendingResolvers.length === 1) this.restartTimeout();
      this.worker.postMessage(request);
    });
  }

  private resolveOldestRequest(answer: LuaAnswer): void {
    this.pendingResolvers.shift()?.({
      ...answer,
      tookMs: systemClock.monotonicMs() - this.requestStartedMs,
    });
  }

  private terminate(reason: string): void {
    this.isTerminated = true;
    this.resolveOldestRequest({ kind: 'stopped', reason });
    for (const resolve of this.pendingResolvers.splice(0)) resolve(lostOutcome);
    this.restartTimeout();
    void this.worker.terminate();
  }

  /**
   * Restarts the timeout for the next answer. If no request is pending, the worker is unreferenced
   * so that it does not keep the process alive.
   */
  private restartTimeout(): void {
    this.cancelTimeout?.();
    this.cancelTimeout = undefined;
    const [next] = this.pendingResolvers;
    if (next === undefined) {
      this.worker.unref();
      return;
    }
    this.worker.ref();
    this.requestStartedMs = systemClock.monotonicMs();
    this.cancelTimeout = systemClock.after(scriptTimeoutMs, () => {
      // The check waits until the end of the tick, because the answer may already be queued if the
      // main thread was the one that stalled.
      systemClock.atEndOfTick(() => {
        if (this.pendingResolvers[0] === next)
          this.terminate(`no answer within ${scriptTimeoutMs} ms`);
      });
    });
  }
}

let currentThread: LuaThread | undefined;
let lastRunId = 0;

/**
 * Calls `attempt` with the current Lua thread, and retries with a new thread if the old one was
 * terminated meanwhile.
 */
async function runWithThreadRetry(
  attempt: (thread: LuaThread, run: number) => Promise<RequestOutcome>,
): Promise<LuaResult> {
  for (let replays = 0; replays <= replaysMax; replays++) {
    if (currentThread === undefined || currentThread.isTerminated) currentThread = new LuaThread();
    const outcome = await attempt(currentThread, ++lastRunId);
    if (outcome.kind === 'stopped') throw scriptStoppedError(outcome.reason);
    if (outcome.kind === 'value' || outcome.kind === 'error') return outcome;
  }
  throw scriptInterruptedError();
}

/** Returns the syntax error of the code, if it has one. Rejects with KvError. */
export async function compileLua(source: string): Promise<string | undefined> {
  const result = await runWithThreadRetry((thread, run) =>
    thread.send({ kind: 'compile', run, source }),
  );
  return result.kind === 'value' && typeof result.value === 'string' ? result.value : undefined;
}

/** Handles a script's call into the node, such as `redis.call`. A rejection stops the script. */
export type HostCallHandler = (name: string, values: readonly LuaValue[]) => Promise<LuaValue>;

/** Runs code that `compileLua` has accepted. Rejects with KvError if the script has to be stopped. */
export function runLua(script: LuaScript, host: HostCallHandler): Promise<LuaResult> {
  const calls = new RecordedCalls(host);
  return runWithThreadRetry(async (thread, run) => {
    calls.rewind();
    let outcome = await thread.send({ kind: 'start', run, script });
    let spentMs = 0;
    while (outcome.kind === 'question') {
      const calledMs = systemClock.monotonicMs();
      let reply: LuaValue;
      try {
        spentMs += outcome.tookMs;
        if (spentMs > scriptTimeoutMs)
          throw scriptStoppedError(`it took over ${scriptTimeoutMs} ms`);
        reply = await calls.replayOrExecuteCall(outcome);
      } catch (cause) {
        await thread.send({ kind: 'forget', run });
        throw cause;
      }
      spentMs += systemClock.monotonicMs() - calledMs;
      outcome = await thread.send({ kind: 'resume', run, reply });
    }
    if (outcome.kind === 'value' || outcome.kind === 'error') calls.checkAllReplayed();
    return outcome;
  });
}

/**
 * Records a script's calls and their replies, so that the script can be replayed. A replay must
 * make the same calls, and nearly always does because it has the same random seed. A script that
 * depends on table addresses or memory usage may diverge, and its replay is then abandoned.
 */
class RecordedCalls {
  private readonly host: HostCallHandler;
  private readonly calls: { readonly call: readonly LuaValue[]; readonly reply: LuaValue }[] = [];
  private recordedBytes = 0;
  private nextCallIndex = 0;

  constructor(host: HostCallHandler) {
    this.host = host;
  }

  rewind(): void {
    if (this.recordedBytes > recordedBytesMax) throw scriptInterruptedError();
    this.nextCallIndex = 0;
  }

  async replayOrExecuteCall({ name, values }: LuaHostCall): Promise<LuaValue> {
    const call = [name, ...values];
    const recorded = this.calls[this.nextCallIndex++];
    if (recorded !== undefined) {
      if (!isDeepStrictEqual(call, recorded.call)) throw scriptInterruptedError();
      return recorded.reply;
    }
    const reply = await this.host(name, values);
    if (this.recordedBytes <= recordedBytesMax)
      this.recordedBytes += estimateValueBytes(call) + estimateValueBytes([reply]);
    if (this.recordedBytes <= recordedBytesMax) this.calls.push({ call, reply });
    return reply;
  }

  checkAllReplayed(): void {
    if (this.nextCallIndex < this.calls.length) throw scriptInterruptedError();
  }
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
