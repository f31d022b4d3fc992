/** Copies values between Lua's memory and `LuaValue`, for the library functions in JavaScript. */
import { luaTypeTags, valueTooLargeError, type LuaMachine } from './lua-machine.js';
import { isTable, toLuaArray, type LuaTable, type LuaValue } from './lua-values.js';

/** Each value that is copied out of Lua counts this many bytes of overhead towards the size limit. */
export const valueOverheadBytes = 32;
/** The other stack slots that Lua guarantees a C function are needed while values are pushed. */
const pushedValuesMax = 12;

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

/** Keeps one copy within its limits. */
export class CopyBudget {
  private readonly limits: CopyLimits;
  private bytes = 0;
  /** The addresses of the tables that enclose the value being copied. */
  private readonly parents: number[] = [];

  constructor(limits: CopyLimits) {
    this.limits = limits;
  }

  /** Counts the value in a slot, without the content of a table. Throws LuaAbort beyond the limit. */
  count(machine: LuaMachine, slot: number): void {
    const length = machine.getType(slot) === luaTypeTags.string ? machine.getLength(slot) : 0;
    this.bytes += valueOverheadBytes + length;
    if (this.bytes > this.limits.bytesMax) throw valueTooLargeError(this.limits.bytesMax);
  }

  /** Returns false if the table is nested too deeply or contains itself. Otherwise `leave` must follow. */
  enter(table: number): boolean {
    const { parents, limits } = this;
    const endsCycle = limits.followsCycles !== true && parents.includes(table);
    if (endsCycle || parents.length >= limits.depthMax) return false;
    parents.push(table);
    return true;
  }

  leave(): void {
    this.parents.pop();
  }
}

/** Copies the values on the stack, without calling metamethods. Throws LuaAbort if they are too large. */
export function readStack(machine: LuaMachine, state: number, limits: CopyLimits): LuaValue[] {
  const budget = new CopyBudget(limits);
  const values: LuaValue[] = [];
  for (let index = 1, last = machine.getStackSize(state); index <= last; index++)
    values.push(copyValue(machine, machine.getStackSlotAddress(state, index), budget));
  return values;
}

function copyValue(machine: LuaMachine, slot: number, budget: CopyBudget): LuaValue {
  budget.count(machine, slot);
  const type = machine.getType(slot);
  switch (type) {
    case luaTypeTags.nil:
      return undefined;
    case luaTypeTags.boolean:
      return machine.getBoolean(slot);
    case luaTypeTags.number:
      return machine.getNumber(slot);
    case luaTypeTags.string:
      return machine.getText(slot);
    case luaTypeTags.table:
      return copyTable(machine, machine.getAddress(slot), budget);
    case luaTypeTags.userdata:
      return null;
    default:
      return { type: type === luaTypeTags.function ? 'function' : 'thread' };
  }
}

/** Copies a table in the order of Lua's `next`. */
function copyTable(machine: LuaMachine, address: number, budget: CopyBudget): LuaValue {
  if (!budget.enter(address)) return { type: 'table' };
  // A table may have many empty slots, which take time but count nothing towards the size limit.
  machine.watchdog.checkTime();
  const table = new Map<LuaValue, LuaValue>();
  const copy = (slot: number): LuaValue => copyValue(machine, slot, budget);
  machine.forEachInArrayPart(address, (index, slot) => table.set(index, copy(slot)));
  machine.forEachInHashPart(address, (key, slot) => table.set(copy(key), copy(slot)));
  budget.leave();
  return table;
}

type UnfilledTables = [address: number, content: LuaTable][];

/** Pushes the return values of a library function onto Lua's stack, and returns their count. */
export function pushResults(
  machine: LuaMachine,
  state: number,
  values: readonly LuaValue[],
): number {
  const isPacked = values.length > pushedValuesMax;
  if (isPacked) machine.pop(state, machine.getStackSize(state));
  // Nested tables are filled iteratively, so that nesting needs no stack space. Each table is
  // already reachable from a pushed value when it is filled.
  const unfilled: UnfilledTables = [];
  for (const value of isPacked ? [toLuaArray(values)] : values)
    pushValue(machine, state, value, unfilled);
  for (const [address, content] of unfilled)
    for (const [key, element] of content) {
      // Lua's collector cannot reach a key whose value is nil.
      if (element === undefined && isTable(key)) continue;
      pushValue(machine, state, key, unfilled);
      pushValue(machine, state, element, unfilled);
      machine.popField(state, address);
    }
  if (isPacked) machine.unpackTopTable(state, values.length);
  return values.length;
}

function pushValue(
  machine: LuaMachine,
  state: number,
  value: LuaValue,
  unfilled: UnfilledTables,
): void {
  if (typeof value === 'string') machine.pushString(state, value);
  else if (typeof value === 'number') machine.pushNumber(state, value);
  else if (typeof value === 'boolean') machine.pushBoolean(state, value);
  else if (value === null) machine.pushJsonNull(state);
  else if (isTable(value)) unfilled.push([machine.pushTable(state), value]);
  else machine.pushNil(state);
}
