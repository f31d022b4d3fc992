/**
 * Hosts Lua 5.1.5, compiled to WebAssembly, and lets Lua call functions that are written in
 * JavaScript. The build exports only a small part of Lua's C API: it cannot push a number or a C
 * function, nor traverse a table. This file implements those operations by accessing the
 * interpreter's memory directly. No other file knows the layout of Lua's structures (lobject.h and
 * lstate.h, 32-bit pointers). A *slot* is the address of a value, on a stack or in a table.
 *
 * Lua raises an error by throwing a JavaScript exception, which unwinds to the enclosing `pcall`.
 * Code that calls into Lua must not swallow that exception.
 */
import { LuaBuild, type LuaWatchdog } from './lua-build.js';
import { LuaAbort, LuaError, toNumber } from './lua-values.js';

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
  table: { color: 5, log2Nodes: 7, array: 12, nodes: 16, arrayLength: 28 },
  node: { size: 32, key: 16 },
  closure: { function: 16 },
} as const;

export const luaTypeTags = {
  nil: 0,
  boolean: 1,
  number: 3,
  string: 4,
  table: 5,
  function: 6,
  userdata: 7,
} as const;
const luaMultipleResults = -1;
const luaCountHookMask = 8;
const luaYieldStatus = 1;
/** The watchdog is told after every so many Lua instructions. */
const hookSteps = 1000;
/** The collector has already traversed a table with this color. */
const luaBlackMask = 4;
/** A string up to this length enters Lua through one scratch area, and a longer one through its own. */
export const scratchBytes = 16_384;
/** Up to this length, a loop copies a string faster than a call into Node.js. */
export const loopedBytesMax = 48;

export class LuaMachine {
  private readonly build: LuaBuild;
  readonly watchdog: LuaWatchdog;
  readonly mainState: number;
  private readonly stringBytesMax: number;
  private readonly scratchAddress: number;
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
    this.stringBytesMax = stringBytesMax;
    const { api } = this.build;
    const mainState = (this.mainState = api.luaL_newstate());
    this.reallocate = this.build.getFunction(this.readGlobalField(structLayout.global.allocator));
    this.scratchAddress = this.allocateString(scratchBytes);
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
    const address = this.allocateString(code.length);
    const text = address + structLayout.string.bytes;
    this.build.bytes.write(`${code}\0`, text, 'latin1');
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
   * Calls the trusted function below the arguments on the main stack, and leaves its results there. The call
   * is not protected, because that takes a detour through JavaScript. If it throws, the machine must
   * not be used again.
   */
  call(argumentCount: number, resultCount: number): void {
    this.build.api.lua_call(this.mainState, argumentCount, resultCount);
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
  raise(state: number, message: string, level = 0): number {
    this.pushString(state, message);
    return this.raiseTopValue(state, level);
  }

  raiseTopValue(state: number, level = 0): number {
    this.pushFunction(state, this.errorFunctionAddress);
    this.pushCopy(state, -2);
    this.pushNumber(state, level);
    return this.build.api.lua_call(state, 2, 0);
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
    const type = this.getType(slot);
    return type === luaTypeTags.table || type === luaTypeTags.function ? this.readUint32(slot) : 0;
  }

  /** Returns the number of values on the stack. */
  getStackSize(state: number): number {
    const { top, base } = structLayout.state;
    return (this.readUint32(state + top) - this.readUint32(state + base)) / structLayout.value.size;
  }

  /** Returns the number at a stack index, converting a numeric string as Lua does. */
  readNumber(state: number, index: number): number | undefined {
    if (index > this.getStackSize(state)) return undefined;
    const slot = this.getStackSlotAddress(state, index);
    const isNumber = this.getType(slot) === luaTypeTags.number;
    return isNumber ? this.getNumber(slot) : toNumber(this.readString(state, index));
  }

  /** Returns the string at a stack index, or '' for any other value. */
  readString(state: number, index: number): string {
    if (index > this.getStackSize(state)) return '';
    const slot = this.getStackSlotAddress(state, index);
    if (this.getType(slot) !== luaTypeTags.string) return '';
    // One library function may read thousands of long arguments.
    this.watchdog.checkTime();
    if (this.getLength(slot) > this.stringBytesMax) throw valueTooLargeError(this.stringBytesMax);
    return this.getText(slot);
  }

  replaceStackValue(state: number, index: number, value: string | number): void {
    if (typeof value === 'string') this.pushString(state, value);
    else this.pushNumber(state, value);
    this.build.api.lua_replace(state, index);
  }

  /** Returns the type of the value in a slot. Each of the following methods needs a certain type. */
  getType(slot: number): number {
    return this.readUint32(slot + structLayout.value.type);
  }

  getBoolean(slot: number): boolean {
    return this.readUint32(slot) !== 0;
  }

  getNumber(slot: number): number {
    return this.build.doubles[slot >> 3] ?? 0;
  }

  /** Returns the address of a table or function. */
  getAddress(slot: number): number {
    return this.readUint32(slot);
  }

  /** Returns the length in bytes of the Lua string in `slot`. */
  getLength(slot: number): number {
    return this.readUint32(this.readUint32(slot) + structLayout.string.length);
  }

  /** Copies a string, with one character for each byte. */
  getText(slot: number): string {
    const start = this.readUint32(slot) + structLayout.string.bytes;
    return this.build.bytes.toString('latin1', start, start + this.getLength(slot));
  }

  /** Copies a string. */
  getBytes(slot: number): Buffer {
    const { bytes } = this.build;
    const start = this.readUint32(slot) + structLayout.string.bytes;
    const length = this.getLength(slot);
    const copy = Buffer.allocUnsafe(length);
    if (length > loopedBytesMax) bytes.copy(copy, 0, start, start + length);
    else for (let at = 0; at < length; at++) copy[at] = bytes[start + at] ?? 0;
    return copy;
  }

  /** Returns the value of a string of at most 15 decimal digits, and undefined for any other string. */
  parseDigits(slot: number): number | undefined {
    const start = this.readUint32(slot) + structLayout.string.bytes;
    const length = this.getLength(slot);
    if (length === 0 || length > 15) return undefined;
    let value = 0;
    for (let at = start; at < start + length; at++) {
      const digit = (this.build.bytes[at] ?? 0) - 0x30;
      if (digit < 0 || digit > 9) return undefined;
      value = 10 * value + digit;
    }
    return value;
  }

  /** Returns the slot of an index in a table's array part, or undefined if that part is shorter. */
  findArraySlot(table: number, index: number): number | undefined {
    if (index > this.readUint32(table + structLayout.table.arrayLength)) return undefined;
    return (
      this.readUint32(table + structLayout.table.array) + (index - 1) * structLayout.value.size
    );
  }

  /** Visits the values in a table's array part. In Lua's `next`, they precede those of the hash part. */
  forEachInArrayPart(table: number, visit: (index: number, slot: number) => void): void {
    for (let index = 1; ; index++) {
      const slot = this.findArraySlot(table, index);
      if (slot === undefined) return;
      if (this.getType(slot) !== luaTypeTags.nil) visit(index, slot);
    }
  }

  forEachInHashPart(table: number, visit: (keySlot: number, slot: number) => void): void {
    const { size, key } = structLayout.node;
    const nodes = this.readUint32(table + structLayout.table.nodes);
    const count = 1 << (this.build.bytes[table + structLayout.table.log2Nodes] ?? 0);
    // A table may have many empty nodes, which take time but count nothing towards a size limit.
    if (count > 1) this.watchdog.checkTime();
    for (let node = nodes; node < nodes + count * size; node += size)
      if (this.getType(node) !== luaTypeTags.nil) visit(node + key, node);
  }

  /** Lua guarantees a C function only 20 free stack slots, and a push may need three for a moment. */
  pushNil(state: number): void {
    this.pushTaggedValue(state, luaTypeTags.nil, 0);
  }

  pushBoolean(state: number, value: boolean): void {
    this.pushTaggedValue(state, luaTypeTags.boolean, value ? 1 : 0);
  }

  pushNumber(state: number, value: number): void {
    this.build.doubles[this.pushTaggedValue(state, luaTypeTags.number, 0) >> 3] = value;
  }

  pushFunction(state: number, address: number): void {
    this.pushTaggedValue(state, luaTypeTags.function, address);
  }

  pushJsonNull(state: number): void {
    this.pushTaggedValue(state, luaTypeTags.userdata, this.jsonNullAddress);
  }

  /** Pushes a string that has one character for each byte. */
  pushString(state: number, text: string): void {
    const { length } = text;
    const address = length > scratchBytes ? this.allocateString(length) : this.scratchAddress;
    const { bytes } = this.build;
    const start = address + structLayout.string.bytes;
    if (length > loopedBytesMax) bytes.write(text, start, 'latin1');
    else for (let at = 0; at < length; at++) bytes[start + at] = text.charCodeAt(at);
    this.internString(state, address, length);
  }

  pushBytes(state: number, value: Uint8Array): void {
    const { length } = value;
    const address = length > scratchBytes ? this.allocateString(length) : this.scratchAddress;
    const { bytes } = this.build;
    const start = address + structLayout.string.bytes;
    if (length > loopedBytesMax) bytes.set(value, start);
    else for (let at = 0; at < length; at++) bytes[start + at] = value[at] ?? 0;
    this.internString(state, address, length);
  }

  /**
   * Pushes a new table with room for `length` elements, and returns its address. Its array part gets the
   * size that appending them would reach, because the operator `#` depends on it once there are gaps.
   */
  pushTable(state: number, length = 0): number {
    this.pushFunction(state, this.tableFactoryAddress);
    this.build.api.lua_call(state, 0, 1);
    const table = this.readUint32(this.getStackSlotAddress(state, -1));
    if (length === 0) return table;
    const { size, type } = structLayout.value;
    const capacity = 1 << (32 - Math.clz32(length - 1));
    const array = this.allocate(capacity * size);
    for (let at = 0; at < capacity; at++)
      this.writeUint32(array + at * size + type, luaTypeTags.nil);
    this.writeUint32(table + structLayout.table.array, array);
    this.writeUint32(table + structLayout.table.arrayLength, capacity);
    const global = this.readUint32(state + structLayout.state.global);
    this.writeUint32(global + structLayout.global.usedBytes, this.getUsedBytes() + capacity * size);
    return table;
  }

  /** Pops a value from Lua's stack into `table[index]`. The table must have no metatable, and be reachable for the collector. */
  popElement(state: number, table: number, index: number): void {
    const slot = this.findArraySlot(table, index);
    // A black table needs the collector's write barrier, which only Lua's own functions have.
    const isBlack =
      ((this.build.bytes[table + structLayout.table.color] ?? 0) & luaBlackMask) !== 0;
    if (slot === undefined || isBlack) {
      this.pushTaggedValue(state, luaTypeTags.table, table);
      this.pushNumber(state, index);
      this.pushCopy(state, -3);
      this.build.api.lua_settable(state, -3);
      this.pop(state, 1);
    } else this.copySlot(this.getStackSlotAddress(state, -1), slot);
    this.pop(state, 1);
  }

  /** Pops a value and its key from Lua's stack into a table, which Lua's collector must be able to reach. */
  popField(state: number, table: number): void {
    this.pushTaggedValue(state, luaTypeTags.table, table);
    this.pushCopy(state, -3);
    this.pushCopy(state, -3);
    this.build.api.lua_settable(state, -3);
    this.pop(state, 3);
  }

  pop(state: number, count: number): void {
    const top = state + structLayout.state.top;
    this.writeUint32(top, this.readUint32(top) - count * structLayout.value.size);
  }

  /** Pushes the first elements of the table on top. Only Lua's `unpack` can grow the stack for them. */
  unpackTopTable(state: number, count: number): void {
    this.pushFunction(state, this.unpackFunctionAddress);
    this.pushCopy(state, -2);
    this.pushNumber(state, 1);
    this.pushNumber(state, count);
    this.build.api.lua_call(state, 3, luaMultipleResults);
  }

  /** Pushes a raw value with the given type tag, and returns the address of its stack slot. */
  private pushTaggedValue(state: number, type: number, word: number): number {
    const slot = this.readUint32(state + structLayout.state.top);
    this.writeUint32(slot, word);
    this.writeUint32(slot + structLayout.value.type, type);
    this.writeUint32(state + structLayout.state.top, slot + structLayout.value.size);
    return slot;
  }

  private pushCopy(state: number, index: number): void {
    const source = this.getStackSlotAddress(state, index);
    this.copySlot(source, this.pushTaggedValue(state, luaTypeTags.nil, 0));
  }

  private copySlot(source: number, target: number): void {
    for (let at = 0; at <= structLayout.value.type; at += 4)
      this.writeUint32(target + at, this.readUint32(source + at));
  }

  /**
   * Pushes a copy of a temporary string, and releases that. The build has no `lua_pushlstring`, so
   * `string.sub` makes the copy, in a stack frame that begins with the temporary string.
   */
  private internString(state: number, address: number, length: number): void {
    const base = state + structLayout.state.base;
    const frameBytes = this.getStackSize(state) * structLayout.value.size;
    this.writeUint32(address + structLayout.string.length, length);
    this.writeUint32(base, this.pushTaggedValue(state, luaTypeTags.string, address));
    this.pushNumber(state, 1);
    this.substring(state);
    // The collector may have moved the stack.
    const slot = this.readUint32(base);
    this.copySlot(this.getStackSlotAddress(state, -1), slot);
    this.writeUint32(state + structLayout.state.top, slot + structLayout.value.size);
    this.writeUint32(base, slot - frameBytes);
    if (address !== this.scratchAddress) this.free(address);
  }

  /**
   * Allocates a temporary string in Lua's layout, and returns its address. Its header has no color,
   * so the garbage collector ignores it.
   */
  private allocateString(length: number): number {
    const address = this.allocate(structLayout.string.bytes + length + 1);
    for (let at = 0; at < structLayout.string.bytes; at += 4) this.writeUint32(address + at, 0);
    return address;
  }

  private allocate(bytes: number): number {
    const address = this.reallocate(0, 0, 0, bytes);
    if (address === 0) throw new LuaAbort('not enough memory');
    return address;
  }

  private free(address: number): void {
    this.reallocate(0, address, 0, 0);
  }

  /**
   * Returns the address of a Lua stack slot. As in Lua's C API, index 1 is the bottom of the stack
   * and -1 is the top.
   */
  getStackSlotAddress(state: number, index: number): number {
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

export function valueTooLargeError(bytesMax: number): LuaAbort {
  return new LuaAbort(`a value is over the limit of ${bytesMax} bytes`);
}
