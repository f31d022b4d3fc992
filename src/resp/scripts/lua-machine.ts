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
import { createRequire } from 'node:module';
import {
  isTable,
  LuaError,
  memoryBytesMax,
  toLuaArray,
  toNumber,
  type LuaTable,
  type LuaValue,
} from './lua-values.js';

/**
 * The exports of the Lua WebAssembly build that this file uses. Pointers are represented as
 * numbers.
 */
interface LuaModule {
  readonly HEAPU8: Uint8Array;
  readonly HEAPU32: Uint32Array;
  readonly HEAPF64: Float64Array;
  /** The raw exports of the WebAssembly instance, under minified names. */
  readonly asm: Readonly<Record<string, unknown>>;
  _luaL_newstate(): number;
  _luaL_loadbuffer(state: number, code: number, bytes: number, name: number): number;
  _lua_call(state: number, values: number, results: number): void;
  _lua_pcall(state: number, values: number, results: number, handler: number): number;
  _lua_settop(state: number, size: number): void;
  _lua_replace(state: number, index: number): void;
  _lua_pushstring(state: number, text: number): void;
  _lua_settable(state: number, index: number): void;
  _luaopen_base(state: number): void;
  _luaopen_table(state: number): void;
  _luaopen_string(state: number): void;
  _luaopen_math(state: number): void;
  _luaopen_debug(state: number): void;
}

/**
 * A `lua_CFunction`, which finds its arguments on the stack of `state`, pushes its results, and
 * returns their number.
 */
export type CFunction = (state: number) => number;

interface WasmMemory {
  readonly buffer: ArrayBuffer;
  grow: (pages: number) => number;
}

/** The WebAssembly function table. A C function pointer is an index into this table. */
interface FunctionTable {
  get(index: number): (...values: number[]) => number;
  set(index: number, value: CFunction): void;
  grow(count: number): number;
}

/** TypeScript declares the WebAssembly global only for browsers. */
declare const WebAssembly: {
  readonly Memory: new () => WasmMemory;
  readonly Table: new () => FunctionTable;
  readonly Module: new (bytes: Uint8Array) => object;
  readonly Instance: new (module: object, imports: object) => { exports: { f: CFunction } };
};

/**
 * A minimal WebAssembly module that imports a JavaScript function and exports it again. A
 * WebAssembly function table rejects plain JavaScript functions, but accepts the exported one.
 */
const functionAdapterModule = new WebAssembly.Module(
  Uint8Array.from(
    [
      [0, 0x61, 0x73, 0x6d, 1, 0, 0, 0], // The magic number and version of a WebAssembly module.
      [1, 6, 1, 0x60, 1, 0x7f, 1, 0x7f], // (type (func (param i32) (result i32)))
      [2, 7, 1, 1, 0x65, 1, 0x66, 0, 0], // (import "e" "f" (func (type 0)))
      [7, 5, 1, 1, 0x66, 0, 0], // (export "f" (func 0))
    ].flat(),
  ),
);

/** Sizes of Lua's structures and offsets of their fields, in bytes. */
const structLayout = {
  value: { size: 16, type: 8 },
  state: { top: 8, base: 12, global: 16 },
  global: { allocator: 12 },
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
const wasmPageBytes = 65_536;
/**
 * Each value that is copied out of Lua counts this many bytes of overhead towards the size limit.
 */
const valueOverheadBytes = 32;

/**
 * Tracks the limits while a value is copied out of Lua. A table can refer to one string or table
 * many times, so its copy can be far larger than Lua's memory.
 */
interface CopyState {
  bytesLeft: number;
  readonly depthMax: number;
  /**
   * The addresses of the tables that enclose the value being copied, which are used to detect
   * cycles.
   */
  readonly parents: number[];
}

const createModule = createRequire(import.meta.url)(
  'lua-wasm-bindings/dist/glue/glue-lua-5.1.5.js',
) as () => LuaModule;

export class LuaMachine {
  private readonly module = createModule();
  private readonly mainState = this.module._luaL_newstate();
  private readonly functionTable = this.findExport(WebAssembly.Table);
  /**
   * Lua's allocator (`lua_Alloc`). The allocator is used directly, because the build exports
   * `malloc` but no `free`.
   */
  private readonly reallocate = this.functionTable.get(
    this.readUint32(
      this.readUint32(this.mainState + structLayout.state.global) + structLayout.global.allocator,
    ),
  );
  private heapView = Buffer.alloc(0);
  private readonly errorFunctionAddress: number;
  private readonly unpackFunctionAddress: number;
  private readonly tableFactoryAddress: number;
  private readonly jsonNullAddress: number;

  constructor() {
    const { module, mainState } = this;
    limitMemoryGrowth(this.findExport(WebAssembly.Memory));
    // The `io` and `os` libraries are not opened, so scripts cannot access files, processes or the
    // clock.
    module._luaopen_base(mainState);
    module._luaopen_table(mainState);
    module._luaopen_string(mainState);
    module._luaopen_math(mainState);
    module._luaopen_debug(mainState);
    module._lua_settop(mainState, 0);
    this.errorFunctionAddress = this.evaluateAndRetain('return error');
    this.unpackFunctionAddress = this.evaluateAndRetain('return unpack');
    this.tableFactoryAddress = this.evaluateAndRetain('return function() return {} end');
    this.jsonNullAddress = this.evaluateAndRetain(
      'cjson = { null = newproxy() } return cjson.null',
    );
  }

  /** Runs trusted code, and returns the address of its result, which stays on the stack so that it is never collected. */
  evaluateAndRetain(code: string): number {
    const { module, mainState } = this;
    this.compileAndPush(mainState, code);
    if (module._lua_pcall(mainState, 0, 1, 0) !== 0)
      throw new Error(this.readString(mainState, -1));
    return this.readUint32(this.getStackSlotAddress(mainState, -1));
  }

  /**
   * Calls a function that `evaluateAndRetain` returned, without arguments, and returns its results.
   * Throws LuaError if the call fails.
   */
  call(address: number, depthMax: number): readonly LuaValue[] {
    const { module, mainState } = this;
    const retainedCount = this.getStackSize(mainState);
    try {
      this.pushTaggedValue(mainState, luaTypeTags.function, address);
      if (module._lua_pcall(mainState, 0, luaMultipleResults, 0) !== 0)
        throw new LuaError(this.readString(mainState, -1));
      return this.readStack(mainState, depthMax, retainedCount + 1);
    } finally {
      module._lua_settop(mainState, retainedCount);
    }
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
    this.evaluateAndRetain(`${table} ${path} = string.gmatch('', '')`);
    this.module._lua_settop(this.mainState, -2);
    this.wrap(path, body);
  }

  /**
   * Replaces the implementation of a global C function such as `string.sub`. No call frame is
   * added, so Lua's error messages stay the same.
   */
  wrap(path: string, body: (state: number, original: CFunction) => number): void {
    const { module, functionTable } = this;
    const field = this.evaluateAndRetain(`return ${path}`) + structLayout.closure.function;
    module._lua_settop(this.mainState, -2);
    const original = functionTable.get(this.readUint32(field));
    const f: CFunction = (state) => {
      try {
        return body(state, original);
      } catch (cause) {
        if (!(cause instanceof LuaError)) throw cause;
        this.pushTaggedValue(state, luaTypeTags.function, this.errorFunctionAddress);
        // Error level 2 adds the line of the script that called the function.
        this.push(state, [cause.message, 2]);
        module._lua_call(state, 2, 0);
        return 0;
      }
    };
    const index = functionTable.grow(1);
    functionTable.set(
      index,
      new WebAssembly.Instance(functionAdapterModule, { e: { f } }).exports.f,
    );
    module.HEAPU32[field >> 2] = index;
  }

  /** Returns the number of values on the stack. */
  getStackSize(state: number): number {
    const { top, base } = structLayout.state;
    return (this.readUint32(state + top) - this.readUint32(state + base)) / structLayout.value.size;
  }

  /** Copies the values on the stack, without calling metamethods. Throws LuaError if they are too large. */
  readStack(state: number, depthMax: number, first = 1): readonly LuaValue[] {
    const copyState: CopyState = { bytesLeft: memoryBytesMax, depthMax, parents: [] };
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
    return isNumber ? this.module.HEAPF64[slot >> 3] : toNumber(this.readString(state, index));
  }

  /** Returns the string at a stack index, or '' for any other value. */
  readString(state: number, index: number): string {
    if (index > this.getStackSize(state)) return '';
    const slot = this.getStackSlotAddress(state, index);
    const isString = this.readUint32(slot + structLayout.value.type) === luaTypeTags.string;
    return isString ? this.copyString(this.readUint32(slot)) : '';
  }

  replaceStackValue(state: number, index: number, value: string | number): void {
    this.push(state, [value]);
    this.module._lua_replace(state, index);
  }

  /**
   * Pushes values onto the Lua stack, and returns their number. Callers may pass at most 16 values,
   * because Lua guarantees a C function only 20 free stack slots.
   */
  push(state: number, values: readonly LuaValue[]): number {
    const { module } = this;
    // Nested tables are filled iteratively, so that nesting needs no stack space. Each table is
    // already reachable from a pushed value when it is filled.
    const unfilledTables: [address: number, content: LuaTable][] = [];
    for (const value of values) this.pushValue(state, value, unfilledTables);
    for (const [address, content] of unfilledTables) {
      this.pushTaggedValue(state, luaTypeTags.table, address);
      for (const [key, element] of content) {
        this.pushValue(state, key, unfilledTables);
        this.pushValue(state, element, unfilledTables);
        module._lua_settable(state, -3);
      }
      module._lua_settop(state, -2);
    }
    return values.length;
  }

  /** Pushes any number of results of a C function, and returns their number. */
  pushResults(state: number, values: readonly LuaValue[]): number {
    if (values.length <= 16) return this.push(state, values);
    // Lua's `unpack` grows the stack, for which the build exports no function.
    this.module._lua_settop(state, 0);
    this.pushTaggedValue(state, luaTypeTags.function, this.unpackFunctionAddress);
    this.module._lua_call(
      state,
      this.push(state, [toLuaArray(values), 1, values.length]),
      luaMultipleResults,
    );
    return values.length;
  }

  private pushValue(state: number, value: LuaValue, unfilledTables: [number, LuaTable][]): void {
    if (typeof value === 'string') this.pushString(state, value);
    else if (typeof value === 'number')
      this.module.HEAPF64[this.pushTaggedValue(state, luaTypeTags.number, 0) >> 3] = value;
    else if (typeof value === 'boolean')
      this.pushTaggedValue(state, luaTypeTags.boolean, Number(value));
    else if (value === null)
      this.pushTaggedValue(state, luaTypeTags.userdata, this.jsonNullAddress);
    else if (isTable(value)) {
      this.pushTaggedValue(state, luaTypeTags.function, this.tableFactoryAddress);
      this.module._lua_call(state, 0, 1);
      unfilledTables.push([this.readUint32(this.getStackSlotAddress(state, -1)), value]);
    } else this.pushTaggedValue(state, luaTypeTags.nil, 0);
  }

  /** Pushes a raw value with the given type tag, and returns the address of its stack slot. */
  private pushTaggedValue(state: number, type: number, word: number): number {
    const { HEAPU32 } = this.module;
    const slot = this.readUint32(state + structLayout.state.top);
    HEAPU32[slot >> 2] = word;
    HEAPU32[(slot + structLayout.value.type) >> 2] = type;
    HEAPU32[(state + structLayout.state.top) >> 2] = slot + structLayout.value.size;
    return slot;
  }

  private pushString(state: number, text: string): void {
    if (text.includes('\0')) {
      // `lua_pushstring` stops at a zero byte, so such a string is loaded as a Lua string literal
      // instead.
      this.compileAndPush(state, `return '${text.replace(/['\\\n\r]/g, escapeCharacter)}'`);
      this.module._lua_call(state, 0, 1);
    } else
      this.withCString(text, (address) => {
        this.module._lua_pushstring(state, address);
      });
  }

  /** Compiles code, and pushes it as a function. */
  private compileAndPush(state: number, code: string): void {
    this.withCString(code, (address) => {
      const emptyName = address + code.length;
      if (this.module._luaL_loadbuffer(state, address, code.length, emptyName) !== 0)
        throw new LuaError(this.readString(state, -1));
    });
  }

  private withCString(text: string, use: (address: number) => void): void {
    const address = this.reallocate(0, 0, 0, text.length + 1);
    if (address === 0) throw new LuaError('not enough memory');
    try {
      const bytes = this.getHeapView();
      bytes[address + bytes.write(text, address, 'latin1')] = 0;
      use(address);
    } finally {
      this.reallocate(0, address, text.length + 1, 0);
    }
  }

  private copyValue(slot: number, copyState: CopyState): LuaValue {
    const [type, word] = [this.readUint32(slot + structLayout.value.type), this.readUint32(slot)];
    copyState.bytesLeft -=
      type === luaTypeTags.string ? this.readUint32(word + structLayout.string.length) : 0;
    copyState.bytesLeft -= valueOverheadBytes;
    if (copyState.bytesLeft < 0)
      throw new LuaError(`a value is over the limit of ${memoryBytesMax} bytes`);
    switch (type) {
      case luaTypeTags.nil:
        return undefined;
      case luaTypeTags.boolean:
        return word !== 0;
      case luaTypeTags.number:
        return this.module.HEAPF64[slot >> 3];
      case luaTypeTags.string:
        return this.copyString(word);
      case luaTypeTags.table:
        return this.copyTable(word, copyState);
      case luaTypeTags.userdata:
        return null;
      default:
        return { type: type === luaTypeTags.function ? 'function' : 'thread' };
    }
  }

  private copyString(address: number): string {
    const start = address + structLayout.string.bytes;
    return this.getHeapView().toString(
      'latin1',
      start,
      start + this.readUint32(address + structLayout.string.length),
    );
  }

  /**
   * Copies a table in the order of Lua's `next`: first the array part, then the nodes of the hash
   * part.
   */
  private copyTable(address: number, copyState: CopyState): LuaValue {
    const { parents, depthMax } = copyState;
    if (parents.length >= depthMax || parents.includes(address)) return { type: 'table' };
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
      let at = 0, end = 2 ** (this.getHeapView()[address + structLayout.table.log2Nodes] ?? 0);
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

  private readUint32(address: number): number {
    return this.module.HEAPU32[address >> 2] ?? 0;
  }

  /**
   * Returns a view of Lua's memory. The view is recreated when needed, because growing the memory
   * detaches it.
   */
  private getHeapView(): Buffer {
    if (this.heapView.length === 0)
      this.heapView = Buffer.from(this.module.HEAPU8.buffer as ArrayBuffer);
    return this.heapView;
  }

  /** Finds an export of the build by its class, because the build has minified the export names. */
  private findExport<T>(kind: new () => T): T {
    const found = Object.values(this.module.asm).find((part): part is T => part instanceof kind);
    if (found === undefined) throw new Error(`the build of Lua exports no ${kind.name}`);
    return found;
  }
}

function escapeCharacter(character: string): string {
  return character === '\r' ? '\\r' : `\\${character}`;
}

/** Caps the growth of Lua's memory. Beyond the limit, a script fails with "not enough memory". */
function limitMemoryGrowth(memory: WasmMemory): void {
  const grow = memory.grow.bind(memory);
  memory.grow = (pages) => {
    if (memory.buffer.byteLength + pages * wasmPageBytes <= memoryBytesMax) return grow(pages);
    throw new RangeError(`the memory of scripts is over its limit of ${memoryBytesMax} bytes`);
  };
}
