/**
 * Runs scripts in a thread of their own. Their steps are limited, but a single search for a pattern may never end. In the
 * thread of the node it would cost the node its leaderships, and then the next leader, where clients try again.
 *
 * Such a script can only be stopped by ending the thread, which also loses the other scripts that have started in it. Each
 * of those is replayed in a new thread: it runs from its start, and gets the recorded replies of the calls that it had
 * made, so that no command runs twice (D65).
 */
import { isDeepStrictEqual } from 'node:util';
import { Worker } from 'node:worker_threads';
import { MiB } from '../../bytes.js';
import { invalid, KvError } from '../../errors.js';
import { systemClock, type Cancel } from '../../observe/clock.js';
import type {
  LuaAnswer,
  LuaCrash,
  LuaQuestion,
  LuaRequest,
  LuaResult,
  LuaScript,
} from './lua-thread.js';
import { isTable, type LuaValue } from './lua-values.js';

/** A script holds up all other planned work on its slot. The time that it waits behind other scripts does not count. */
const scriptMsMax = 5000;
/** A script whose calls and replies are larger is not replayed. */
const recordedBytesMax = 8 * MiB;
const replaysMax = 3;

/** The request was lost with its thread, through the fault of another one. */
const lost = { kind: 'lost' } as const;

/** `tookMs` begins when the thread has answered the requests before this one. */
type Outcome = (LuaAnswer & { readonly tookMs: number }) | typeof lost;

/** Nothing of the script counts, as it could not come to its end. */
function stopped(why: string): KvError {
  return invalid(`the script was stopped, and has changed nothing: ${why}`);
}

function interrupted(): KvError {
  return new KvError('the script was interrupted to stop another one, and has changed nothing', {
    code: 'KV_OVERLOADED',
    outcome: 'notApplied',
  });
}

class LuaThread {
  hasEnded = false;
  private readonly worker = new Worker(new URL('./lua-thread.js', import.meta.url));
  /** The thread answers requests in their order, so it is working on the first of these. */
  private readonly pending: ((outcome: Outcome) => void)[] = [];
  private beganMs = 0;
  private cancel: Cancel | undefined;

  constructor() {
    this.worker.on('message', (answer: LuaAnswer | LuaCrash) => {
      if (answer.kind === 'crashed') this.end(answer.reason);
      else {
        this.settleFirst(answer);
        this.watch();
      }
    });
    this.worker.on('error', (error) => {
      this.end(error.message);
    });
    // This request does nothing. It takes the time that the thread needs to start, which no script is to be charged for.
    void this.send({ kind: 'forget', run: 0 });
  }

  send(request: LuaRequest): Promise<Outcome> {
    if (this.hasEnded) return Promise.resolve(lost);
    return new Promise((resolve) => {
      this.pending.push(resolve);
      if (this.pending.length === 1) this.watch();
      this.worker.postMessage(request);
    });
  }

  private settleFirst(answer: LuaAnswer): void {
    this.pending.shift()?.({ ...answer, tookMs: systemClock.monotonicMs() - this.beganMs });
  }

  private end(reason: string): void {
    this.hasEnded = true;
    this.settleFirst({ kind: 'stopped', reason });
    for (const resolve of this.pending.splice(0)) resolve(lost);
    this.watch();
    void this.worker.terminate();
  }

  /** Waits for the next answer, if there is one to come. Otherwise the thread keeps no process alive. */
  private watch(): void {
    this.cancel?.();
    this.cancel = undefined;
    const [next] = this.pending;
    if (next === undefined) {
      this.worker.unref();
      return;
    }
    this.worker.ref();
    this.beganMs = systemClock.monotonicMs();
    this.cancel = systemClock.after(scriptMsMax, () => {
      // The answer may be there already, if it was the node's thread that was held up.
      systemClock.atEndOfTick(() => {
        if (this.pending[0] === next) this.end(`no answer within ${scriptMsMax} ms`);
      });
    });
  }
}

let currentThread: LuaThread | undefined;
let runs = 0;

/** Calls `attempt` again with a new thread whenever it was lost. */
async function withThread(
  attempt: (thread: LuaThread, run: number) => Promise<Outcome>,
): Promise<LuaResult> {
  for (let replays = 0; replays <= replaysMax; replays++) {
    if (currentThread === undefined || currentThread.hasEnded) currentThread = new LuaThread();
    const outcome = await attempt(currentThread, ++runs);
    if (outcome.kind === 'stopped') throw stopped(outcome.reason);
    if (outcome.kind === 'value' || outcome.kind === 'error') return outcome;
  }
  throw interrupted();
}

/** Returns the syntax error of the code, if it has one. Rejects with KvError. */
export async function compileLua(source: string): Promise<string | undefined> {
  const result = await withThread((thread, run) => thread.send({ kind: 'compile', run, source }));
  return result.kind === 'value' && typeof result.value === 'string' ? result.value : undefined;
}

/** Answers what a script asks. A rejection stops the script. */
export type LuaHost = (name: string, values: readonly LuaValue[]) => Promise<LuaValue>;

/** Runs code that `compileLua` has accepted. Rejects with KvError if the script has to be stopped. */
export function runLua(script: LuaScript, host: LuaHost): Promise<LuaResult> {
  const calls = new RecordedCalls(host);
  return withThread(async (thread, run) => {
    calls.rewind();
    let outcome = await thread.send({ kind: 'start', run, script });
    let spentMs = 0;
    while (outcome.kind === 'question') {
      const askedMs = systemClock.monotonicMs();
      let reply: LuaValue;
      try {
        spentMs += outcome.tookMs;
        if (spentMs > scriptMsMax) throw stopped(`it took over ${scriptMsMax} ms`);
        reply = await calls.answer(outcome);
      } catch (problem) {
        await thread.send({ kind: 'forget', run });
        throw problem;
      }
      spentMs += systemClock.monotonicMs() - askedMs;
      outcome = await thread.send({ kind: 'resume', run, reply });
    }
    if (outcome.kind === 'value' || outcome.kind === 'error') calls.checkAllReplayed();
    return outcome;
  });
}

/**
 * The calls of a script with their replies. A replay must make the same calls, and nearly always does, since it has the
 * same seed. It can differ if it depends on the addresses of tables or on the memory in use, and is then given up.
 */
class RecordedCalls {
  private readonly host: LuaHost;
  private readonly calls: { readonly asked: readonly LuaValue[]; readonly reply: LuaValue }[] = [];
  private bytes = 0;
  private next = 0;

  constructor(host: LuaHost) {
    this.host = host;
  }

  rewind(): void {
    if (this.bytes > recordedBytesMax) throw interrupted();
    this.next = 0;
  }

  async answer({ name, values }: LuaQuestion): Promise<LuaValue> {
    const asked = [name, ...values];
    const recorded = this.calls[this.next++];
    if (recorded !== undefined) {
      if (!isDeepStrictEqual(asked, recorded.asked)) throw interrupted();
      return recorded.reply;
    }
    const reply = await this.host(name, values);
    if (this.bytes <= recordedBytesMax) this.bytes += countBytes(asked) + countBytes([reply]);
    if (this.bytes <= recordedBytesMax) this.calls.push({ asked, reply });
    return reply;
  }

  checkAllReplayed(): void {
    if (this.next < this.calls.length) throw interrupted();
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
