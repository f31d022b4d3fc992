/**
 * The worker thread for the scripts that cannot run on the main thread. It runs one script at a
 * time, and blocks while the main thread answers a call, so a script can call from anywhere.
 */
import { parentPort, receiveMessageOnPort, workerData } from 'node:worker_threads';
import { messageOf } from '../../errors.js';
import {
  LuaInterpreter,
  LuaRun,
  stopwatch,
  suspended,
  type LuaResult,
  type LuaScript,
} from './lua-interpreter.js';
import { LuaAbort, memoryBytesMax, type LuaValue } from './lua-values.js';

export interface ThreadRequest {
  readonly script: LuaScript;
  readonly timeLeftMs: number;
}

/** The main thread's answer to a call. */
export type ThreadReply =
  { readonly kind: 'reply'; readonly value: LuaValue } | { readonly kind: 'abort' };

export type ThreadMessage =
  | LuaResult
  | { readonly kind: 'call'; readonly name: string; readonly values: readonly LuaValue[] }
  | { readonly kind: 'stopped'; readonly reason: string };

if (parentPort === null) throw new Error('this module must run in a worker thread');
const port = parentPort;
/** The main thread increments this shared counter after it has posted a reply. */
const replyCount = workerData as Int32Array;
let interpreter: LuaInterpreter | undefined;

function callMainThread(name: string, values: readonly LuaValue[]): LuaValue {
  const countBefore = Atomics.load(replyCount, 0);
  port.postMessage({ kind: 'call', name, values } satisfies ThreadMessage);
  // The notification of the previous reply may arrive late, and end a wait early.
  while (Atomics.load(replyCount, 0) === countBefore) Atomics.wait(replyCount, 0, countBefore);
  const reply = receiveMessageOnPort(port)?.message as ThreadReply;
  if (reply.kind === 'abort') throw new LuaAbort('its command has failed');
  return reply.value;
}

function runScript({ script, timeLeftMs }: ThreadRequest): ThreadMessage {
  interpreter ??= new LuaInterpreter({
    copiedBytesMax: memoryBytesMax,
    libraryBytesMax: memoryBytesMax,
    isShared: false,
  });
  const run = new LuaRun(script, callMainThread);
  run.deadlineMs = stopwatch.monotonicMs() + timeLeftMs;
  try {
    const result = interpreter.start(run);
    if (result === suspended) throw new Error('a script was suspended in the worker thread');
    return result;
  } catch (cause) {
    return { kind: 'stopped', reason: messageOf(cause) };
  } finally {
    if (!interpreter.isUsable) interpreter = undefined;
  }
}

port.on('message', (request: ThreadRequest) => {
  port.postMessage(runScript(request));
});
