/**
 * The worker thread that runs Lua. The thread serves the requests of lua.ts one at a time, each by
 * running a script until the script finishes or calls back into the node.
 */
import { parentPort } from 'node:worker_threads';
import { messageOf } from '../../errors.js';
import { install64BitIntegerWrappers } from './lua-integers.js';
import { jsonDepthMax } from './lua-json.js';
import { libraryFunctions, LibraryState } from './lua-library.js';
import { LuaMachine } from './lua-machine.js';
import { msgpackDepthMax } from './lua-msgpack.js';
import { sandboxPrelude } from './lua-prelude.js';
import { isTable, toLuaArray, LuaArguments, LuaError, type LuaValue } from './lua-values.js';

export interface LuaScript {
  readonly source: string;
  readonly keys: readonly string[];
  readonly args: readonly string[];
  /** A random number in the range [0, 1), which seeds math.random. */
  readonly seed: number;
}

/** A request to the Lua thread. `run` identifies one execution among the scripts in flight. */
export type LuaRequest = { readonly run: number } & (
  | { readonly kind: 'compile'; readonly source: string }
  | { readonly kind: 'start'; readonly script: LuaScript }
  | { readonly kind: 'resume'; readonly reply: LuaValue }
  | { readonly kind: 'forget' }
);

export type LuaResult =
  | { readonly kind: 'value'; readonly value: LuaValue }
  /** The script raised an error. `line` is 0 if the line number is unknown. */
  | { readonly kind: 'error'; readonly text: string; readonly line: number };

/**
 * A script's call into the node, such as `redis.call`. The script is suspended until it receives
 * the reply.
 */
export interface LuaHostCall {
  readonly kind: 'question';
  readonly name: string;
  readonly values: readonly LuaValue[];
}

/**
 * The Lua thread's response to a request: the script finished, called into the node, or was
 * stopped.
 */
export type LuaAnswer =
  LuaResult | LuaHostCall | { readonly kind: 'stopped'; readonly reason: string };

/** The interpreter itself has failed, for example by a stack overflow. Its thread must not be used again. */
export interface LuaCrash {
  readonly kind: 'crashed';
  readonly reason: string;
}

/**
 * Limits the nesting of a script's result, because the node converts and encodes the result
 * recursively.
 */
const resultDepthMax = 200;

class Interpreter {
  private readonly machine = new LuaMachine();
  private readonly libraryStatesByRun = new Map<number, LibraryState>();
  private currentRequest: LuaRequest = { kind: 'forget', run: 0 };
  private readonly requestHandlerAddress: number;

  constructor() {
    const { machine } = this;
    install64BitIntegerWrappers(machine);
    for (const [path, compute] of Object.entries(libraryFunctions)) {
      const name = path.slice(path.indexOf('.') + 1);
      machine.define(path, (stack) => {
        const args = new LuaArguments(
          name,
          machine.readStack(stack, path === 'cmsgpack.pack' ? msgpackDepthMax : jsonDepthMax),
        );
        return machine.pushResults(stack, compute(args, this.getCurrentLibraryState()));
      });
    }
    // The prelude fetches each request by calling these functions, instead of receiving it as
    // arguments. Pushing the values may run out of memory, and Lua can catch that error only inside
    // a protected call.
    machine.define('nextRequest', (stack) =>
      machine.push(stack, [this.currentRequest.kind, this.currentRequest.run]),
    );
    machine.define('receive', (stack) =>
      machine.push(stack, listRequestValues(this.currentRequest)),
    );
    this.requestHandlerAddress = machine.evaluateAndRetain(sandboxPrelude);
  }

  handleRequest(request: LuaRequest): LuaAnswer {
    const { run } = request;
    this.currentRequest = request;
    if (request.kind === 'start')
      this.libraryStatesByRun.set(run, new LibraryState(Math.floor(request.script.seed * 2 ** 31)));
    try {
      const answer = parseAnswer(this.machine.call(this.requestHandlerAddress, resultDepthMax));
      if (answer.kind !== 'question') this.libraryStatesByRun.delete(run);
      return answer;
    } catch (cause) {
      if (!(cause instanceof LuaError) || request.kind === 'forget') throw cause;
      this.handleRequest({ kind: 'forget', run });
      return { kind: 'stopped', reason: cause.message };
    }
  }

  private getCurrentLibraryState(): LibraryState {
    const state = this.libraryStatesByRun.get(this.currentRequest.run);
    if (state === undefined) throw new Error('a library function was called outside a script');
    return state;
  }
}

/** Returns the values of a request that the prelude's `receive` function passes to Lua. */
function listRequestValues(request: LuaRequest): readonly LuaValue[] {
  switch (request.kind) {
    case 'compile':
      return [request.source];
    case 'start':
      return [
        request.script.source,
        toLuaArray(request.script.keys),
        toLuaArray(request.script.args),
      ];
    case 'resume':
      return [request.reply];
    case 'forget':
      return [];
  }
}

function parseAnswer([kind, first, second, third]: readonly LuaValue[]): LuaAnswer {
  if (kind === 'value') return { kind, value: first };
  if (typeof first === 'string') {
    if (kind === 'stopped') return { kind, reason: first };
    if (kind === 'error') return { kind, text: first, line: Number(second) };
    if (kind === 'question' && isTable(third)) {
      const values = Array.from({ length: Number(second) }, (_, at) => third.get(at + 1));
      return { kind, name: first, values };
    }
  }
  throw new Error('the prelude has returned an unknown answer');
}

const interpreter = new Interpreter();
parentPort?.on('message', (request: LuaRequest) => {
  try {
    parentPort?.postMessage(interpreter.handleRequest(request));
  } catch (cause) {
    parentPort?.postMessage({ kind: 'crashed', reason: messageOf(cause) } satisfies LuaCrash);
  }
});
