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
const scriptMsMax = 5000;
/** A script is not replayed if its recorded calls and replies exceed this size. */
const recordedBytesMax = 8 * MiB;
const replaysMax = 3;

/**
 * The outcome of a request that was lost because another script caused the thread to be terminated.
 */
const lost = { kind: 'lost' } as const;

/**
 * The outcome of a request to the Lua thread. `tookMs` excludes the time spent waiting for earlier
 * requests.
 */
type Outcome = (LuaAnswer & { readonly tookMs: number }) | typeof lost;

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
  private readonly pending: ((outcome: Outcome) => void)[] = [];
  private startedMs = 0;
  private cancel: Cancel | undefined;

  constructor() {
    this.worker.on('message', (answer: LuaAnswer | LuaCrash) => {
      if (answer.kind === 'crashed') this.terminate(answer.reason);
      else {
        this.settleFirst(answer);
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

  send(request: LuaRequest): Promise<Outcome> {
    if (this.isTerminated) return Promise.resolve(lost);
    return new Promise((resolve) => {
      this.pending.push(resolve);
      if (this.pending.length === 1) this.restartTimeout();
      this.worker.postMessage(request);
    });
  }

  private settleFirst(answer: LuaAnswer): void {
    this.pending.shift()?.({ ...answer, tookMs: systemClock.monotonicMs() - this.startedMs });
  }

  private terminate(reason: string): void {
    this.isTerminated = true;
    this.settleFirst({ kind: 'stopped', reason });
    for (const resolve of this.pending.splice(0)) resolve(lost);
    this.restartTimeout();
    void this.worker.terminate();
  }

  /**
   * Restarts the timeout for the next answer. If no request is pending, the worker is unreferenced
   * so that it does not keep the process alive.
   */
  private restartTimeout(): void {
    this.cancel?.();
    this.cancel = undefined;
    const [next] = this.pending;
    if (next === undefined) {
      this.worker.unref();
      return;
    }
    this.worker.ref();
    this.startedMs = systemClock.monotonicMs();
    this.cancel = systemClock.after(scriptMsMax, () => {
      // The check waits until the end of the tick, because the answer may already be queued if the
      // main thread was the one that stalled.
      systemClock.atEndOfTick(() => {
        if (this.pending[0] === next) this.terminate(`no answer within ${scriptMsMax} ms`);
      });
    });
  }
}

let currentThread: LuaThread | undefined;
let runs = 0;

/**
 * Calls `attempt` with the current Lua thread, and retries with a new thread if the old one was
 * terminated meanwhile.
 */
async function withThread(
  attempt: (thread: LuaThread, run: number) => Promise<Outcome>,
): Promise<LuaResult> {
  for (let replays = 0; replays <= replaysMax; replays++) {
    if (currentThread === undefined || currentThread.isTerminated) currentThread = new LuaThread();
    const outcome = await attempt(currentThread, ++runs);
    if (outcome.kind === 'stopped') throw scriptStoppedError(outcome.reason);
    if (outcome.kind === 'value' || outcome.kind === 'error') return outcome;
  }
  throw scriptInterruptedError();
}

/** Returns the syntax error of the code, if it has one. Rejects with KvError. */
export async function compileLua(source: string): Promise<string | undefined> {
  const result = await withThread((thread, run) => thread.send({ kind: 'compile', run, source }));
  return result.kind === 'value' && typeof result.value === 'string' ? result.value : undefined;
}

/** Handles a script's call into the node, such as `redis.call`. A rejection stops the script. */
export type LuaHost = (name: string, values: readonly LuaValue[]) => Promise<LuaValue>;

/** Runs code that `compileLua` has accepted. Rejects with KvError if the script has to be stopped. */
export function runLua(script: LuaScript, host: LuaHost): Promise<LuaResult> {
  const calls = new RecordedCalls(host);
  return withThread(async (thread, run) => {
    calls.rewind();
    let outcome = await thread.send({ kind: 'start', run, script });
    let spentMs = 0;
    while (outcome.kind === 'question') {
      const calledMs = systemClock.monotonicMs();
      let reply: LuaValue;
      try {
        spentMs += outcome.tookMs;
        if (spentMs > scriptMsMax) throw scriptStoppedError(`it took over ${scriptMsMax} ms`);
        reply = await calls.answer(outcome);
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
  private readonly host: LuaHost;
  private readonly calls: { readonly call: readonly LuaValue[]; readonly reply: LuaValue }[] = [];
  private bytes = 0;
  private next = 0;

  constructor(host: LuaHost) {
    this.host = host;
  }

  rewind(): void {
    if (this.bytes > recordedBytesMax) throw scriptInterruptedError();
    this.next = 0;
  }

  async answer({ name, values }: LuaHostCall): Promise<LuaValue> {
    const call = [name, ...values];
    const recorded = this.calls[this.next++];
    if (recorded !== undefined) {
      if (!isDeepStrictEqual(call, recorded.call)) throw scriptInterruptedError();
      return recorded.reply;
    }
    const reply = await this.host(name, values);
    if (this.bytes <= recordedBytesMax) this.bytes += countBytes(call) + countBytes([reply]);
    if (this.bytes <= recordedBytesMax) this.calls.push({ call, reply });
    return reply;
  }

  checkAllReplayed(): void {
    if (this.next < this.calls.length) throw scriptInterruptedError();
  }
}

/** Estimates the memory that values take. */
function countBytes(values: Iterable<LuaValue>): number {
  let bytes = 0;
  for (const value of values) {
    bytes += 32 + (typeof value === 'string' ? value.length : 0);
    if (isTable(value)) bytes += countBytes(value.keys()) + countBytes(value.values());
  }
  return bytes;
}
