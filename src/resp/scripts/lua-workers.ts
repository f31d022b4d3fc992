/**
 * A pool of worker threads for the scripts that cannot run on the main thread. Each thread runs one
 * script at a time (lua-thread.ts).
 *
 * Invariant: a script keeps its thread only while its job needs the result. For example, when a
 * round is interrupted, its script stops at the next check, and not at its own time limit.
 */
import { once } from 'node:events';
import { Worker } from 'node:worker_threads';
import { systemClock } from '../../runtime/clock.js';
import type { Pause } from '../../runtime/time-slice.js';
import { nextTick } from '../../runtime/waits.js';
import type { CallKind, LuaResult, LuaScript } from './lua-interpreter.js';
import type {
  EarlyArgument,
  Stopped,
  ThreadFlags,
  ThreadMessage,
  ThreadReply,
  ThreadRequest,
} from './lua-thread.js';
import { packReply, toBytes, unpackReply, type Steps } from './lua-transfer.js';
import { MiB, toMapKey } from '../../runtime/bytes.js';
import type { Awaitable } from '../../runtime/awaitable.js';
import { bytesPerUnit, cheapStepUnits, WorkMeter } from '../../shard/values/work-meter.js';
import type { Argv } from '../protocol/arguments.js';
import type { Reply } from '../protocol/reply.js';

/**
 * Limits memory use, because each thread's script may reach the Lua memory limit. Further scripts wait
 * for a thread.
 */
export const workerThreadsMax = 4;
/** A running script checks this often whether its job still needs it. */
export const jobCheckMs = 25;

/**
 * Handles a script's call into the node, such as `redis.call`. An exception or a rejection stops
 * the script.
 */
export type HostCallHandler = (kind: CallKind, argv: Argv) => Awaitable<Reply>;

interface WorkerRequest {
  readonly script: LuaScript;
  readonly timeLeftMs: number;
}

const createSharedInteger = (): Int32Array => new Int32Array(new SharedArrayBuffer(4));

class ScriptThread {
  private readonly flags: ThreadFlags = {
    replyCount: createSharedInteger(),
    mustStop: createSharedInteger(),
  };
  /** Undefined until a script needs it, and after it has crashed. */
  private worker: Worker | undefined;

  async run(
    request: WorkerRequest,
    host: HostCallHandler,
    pause: Pause,
  ): Promise<LuaResult | Stopped> {
    const { flags } = this;
    this.worker ??= new Worker(new URL('./lua-thread.js', import.meta.url), { workerData: flags });
    const failures: unknown[] = [];
    Atomics.store(flags.mustStop, 0, 0);
    // The rejection handler must not set `mustStop`, because it may run after the next script has
    // started. So the timer does that.
    const stopChecks = systemClock.every(jobCheckMs, () => {
      if (failures.length > 0) Atomics.store(flags.mustStop, 0, 1);
      else pause().catch((cause: unknown) => failures.push(cause));
    });
    const { worker } = this;
    worker.ref();
    try {
      let [message] = await Promise.all([this.receive(worker), postRequest(worker, request)]);
      while (message.kind === 'call') {
        let reply: ThreadReply = { kind: 'abort' };
        try {
          const value = await host(message.callKind, message.words.map(toBytes));
          reply = { kind: 'reply', value: await runSteps(packReply(value), pause) };
        } catch (cause) {
          failures.push(cause);
        }
        worker.postMessage(reply);
        Atomics.add(flags.replyCount, 0, 1);
        Atomics.notify(flags.replyCount, 0);
        message = await this.receive(worker);
      }
      if (failures.length > 0) throw failures[0];
      if (message.kind !== 'value') return message;
      return { kind: 'value', value: await runSteps(unpackReply(message.value), pause) };
    } finally {
      stopChecks();
      // An idle thread must not keep the process alive.
      worker.unref();
    }
  }

  private receive(worker: Worker): Promise<ThreadMessage> {
    return once(worker, 'message').then(
      ([message]) => message as ThreadMessage,
      (error: Error) => {
        this.worker = undefined;
        return { kind: 'stopped', reason: error.message };
      },
    );
  }
}

/** Sends each long argument in an event-loop tick of its own, because `postMessage` copies it. */
async function postRequest(worker: Worker, request: WorkerRequest): Promise<void> {
  const { keys, args, ...script } = request.script;
  const work = new WorkMeter(() => nextTick(systemClock));
  const words: string[] = [];
  for (const word of keys.concat(args)) {
    const text = toMapKey(word);
    if (work.charge(cheapStepUnits + text.length / bytesPerUnit)) await work.pause();
    words.push(text.length < MiB ? text : '');
    if (text.length < MiB) continue;
    worker.postMessage([words.length - 1, text] satisfies EarlyArgument);
    await work.pause();
  }
  const { timeLeftMs } = request;
  worker.postMessage({ script, words, keyCount: keys.length, timeLeftMs } satisfies ThreadRequest);
}

/** The idle threads form a stack, so that further workers are started only when scripts run concurrently. */
const idleThreads = Array.from({ length: workerThreadsMax }, () => new ScriptThread());
const waitingScripts = new Set<(thread: ScriptThread) => void>();

function waitForThread(pause: Pause): Promise<ScriptThread> {
  return new Promise((resolve, reject) => {
    const leave = (): void => {
      stopChecks();
      waitingScripts.delete(accept);
    };
    const accept = (thread: ScriptThread): void => {
      leave();
      resolve(thread);
    };
    const stopChecks = systemClock.every(jobCheckMs, () => {
      pause().catch((cause: Error) => {
        leave();
        reject(cause);
      });
    });
    waitingScripts.add(accept);
  });
}

/** Runs a script in a worker thread, and answers its calls. Rejects if `host` or `pause` does. */
export async function runInWorker(
  request: WorkerRequest,
  host: HostCallHandler,
  pause: Pause,
): Promise<LuaResult | Stopped> {
  const thread = idleThreads.pop() ?? (await waitForThread(pause));
  try {
    return await thread.run(request, host, pause);
  } finally {
    const [next] = waitingScripts;
    if (next === undefined) idleThreads.push(thread);
    else next(thread);
  }
}

async function runSteps<T>(steps: Steps<T>, pause: Pause): Promise<T> {
  for (let step = steps.next(); ; step = steps.next()) {
    if (step.done === true) return step.value;
    await pause();
  }
}
