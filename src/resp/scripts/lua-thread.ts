/**
 * A worker thread for the scripts that cannot run on the main thread. It runs one script at a
 * time, and blocks while the main thread answers a call, so a script can call from anywhere.
 */
import { parentPort, receiveMessageOnPort, workerData } from 'node:worker_threads';
import { toMapKey } from '../../runtime/bytes.js';
import { messageOf } from '../../runtime/errors.js';
import type { Argv } from '../protocol/arguments.js';
import type { Reply } from '../protocol/reply.js';
import {
  LuaInterpreter,
  LuaRun,
  stopwatch,
  suspended,
  type CallKind,
  type LuaResult,
  type LuaScript,
} from './lua-interpreter.js';
import { LuaAbort, copiedValueBytesMax } from './lua-values.js';
import { packReply, toBytes, unpackReply, type PackedReply, type Steps } from './lua-transfer.js';

export interface ThreadRequest {
  readonly script: Omit<LuaScript, 'keys' | 'args'>;
  /** The keys, followed by the arguments. */
  readonly words: readonly string[];
  readonly keyCount: number;
  readonly timeLeftMs: number;
}

/** A long word is sent before its request, in which an empty string takes its place. */
export type EarlyArgument = [index: number, text: string];

/** The main thread's answer to a call. */
export type ThreadReply =
  { readonly kind: 'reply'; readonly value: PackedReply } | { readonly kind: 'abort' };

export type ThreadMessage =
  | Extract<LuaResult, { kind: 'error' }>
  | { readonly kind: 'value'; readonly value: PackedReply }
  | { readonly kind: 'call'; readonly callKind: CallKind; readonly words: readonly string[] }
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

function callMainThread(callKind: CallKind, argv: Argv): Reply {
  if (Atomics.load(mustStop, 0) === 1) throw new LuaAbort('its job has ended');
  const countBefore = Atomics.load(replyCount, 0);
  port.postMessage({ kind: 'call', callKind, words: argv.map(toMapKey) } satisfies ThreadMessage);
  // The notification of the previous reply may arrive late, and end a wait early.
  while (Atomics.load(replyCount, 0) === countBefore) Atomics.wait(replyCount, 0, countBefore);
  const reply = receiveMessageOnPort(port)?.message as ThreadReply;
  if (reply.kind === 'abort') throw new LuaAbort('its command has failed');
  return runSteps(unpackReply(reply.value));
}

function runSteps<T>(steps: Steps<T>): T {
  for (let step = steps.next(); ; step = steps.next()) if (step.done === true) return step.value;
}

function runScript(script: LuaScript, timeLeftMs: number): ThreadMessage {
  interpreter ??= new LuaInterpreter({
    copiedBytesMax: copiedValueBytesMax,
    libraryBytesMax: copiedValueBytesMax,
    isShared: false,
    mustStop: () => Atomics.load(mustStop, 0) === 1,
  });
  const handleCall = (kind: CallKind, argv: Argv): Reply => {
    const startMs = stopwatch.monotonicMs();
    const reply = callMainThread(kind, argv);
    // The time of a command counts toward the job's budget instead of the script's limit.
    run.deadlineMs += stopwatch.monotonicMs() - startMs;
    return reply;
  };
  const run = new LuaRun(script, { handleCall });
  run.deadlineMs = stopwatch.monotonicMs() + timeLeftMs;
  try {
    const result = interpreter.start(run);
    if (result === suspended) throw new Error('a script was suspended in the worker thread');
    return result.kind === 'value'
      ? { kind: 'value', value: runSteps(packReply(result.value)) }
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
  const words = message.words.map((text, index) => toBytes(earlyArguments.get(index) ?? text));
  earlyArguments.clear();
  const [keys, args] = [words.slice(0, message.keyCount), words.slice(message.keyCount)];
  port.postMessage(runScript({ ...message.script, keys, args }, message.timeLeftMs));
});
