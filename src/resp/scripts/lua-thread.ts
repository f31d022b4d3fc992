/**
 * A worker thread for the scripts that cannot run on the main thread. It runs one script at a
 * time, and blocks while the main thread answers a call, so a script can call from anywhere.
 */
import { parentPort, receiveMessageOnPort, workerData } from 'node:worker_threads';
import { messageOf } from '../../runtime/errors.js';
import {
  LuaInterpreter,
  LuaRun,
  stopwatch,
  suspended,
  type LuaResult,
  type LuaScript,
} from './lua-interpreter.js';
import { LuaAbort, copiedValueBytesMax, type LuaValue } from './lua-values.js';
import { packValue, unpackValue, type PackedValue, type Steps } from './lua-transfer.js';

export interface ThreadRequest {
  readonly script: LuaScript;
  readonly timeLeftMs: number;
}

/** A long argument is sent before its request, in which an empty string takes its place. */
export type EarlyArgument = [index: number, text: string];

/** The main thread's answer to a call. */
export type ThreadReply =
  { readonly kind: 'reply'; readonly value: PackedValue } | { readonly kind: 'abort' };

export type ThreadMessage =
  | Extract<LuaResult, { kind: 'error' }>
  | { readonly kind: 'value'; readonly value: PackedValue }
  | { readonly kind: 'call'; readonly name: string; readonly values: readonly LuaValue[] }
  | Stopped;

export interface Stopped {
  readonly kind: 'stopped';
  readonly reason: string;
}

/** Shared integers, which only the main thread writes. */
export interface ThreadFlags {
  /** Incremented after a reply is posted. */
  readonly replyCount: Int32Array;
  /** 1 if the running script must stop. */
  readonly mustStop: Int32Array;
}

if (parentPort === null) throw new Error('this module must run in a worker thread');
const port = parentPort;
const { replyCount, mustStop } = workerData as ThreadFlags;
let interpreter: LuaInterpreter | undefined;

function callMainThread(name: string, values: readonly LuaValue[]): LuaValue {
  const countBefore = Atomics.load(replyCount, 0);
  port.postMessage({ kind: 'call', name, values } satisfies ThreadMessage);
  // The notification of the previous reply may arrive late, and end a wait early.
  while (Atomics.load(replyCount, 0) === countBefore) Atomics.wait(replyCount, 0, countBefore);
  const reply = receiveMessageOnPort(port)?.message as ThreadReply;
  if (reply.kind === 'abort') throw new LuaAbort('its command has failed');
  return runSteps(unpackValue(reply.value));
}

function runSteps<T>(steps: Steps<T>): T {
  for (let step = steps.next(); ; step = steps.next()) if (step.done === true) return step.value;
}

function runScript({ script, timeLeftMs }: ThreadRequest): ThreadMessage {
  interpreter ??= new LuaInterpreter({
    copiedBytesMax: copiedValueBytesMax,
    libraryBytesMax: copiedValueBytesMax,
    isShared: false,
    mustStop: () => Atomics.load(mustStop, 0) === 1,
  });
  const run = new LuaRun(script, (name, values) => {
    const startMs = stopwatch.monotonicMs();
    const reply = callMainThread(name, values);
    // The time of a command counts toward the job's budget instead of the script's limit.
    run.deadlineMs += stopwatch.monotonicMs() - startMs;
    return reply;
  });
  run.deadlineMs = stopwatch.monotonicMs() + timeLeftMs;
  try {
    const result = interpreter.start(run);
    if (result === suspended) throw new Error('a script was suspended in the worker thread');
    return result.kind === 'value'
      ? { kind: 'value', value: runSteps(packValue(result.value)) }
      : result;
  } catch (cause) {
    return { kind: 'stopped', reason: messageOf(cause) };
  } finally {
    if (!interpreter.isUsable) interpreter = undefined;
  }
}

const earlyArguments = new Map<number, string>();

port.on('message', (message: ThreadRequest | EarlyArgument) => {
  if (Array.isArray(message)) {
    earlyArguments.set(...message);
    return;
  }
  const args = message.script.args.map((text, index) => earlyArguments.get(index) ?? text);
  earlyArguments.clear();
  port.postMessage(runScript({ ...message, script: { ...message.script, args } }));
});
