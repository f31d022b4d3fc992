/**
 * A Lua interpreter with Redis' libraries, which caches compiled scripts. The main thread and
 * each worker thread have one; lua.ts chooses between them.
 */
import { MiB } from '../../runtime/bytes.js';
import { createStopwatch, systemClock } from '../../runtime/clock.js';
import { install64BitIntegerWrappers } from './lua-integers.js';
import { defaultJsonSettings, jsonDepthMax, type JsonSettings } from './lua-json.js';
import { libraryFunctions, LibraryState } from './lua-library.js';
import { LuaMachine, type CopyLimits } from './lua-machine.js';
import { msgpackDepthMax } from './lua-msgpack.js';
import { sandboxPrelude } from './lua-prelude.js';
import { isTable, LuaAbort, LuaArguments, toLuaArray, type LuaValue } from './lua-values.js';
import { jobBudget } from '../../config/job-budget.js';

export interface LuaScript {
  readonly source: string;
  readonly keys: readonly string[];
  readonly args: readonly string[];
  /** A random number in the range [0, 1), which seeds math.random. */
  readonly seed: number;
  /** The value of `redis.REDIS_VERSION`. A syntax check needs none. */
  readonly redisVersion?: string;
  /** If true, the script is compiled but not run. */
  readonly isSyntaxCheck?: boolean;
}

export type LuaResult =
  | { readonly kind: 'value'; readonly value: LuaValue }
  /** The script raised an error. `line` is 0 if the line number is unknown. */
  | { readonly kind: 'error'; readonly text: string; readonly line: number };

/** Stands for a reply that is not ready, and for the result of the script that waits for it. */
export const suspended = Symbol('suspended');

/**
 * Answers a script's call into the node. It may return `suspended` only if `canSuspend` is true:
 * Lua 5.1 cannot yield inside `pcall`, callbacks, metamethods and iterators.
 */
export type LuaHost = (
  name: string,
  values: readonly LuaValue[],
  canSuspend: boolean,
) => LuaValue | typeof suspended;

export interface InterpreterOptions {
  /** Limits the arguments of a call into the node, and a script's result. */
  readonly copiedBytesMax: number;
  /** Limits the input of a library function in JavaScript, which the loop meter cannot interrupt. */
  readonly libraryBytesMax: number;
  /** Whether other scripts run while one is suspended. */
  readonly isShared: boolean;
  /** Returns true once another thread has asked to abort the running script. */
  readonly mustStop?: () => boolean;
}

/** Limits a script's time outside its commands, because it delays all other jobs on its slot. */
export const scriptTimeoutMs = 5000;
export const timeoutReason = `over the limit of ${scriptTimeoutMs} ms: do less in one script`;
export const stepsMax = 10_000_000;
/**
 * Each call such as `redis.call` raises the script's instruction limit by this much, so that a loop can
 * make as many calls as the job budget allows.
 */
export const stepsPerCall = 200;
/** Limits the nesting of a result, because the node converts and encodes it recursively. */
export const resultDepthMax = 200;
const cachedSourceBytesMax = 2 * MiB;
const uncollectedBytesMax = 16 * MiB;
/** The depth of C calls in a script's own coroutine, outside any callback. */
const scriptCallDepth = 2;

/** The functions of the `redis` table that call into the node, with the name that it receives. */
const hostFunctions = {
  call: 'call',
  pcall: 'call',
  setresp: 'setresp',
  acl_check_cmd: 'acl_check_cmd',
};

export const stopwatch = createStopwatch(systemClock);
let lastId = 0;

/** The state of one execution of a script. */
export class LuaRun {
  readonly id = ++lastId;
  readonly script: LuaScript;
  readonly host: LuaHost;
  readonly library: LibraryState;
  /** The settings of the functions that `cjson.new` has created, by their address. */
  readonly jsonSettingsByFunction = new Map<number, JsonSettings>();
  /** The time on `stopwatch` at which the script is aborted. */
  deadlineMs = 0;
  /**
   * The deadline is extended once by this much, because it may have passed while the whole process was
   * paused.
   */
  graceMs = 0;
  /** The time after which the script is suspended between two instructions, where Lua allows that. */
  preemptionMs = Infinity;
  /**
   * True while the script is suspended by preemption and not by a call, so that it resumes without a
   * reply.
   */
  isPreempted = false;
  steps = 0;
  calls = 0;
  /** Whether an error reply to the current call ends the script. */
  raisesErrors = false;

  constructor(script: LuaScript, host: LuaHost) {
    this.script = script;
    this.host = host;
    this.library = new LibraryState(Math.floor(script.seed * 2 ** 31));
  }
}

const isErrorReply = (reply: LuaValue): boolean => isTable(reply) && reply.has('err');

export class LuaInterpreter {
  /**
   * False after a method has thrown, which leaves Lua's memory in an undefined state, and after a
   * script has changed something that others could see. The interpreter must then be dropped.
   */
  isUsable = true;
  private readonly options: InterpreterOptions;
  private readonly machine: LuaMachine;
  private readonly requestHandlerAddress: number;
  private readonly chunkIdsBySource = new Map<string, number>();
  private redisVersion = '';
  private cachedSourceBytes = 0;
  private currentRun: LuaRun | undefined;

  constructor(options: InterpreterOptions) {
    this.options = options;
    this.machine = new LuaMachine(options.libraryBytesMax, {
      checkTime: this.checkTime,
      shouldPreempt: (callDepth) => {
        const run = this.currentRun;
        if (run === undefined || callDepth !== scriptCallDepth) return false;
        return (run.isPreempted = stopwatch.monotonicMs() > run.preemptionMs);
      },
      countSteps: (steps) => {
        this.countSteps(steps);
      },
    });
    install64BitIntegerWrappers(this.machine);
    this.defineLibraryFunctions();
    this.defineHostFunctions();
    this.protectSharedState();
    this.requestHandlerAddress = this.machine.evaluateAndRetain(sandboxPrelude);
  }

  /** Runs a script until it ends or is suspended. Throws if it has to be aborted. */
  start(run: LuaRun): LuaResult | typeof suspended {
    const { source, keys, args, isSyntaxCheck } = run.script;
    // Lua 5.1 does not collect when memory runs out, so old garbage could make this script fail.
    if (
      this.cachedSourceBytes > cachedSourceBytesMax ||
      this.machine.getUsedBytes() > uncollectedBytesMax
    ) {
      this.chunkIdsBySource.clear();
      this.cachedSourceBytes = 0;
      this.request(run, ['collect']);
    }
    const chunkId = this.chunkIdsBySource.get(source) ?? run.id;
    if (chunkId === run.id) {
      const compiled = this.request(run, ['compile', chunkId, source]);
      if (compiled !== suspended && compiled.kind === 'error') return compiled;
      this.chunkIdsBySource.set(source, chunkId);
      this.cachedSourceBytes += source.length;
    }
    if (isSyntaxCheck === true) return { kind: 'value', value: undefined };
    const { redisVersion = this.redisVersion } = run.script;
    if (redisVersion !== this.redisVersion) this.request(run, ['setVersion', redisVersion]);
    this.redisVersion = redisVersion;
    return this.request(run, ['start', run.id, chunkId, toLuaArray(keys), toLuaArray(args)]);
  }

  /** Continues a suspended script with the reply to its call. Throws if it has to be aborted. */
  resume(run: LuaRun, reply: LuaValue): LuaResult | typeof suspended {
    if (run.isPreempted) {
      run.isPreempted = false;
      return this.request(run, ['resume', run.id]);
    }
    // A suspended script is outside `pcall`, so nothing can catch the error.
    const isFatal = run.raisesErrors && isErrorReply(reply);
    return this.request(run, [isFatal ? 'fail' : 'resume', run.id, reply]);
  }

  /** Frees a suspended script. */
  forget(run: LuaRun): void {
    this.request(undefined, ['forget', run.id]);
  }

  /** Calls one of the prelude's request handlers. */
  private request(
    run: LuaRun | undefined,
    values: readonly LuaValue[],
  ): LuaResult | typeof suspended {
    const startMs = stopwatch.monotonicMs();
    // The time for copying the values into Lua does not count toward the script's deadline. The caller
    // limits their size.
    const begin = (): void => {
      this.currentRun = run;
      if (run !== undefined) run.deadlineMs += stopwatch.monotonicMs() - startMs;
    };
    try {
      const limits = { depthMax: resultDepthMax, bytesMax: this.options.copiedBytesMax };
      const [kind, value, line] = this.machine.call(
        this.requestHandlerAddress,
        values,
        limits,
        begin,
      );
      if (kind === 'suspended') return suspended;
      if (kind === 'error' && typeof value === 'string')
        return { kind, text: value, line: Number(line) };
      return { kind: 'value', value };
    } catch (cause) {
      this.isUsable = false;
      throw cause;
    } finally {
      this.currentRun = undefined;
    }
  }

  private getRun(): LuaRun {
    if (this.currentRun === undefined) throw new Error('a function was called outside a script');
    return this.currentRun;
  }

  private readonly checkTime = (): void => {
    const run = this.currentRun;
    if (run === undefined) return;
    if (this.options.mustStop?.() === true) throw new LuaAbort('its job has ended');
    const nowMs = stopwatch.monotonicMs();
    if (nowMs <= run.deadlineMs) return;
    if (run.graceMs === 0) throw new LuaAbort(timeoutReason);
    [run.deadlineMs, run.graceMs] = [nowMs + run.graceMs, 0];
  };

  private countSteps(steps: number): void {
    if (this.currentRun !== undefined && (this.currentRun.steps += steps) > stepsMax)
      throw new LuaAbort(`over the limit of ${stepsMax} steps: do less in one script`);
  }

  private defineLibraryFunctions(): void {
    const { machine, checkTime } = this;
    const bytesMax = this.options.libraryBytesMax;
    for (const [path, compute] of Object.entries(libraryFunctions)) {
      const name = path.slice(path.indexOf('.') + 1);
      const limits: CopyLimits =
        path === 'cmsgpack.pack'
          ? { bytesMax, depthMax: msgpackDepthMax, followsCycles: true }
          : { bytesMax, depthMax: jsonDepthMax };
      machine.define(path, (state) => {
        const { library, jsonSettingsByFunction } = this.getRun();
        const args = new LuaArguments(name, machine.readStack(state, limits));
        const json = jsonSettingsByFunction.get(machine.getRunningFunction(state)) ?? library.json;
        return machine.pushResults(state, compute(args, { library, json, bytesMax, checkTime }));
      });
    }
    // The arguments are pairs of a new C closure and the cjson function that it becomes a copy of.
    machine.define('copyJsonFunctions', (state) => {
      const settings = { ...defaultJsonSettings };
      for (let index = 1; index < machine.getStackSize(state); index += 2) {
        const copy = machine.readAddress(state, index);
        machine.copyImplementation(machine.readAddress(state, index + 1), copy);
        this.getRun().jsonSettingsByFunction.set(copy, settings);
      }
      return 0;
    });
  }

  private defineHostFunctions(): void {
    const { machine } = this;
    const limits = { depthMax: 0, bytesMax: this.options.copiedBytesMax };
    const yieldCoroutine = machine.getImplementation('coroutine.yield');
    for (const [field, name] of Object.entries(hostFunctions))
      machine.define(`redis.${field}`, (state) => {
        const run = this.getRun();
        if (++run.calls > jobBudget.calls)
          throw new LuaAbort(`over the limit of ${jobBudget.calls} calls: do less in one script`);
        run.steps -= stepsPerCall;
        run.raisesErrors = field !== 'pcall';
        const canSuspend = machine.getCallDepth(state) === scriptCallDepth;
        const reply = run.host(name, machine.readStack(state, limits), canSuspend);
        if (reply === suspended) return yieldCoroutine(state);
        if (run.raisesErrors && isErrorReply(reply)) return machine.raise(state, reply);
        return machine.push(state, [reply]);
      });
    // In Redis a script is not a coroutine, although it is one here.
    machine.wrap('coroutine.yield', (state, original) =>
      machine.getCallDepth(state) === scriptCallDepth
        ? machine.raise(state, 'attempt to yield across metamethod/C-call boundary')
        : original(state),
    );
  }

  /** Guards the functions that could change what all scripts share, despite its metatables. */
  private protectSharedState(): void {
    const { machine } = this;
    const readonlyTables = new Set<number>();
    machine.define('markReadonly', (state) => {
      readonlyTables.add(machine.readAddress(state, 1));
      return 1;
    });
    for (const path of ['rawset', 'setmetatable', 'table.insert'])
      machine.wrap(path, (state, original) =>
        readonlyTables.has(machine.readAddress(state, 1))
          ? machine.raise(state, 'Attempt to modify a readonly table')
          : original(state),
      );
    machine.wrap('setfenv', (state, original) => {
      if (this.options.isShared) throw new LuaAbort('setfenv needs an interpreter of its own');
      this.isUsable = false;
      return original(state);
    });
  }
}
