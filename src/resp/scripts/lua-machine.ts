/**
 * Hosts Lua 5.1.5, compiled to WebAssembly, and lets Lua call functions that are written in
 * JavaScript. The build exports only a small part of Lua's C API: it cannot push a number or a C
 * function, nor traverse a table. This file implements those operations by accessing the
 * interpreter's memory directly. No other file knows the layout of Lua's structures (lobject.h and
 * lstate.h, 32-bit pointers).
 *
 * Lua raises an error by throwing a JavaScript exception, which unwinds to the enclosing `pcall`.
 * Code that calls into Lua must not swallow that exception.
 */
import { LuaBuild, type LuaWatchdog } from './lua-build.js';
import {
  isTable,
  LuaAbort,
  LuaError,
  toLuaArray,
  toNumber,
  type LuaTable,
  type LuaValue,
} from './lua-values.js';

/**
 * A `lua_CFunction`, which finds its arguments on the stack of `state`, pushes its results, and
 * returns their number.
 */
export type CFunction = (state: number) => number;

/** Sizes of Lua's structures and offsets of their fields, in bytes. */
const structLayout = {
  value: { size: 16, type: 8 },
  state: { status: 6, top: 8, base: 12, global: 16, frame: 20, callDepth: 52 },
  hook: { mask: 56, interval: 60, countdown: 64, function: 68 },
  frame: { function: 4 },
  global: { allocator: 12, usedBytes: 68 },
  string: { length: 12, bytes: 16 },
  table: { log2Nodes: 7, array: 12, nodes: 16, arrayLength: 28 },
  node: { size: 32, key: 16 },
  closure: { function: 16 },
} as const;

const luaTypeTags = {
  nil: 0,
  boolean: 1,
  number: 3,
  string: 4,
  table: 5,
  function: 6,
  userdata: 7,
};
const luaMultipleResults = -1;
const luaCountHookMask = 8;
const luaYieldStatus = 1;
/** The watchdog is told after every so many Lua instructions. */
const hookSteps = 1000;
/**
 * Each value that is copied out of Lua counts this many bytes of overhead towards the size limit.
 */
const valueOverheadBytes = 32;

/**
 * The limits for copying values out of Lua. A table can refer to one string or table many times, so
 * its copy can be far larger than Lua's memory.
 */
export interface CopyLimits {
  readonly bytesMax: number;
  readonly depthMax: number;
  /** If true, a table that contains itself is copied again and again, down to `depthMax`. */
  readonly followsCycles?: boolean;
}

interface CopyState {
  readonly limits: CopyLimits;
  copiedBytes: number;
  /** The addresses of the tables that enclose the value being copied. */
  readonly parents: number[];
}

export class LuaMachine {
  private readonly build: LuaBuild;
  private readonly watchdog: LuaWatchdog;
  private readonly stringLimits: CopyLimits;
  private readonly mainState: number;
  /**
   * Lua's allocator (`lua_Alloc`). The allocator is used directly, because the build exports
   * `malloc` but no `free`.
   */
  private readonly reallocate: (...values: number[]) => number;
  private readonly substring: CFunction;
  private readonly errorFunctionAddress: number;
  private readonly unpackFunctionAddress: number;
  private readonly tableFactoryAddress: number;
  private readonly jsonNullAddress: number;

  /** `stringBytesMax` limits the strings that `readString` and `readNumber` accept. */
  constructor(stringBytesMax: number, watchdog: LuaWatchdog) {
    this.build = new LuaBuild(watchdog);
    this.watchdog = watchdog;
    this.stringLimits = { bytesMax: stringBytesMax, depthMax: 0 };
    const { api } = this.build;
    const mainState = (this.mainState = api.luaL_newstate());
    this.reallocate = this.build.getFunction(this.readGlobalField(structLayout.global.allocator));
    // The `io` and `os` libraries are not opened, so scripts cannot access files, processes or the
    // clock.
    api.luaopen_base(mainState);
    api.luaopen_table(mainState);
    api.luaopen_string(mainState);
    api.luaopen_math(mainState);
    api.luaopen_debug(mainState);
    api.lua_settop(mainState, 0);
    this.substring = this.getImplementation('string.sub');
    this.errorFunctionAddress = this.evaluateAndRetain('return error');
    this.unpackFunctionAddress = this.evaluateAndRetain('return unpack');
    this.tableFactoryAddress = this.evaluateAndRetain('return function() return {} end');
    // In Redis, `cjson.null` is a null pointer. Some libraries build key names from its text.
    this.jsonNullAddress = this.evaluateAndRetain(`
      cjson = { null = newproxy(true) }
      local metatable = getmetatable(cjson.null)
      metatable.__tostring = function() return 'userdata: (nil)' end
      metatable.__metatable = false
      return cjson.null`);
    this.installCountHook();
  }

  /** Does what `lua_sethook` does. Every coroutine inherits the hook. */
  private installCountHook(): void {
    const { build, mainState, watchdog } = this;
    const { hook } = structLayout;
    const pointer = build.addFunction('lua_Hook', (state) => {
      watchdog.countSteps(hookSteps);
      if (state === mainState || !watchdog.shouldPreempt(this.getCallDepth(state))) return;
      // This is `lua_yield(state, 0)`, which a count hook may call as its last action.
      const { status, base, top } = structLayout.state;
      this.writeUint32(state + base, this.readUint32(state + top));
      build.bytes[state + status] = luaYieldStatus;
    });
    build.bytes[mainState + hook.mask] = luaCountHookMask;
    this.writeUint32(mainState + hook.interval, hookSteps);
    this.writeUint32(mainState + hook.countdown, hookSteps);
    this.writeUint32(mainState + hook.function, pointer);
  }

  /** Runs trusted code, and returns the address of its result, which stays on the stack so that it is never collected. */
  evaluateAndRetain(code: string): number {
    const { mainState } = this;
    const { api } = this.build;
    const address = this.allocateString(code);
    const text = address + structLayout.string.bytes;
    const emptyName = text + code.length;
    const status = api.luaL_loadbuffer(mainState, text, code.length, emptyName);
    this.free(address);
    if (status !== 0 || api.lua_pcall(mainState, 0, 1, 0) !== 0)
      throw new Error(this.readString(mainState, -1));
    return this.readUint32(this.getStackSlotAddress(mainState, -1));
  }

  /** Runs trusted code, and returns the address of its result, which something else keeps alive. */
  private evaluate(code: string): number {
    const address = this.evaluateAndRetain(code);
    this.build.api.lua_settop(this.mainState, -2);
    return address;
  }

  /**
   * Calls a function that `evaluateAndRetain` returned, and returns its results. If it throws, the
   * machine must not be used again. `onPushed` is called once the values are copied into Lua.
   */
  call(
    address: number,
    values: readonly LuaValue[],
    limits: CopyLimits,
    onPushed: () => void,
  ): readonly LuaValue[] {
    const { mainState } = this;
    const { api } = this.build;
    const retainedCount = this.getStackSize(mainState);
    this.pushTaggedValue(mainState, luaTypeTags.function, address);
    this.push(mainState, values);
    onPushed();
    if (api.lua_pcall(mainState, values.length, luaMultipleResults, 0) !== 0)
      throw new LuaAbort(this.readString(mainState, -1));
    const results = this.readStack(mainState, limits, retainedCount + 1);
    api.lua_settop(mainState, retainedCount);
    return results;
  }

  /**
   * Defines a global Lua function such as `bit.band`. A LuaError thrown by `body` is raised as an
   * error in Lua.
   */
  define(path: string, body: CFunction): void {
    const [library = '', name] = path.split('.');
    const table = name === undefined ? '' : `${library} = ${library} or {}`;
    // The build cannot create a C function, so this code gets a new C closure from `string.gmatch`.
    // `wrap` then replaces the closure's implementation.
    this.evaluate(`${table} ${path} = string.gmatch('', '')`);
    this.wrap(path, body);
  }

  /**
   * Replaces the implementation of a global C function such as `string.sub`. No call frame is
   * added, so Lua's error messages stay the same.
   */
  wrap(path: string, body: (state: number, original: CFunction) => number): void {
    const original = this.getImplementation(path);
    const pointer = this.build.addFunction('lua_CFunction', (state) => {
      this.watchdog.checkTime();
      try {
        return body(state, original);
      } catch (cause) {
        if (!(cause instanceof LuaError)) throw cause;
        return this.raise(state, cause.message, cause.level);
      }
    });
    this.writeUint32(this.evaluate(`return ${path}`) + structLayout.closure.function, pointer);
  }

  /** Returns the current implementation of a global C function. */
  getImplementation(path: string): CFunction {
    const field = this.evaluate(`return ${path}`) + structLayout.closure.function;
    return this.build.getFunction(this.readUint32(field));
  }

  /** Gives the C closure at one address the implementation of another. */
  copyImplementation(source: number, target: number): void {
    const field = structLayout.closure.function;
    this.writeUint32(target + field, this.readUint32(source + field));
  }

  /** Raises an error like Lua's `error` function. Like `lua_error`, it never returns. */
  raise(state: number, problem: LuaValue, level = 0): number {
    this.pushTaggedValue(state, luaTypeTags.function, this.errorFunctionAddress);
    return this.build.api.lua_call(state, this.push(state, [problem, level]), 0);
  }

  getUsedBytes(): number {
    return this.readGlobalField(structLayout.global.usedBytes);
  }

  /** Returns the number of nested C calls and coroutines around the running function. */
  getCallDepth(state: number): number {
    return this.readUint32(state + structLayout.state.callDepth) & 0xff_ff;
  }

  /** Returns the address of the running function's closure. */
  getRunningFunction(state: number): number {
    const frame = this.readUint32(state + structLayout.state.frame);
    return this.readUint32(this.readUint32(frame + structLayout.frame.function));
  }

  /** Returns the address of the table or function at a stack index, or 0 for any other value. */
  readAddress(state: number, index: number): number {
    if (index > this.getStackSize(state)) return 0;
    const slot = this.getStackSlotAddress(state, index);
    const type = this.readUint32(slot + structLayout.value.type);
    return type === luaTypeTags.table || type === luaTypeTags.function ? this.readUint32(slot) : 0;
  }

  /** Returns the number of values on the stack. */
  getStackSize(state: number): number {
    const { top, base } = structLayout.state;
    return (this.readUint32(state + top) - this.readUint32(state + base)) / structLayout.value.size;
  }

  /** Copies the values on the stack, without calling metamethods. Throws LuaAbort if they are too large. */
  readStack(state: number, limits: CopyLimits, first = 1): readonly LuaValue[] {
    const copyState: CopyState = { limits, copiedBytes: 0, parents: [] };
    const values: LuaValue[] = [];
    for (let index = first, last = this.getStackSize(state); index <= last; index++)
      values.push(this.copyValue(this.getStackSlotAddress(state, index), copyState));
    return values;
  }

  /** Returns the number at a stack index, converting a numeric string as Lua does. */
  readNumber(state: number, index: number): number | undefined {
    if (index > this.getStackSize(state)) return undefined;
    const slot = this.getStackSlotAddress(state, index);
    const isNumber = this.readUint32(slot + structLayout.value.type) === luaTypeTags.number;
    return isNumber ? this.build.doubles[slot >> 3] : toNumber(this.readString(state, index));
  }

  /** Returns the string at a stack index, or '' for any other value. */
  readString(state: number, index: number): string {
    if (index > this.getStackSize(state)) return '';
    const slot = this.getStackSlotAddress(state, index);
    const isString = this.readUint32(slot + structLayout.value.type) === luaTypeTags.string;
    if (!isString) return '';
    // One library function may read thousands of long arguments.
    this.watchdog.checkTime();
    return this.copyString(this.readUint32(slot), {
      limits: this.stringLimits,
      copiedBytes: 0,
      parents: [],
    });
  }

  replaceStackValue(state: number, index: number, value: string | number): void {
    this.push(state, [value]);
    this.build.api.lua_replace(state, index);
  }

  /**
   * Pushes values onto the Lua stack, and returns their number. Callers may pass at most 16 values,
   * because Lua guarantees a C function only 20 free stack slots.
   */
  push(state: number, values: readonly LuaValue[]): number {
    const { api } = this.build;
    // Nested tables are filled iteratively, so that nesting needs no stack space. Each table is
    // already reachable from a pushed value when it is filled.
    const unfilledTables: [address: number, content: LuaTable][] = [];
    for (const value of values) this.pushValue(state, value, unfilledTables);
    for (const [address, content] of unfilledTables) {
      this.pushTaggedValue(state, luaTypeTags.table, address);
      for (const [key, element] of content) {
        this.pushValue(state, key, unfilledTables);
        this.pushValue(state, element, unfilledTables);
        api.lua_settable(state, -3);
      }
      api.lua_settop(state, -2);
    }
    return values.length;
  }

  /** Pushes any number of results of a C function, and returns their number. */
  pushResults(state: number, values: readonly LuaValue[]): number {
    if (values.length <= 16) return this.push(state, values);
    // Lua's `unpack` grows the stack, for which the build exports no function.
    this.build.api.lua_settop(state, 0);
    this.pushTaggedValue(state, luaTypeTags.function, this.unpackFunctionAddress);
    this.build.api.lua_call(
      state,
      this.push(state, [toLuaArray(values), 1, values.length]),
      luaMultipleResults,
    );
    return values.length;
  }

  private pushValue(state: number, value: LuaValue, unfilledTables: [number, LuaTable][]): void {
    if (typeof value === 'string') this.pushString(state, value);
    else if (typeof value === 'number')
      this.build.doubles[this.pushTaggedValue(state, luaTypeTags.number, 0) >> 3] = value;
    else if (typeof value === 'boolean')
      this.pushTaggedValue(state, luaTypeTags.boolean, Number(value));
    else if (value === null)
      this.pushTaggedValue(state, luaTypeTags.userdata, this.jsonNullAddress);
    else if (isTable(value)) {
      this.pushTaggedValue(state, luaTypeTags.function, this.tableFactoryAddress);
      this.build.api.lua_call(state, 0, 1);
      unfilledTables.push([this.readUint32(this.getStackSlotAddress(state, -1)), value]);
    } else this.pushTaggedValue(state, luaTypeTags.nil, 0);
  }

  /** Pushes a raw value with the given type tag, and returns the address of its stack slot. */
  private pushTaggedValue(state: number, type: number, word: number): number {
    const slot = this.readUint32(state + structLayout.state.top);
    this.writeUint32(slot, word);
    this.writeUint32(slot + structLayout.value.type, type);
    this.writeUint32(state + structLayout.state.top, slot + structLayout.value.size);
    return slot;
  }

  private pushString(state: number, text: string): void {
    const { api } = this.build;
    const address = this.allocateString(text);
    if (text.includes('\0')) {
      // `lua_pushstring` stops at a zero byte. Instead, `string.sub` copies the temporary string, in
      // a stack frame that begins with it.
      const base = state + structLayout.state.base;
      const frameBytes = this.getStackSize(state) * structLayout.value.size;
      this.writeUint32(base, this.pushTaggedValue(state, luaTypeTags.string, address));
      this.push(state, [1]);
      this.substring(state);
      api.lua_replace(state, 1);
      api.lua_settop(state, 1);
      this.writeUint32(base, this.readUint32(base) - frameBytes);
    } else api.lua_pushstring(state, address + structLayout.string.bytes);
    this.free(address);
  }

  /**
   * Allocates a temporary string in Lua's layout, and returns its address. Its header has no color,
   * so the garbage collector ignores it.
   */
  private allocateString(text: string): number {
    const { string } = structLayout;
    const address = this.reallocate(0, 0, 0, string.bytes + text.length + 1);
    if (address === 0) throw new LuaAbort('not enough memory');
    for (let at = 0; at < string.length; at += 4) this.writeUint32(address + at, 0);
    this.writeUint32(address + string.length, text.length);
    const { bytes } = this.build;
    const start = address + string.bytes;
    // For a short string, a loop is faster than the call into Node.js.
    if (text.length > 32) bytes.write(text, start, 'latin1');
    else for (let at = 0; at < text.length; at++) bytes[start + at] = text.charCodeAt(at);
    bytes[start + text.length] = 0;
    return address;
  }

  private free(address: number): void {
    this.reallocate(0, address, 0, 0);
  }

  private copyValue(slot: number, copyState: CopyState): LuaValue {
    const type = this.readUint32(slot + structLayout.value.type);
    const word = this.readUint32(slot);
    countCopiedBytes(copyState, valueOverheadBytes);
    switch (type) {
      case luaTypeTags.nil:
        return undefined;
      case luaTypeTags.boolean:
        return word !== 0;
      case luaTypeTags.number:
        return this.build.doubles[slot >> 3];
      case luaTypeTags.string:
        return this.copyString(word, copyState);
      case luaTypeTags.table:
        return this.copyTable(word, copyState);
      case luaTypeTags.userdata:
        return null;
      default:
        return { type: type === luaTypeTags.function ? 'function' : 'thread' };
    }
  }

  private copyString(address: number, copyState: CopyState): string {
    const start = address + structLayout.string.bytes;
    const length = this.readUint32(address + structLayout.string.length);
    countCopiedBytes(copyState, length);
    return this.build.bytes.toString('latin1', start, start + length);
  }

  /**
   * Copies a table in the order of Lua's `next`: first the array part, then the nodes of the hash
   * part.
   */
  private copyTable(address: number, copyState: CopyState): LuaValue {
    const { parents, limits } = copyState;
    const endsCycle = limits.followsCycles !== true && parents.includes(address);
    if (endsCycle || parents.length >= limits.depthMax) return { type: 'table' };
    // A table may have many empty slots, which take time but count nothing towards the size limit.
    this.watchdog.checkTime();
    parents.push(address);
    const table = new Map<LuaValue, LuaValue>();
    const isSet = (slot: number): boolean =>
      this.readUint32(slot + structLayout.value.type) !== luaTypeTags.nil;
    const array = this.readUint32(address + structLayout.table.array);
    for (
      let at = 0, end = this.readUint32(address + structLayout.table.arrayLength);
      at < end;
      at++
    ) {
      const slot = array + at * structLayout.value.size;
      if (isSet(slot)) table.set(at + 1, this.copyValue(slot, copyState));
    }
    const nodes = this.readUint32(address + structLayout.table.nodes);
    for (
      let at = 0, end = 2 ** (this.build.bytes[address + structLayout.table.log2Nodes] ?? 0);
      at < end;
      at++
    ) {
      const node = nodes + at * structLayout.node.size;
      if (isSet(node))
        table.set(
          this.copyValue(node + structLayout.node.key, copyState),
          this.copyValue(node, copyState),
        );
    }
    parents.pop();
    return table;
  }

  /**
   * Returns the address of a Lua stack slot. As in Lua's C API, index 1 is the bottom of the stack
   * and -1 is the top.
   */
  private getStackSlotAddress(state: number, index: number): number {
    const { top, base } = structLayout.state;
    if (index < 0) return this.readUint32(state + top) + index * structLayout.value.size;
    return this.readUint32(state + base) + (index - 1) * structLayout.value.size;
  }

  private readGlobalField(offset: number): number {
    return this.readUint32(this.readUint32(this.mainState + structLayout.state.global) + offset);
  }

  private readUint32(address: number): number {
    return this.build.words[address >> 2] ?? 0;
  }

  private writeUint32(address: number, value: number): void {
    this.build.words[address >> 2] = value;
  }
}

function countCopiedBytes(copyState: CopyState, bytes: number): void {
  copyState.copiedBytes += bytes;
  if (copyState.copiedBytes > copyState.limits.bytesMax)
    throw new LuaAbort(`a value is over the limit of ${copyState.limits.bytesMax} bytes`);
}
