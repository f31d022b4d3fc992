/**
 * Moves commands and replies directly between Lua's memory and the node, following Redis' conversion
 * rules. For example, the reply `+OK` becomes the table `{ ok = 'OK' }`, and that table becomes the reply.
 */
import { encodeAscii } from '../../runtime/bytes.js';
import {
  array,
  double,
  error,
  formatDouble,
  integer,
  nil,
  type AggregateReply,
  type Reply,
  type RespVersion,
} from '../protocol/reply.js';
import { CopyBudget, valueOverheadBytes, type CopyLimits } from './lua-copy.js';
import { luaTypeTags, valueTooLargeError, type LuaMachine } from './lua-machine.js';
import { toLong } from './lua-values.js';

/**
 * Copies the arguments of a call. Returns undefined unless all are strings or numbers, and throws LuaAbort
 * if they are too large.
 */
export function readArguments(
  machine: LuaMachine,
  state: number,
  bytesMax: number,
): Buffer[] | undefined {
  const argv: Buffer[] = [];
  const count = machine.getStackSize(state);
  let bytes = count * valueOverheadBytes;
  for (let index = 1; index <= count; index++) {
    const slot = machine.getStackSlotAddress(state, index);
    const type = machine.getType(slot);
    if (type === luaTypeTags.number) argv.push(encodeAscii(formatDouble(machine.getNumber(slot))));
    else if (type !== luaTypeTags.string) {
      // No command follows, whose caller would notice the time that the copies have taken.
      machine.watchdog.checkTime();
      return undefined;
    } else if ((bytes += machine.getLength(slot)) > bytesMax) throw valueTooLargeError(bytesMax);
    else argv.push(machine.getBytes(slot));
  }
  return argv;
}

/** Pushes a table such as KEYS. */
export function pushStrings(machine: LuaMachine, state: number, strings: readonly Buffer[]): void {
  const table = machine.pushTable(state, strings.length);
  let index = 0;
  for (const string of strings) {
    machine.pushBytes(state, string);
    machine.popElement(state, table, ++index);
  }
}

export function pushReply(
  machine: LuaMachine,
  state: number,
  reply: Reply,
  version: RespVersion,
): void {
  new ReplyPusher(machine, state, version).push(reply);
}

/** A table is stored in its parent before it is filled, so that nesting needs no space on Lua's stack. */
class ReplyPusher {
  private readonly machine: LuaMachine;
  private readonly state: number;
  private readonly version: RespVersion;

  constructor(machine: LuaMachine, state: number, version: RespVersion) {
    this.machine = machine;
    this.state = state;
    this.version = version;
  }

  push(reply: Reply): void {
    this.fill(this.pushUnfilled(reply), reply);
  }

  /** Pushes a reply onto Lua's stack. For an array, set or map, returns the address of a table to fill, and otherwise 0. */
  private pushUnfilled(reply: Reply): number {
    const { machine, state } = this;
    switch (reply.kind) {
      case 'bulk':
        machine.pushBytes(state, reply.value);
        return 0;
      case 'integer':
        machine.pushNumber(state, Number(reply.value));
        return 0;
      case 'boolean':
        machine.pushBoolean(state, reply.value);
        return 0;
      case 'nil':
      case 'nilArray':
        if (this.version === 3) machine.pushNil(state);
        else machine.pushBoolean(state, false);
        return 0;
      case 'status':
      case 'error':
        this.pushWrapped(reply.kind === 'error' ? 'err' : 'ok', () =>
          machine.pushString(state, reply.text),
        );
        return 0;
      case 'double':
        if (this.version === 2) machine.pushString(state, formatDouble(reply.value));
        else this.pushWrapped('double', () => machine.pushNumber(state, reply.value));
        return 0;
      case 'array':
      case 'set':
      case 'map':
      case 'pairs':
        if (this.version === 2) return machine.pushTable(state, countResp2Elements(reply));
        // In RESP3 an element may be nil, so the table must grow as it does in Redis.
        if (reply.kind === 'array' || reply.kind === 'pairs') return machine.pushTable(state);
        return this.pushWrapped(reply.kind, () => machine.pushTable(state));
      case 'push':
      case 'several':
      case 'encoded':
        throw new TypeError('a reply for a client, not for a script');
    }
  }

  /** Pushes a table with one field. */
  private pushWrapped<T>(name: string, pushValue: () => T): T {
    const { machine, state } = this;
    const wrapper = machine.pushTable(state);
    machine.pushString(state, name);
    const result = pushValue();
    machine.popField(state, wrapper);
    return result;
  }

  private fill(table: number, reply: Reply): void {
    if (table === 0) return;
    const isResp3 = this.version === 3;
    let length = 0;
    if (reply.kind === 'set' && isResp3)
      for (const item of reply.items) this.setField(table, item, { kind: 'boolean', value: true });
    else if (reply.kind === 'array' || reply.kind === 'set')
      for (const item of reply.items) this.setElement(table, ++length, item);
    else if (reply.kind === 'map' && isResp3)
      for (const [key, value] of reply.entries) this.setField(table, key, value);
    else if (reply.kind === 'map' || reply.kind === 'pairs')
      for (const pair of reply.entries)
        if (isResp3 || isNestedMap(reply)) this.setElement(table, ++length, array(pair));
        else for (const item of pair) this.setElement(table, ++length, item);
  }

  private setElement(table: number, index: number, item: Reply): void {
    const child = this.pushUnfilled(item);
    this.machine.popElement(this.state, table, index);
    this.fill(child, item);
  }

  private setField(table: number, key: Reply, value: Reply): void {
    this.push(key);
    const child = this.pushUnfilled(value);
    this.machine.popField(this.state, table);
    this.fill(child, value);
  }
}

const isNestedMap = (reply: AggregateReply): boolean =>
  reply.kind === 'map' && reply.isNested === true;

function countResp2Elements(reply: AggregateReply): number {
  if (reply.kind === 'array' || reply.kind === 'set') return reply.items.length;
  return reply.entries.length * (isNestedMap(reply) ? 1 : 2);
}

/** Converts a script's result, without calling metamethods. Throws LuaAbort if it is too large. */
export function readReply(
  machine: LuaMachine,
  slot: number,
  version: RespVersion,
  limits: CopyLimits,
): Reply {
  return new ResultReader(machine, version, limits).read(slot);
}

const nestedTooDeeplyReply = error('ERR reached lua stack limit');
/** Fields such as `ok`, `err` and `double` give a returned table its reply type. None has a longer name. */
const fieldNameBytesMax = 6;

class ResultReader {
  private readonly machine: LuaMachine;
  private readonly version: RespVersion;
  private readonly budget: CopyBudget;

  constructor(machine: LuaMachine, version: RespVersion, limits: CopyLimits) {
    this.machine = machine;
    this.version = version;
    this.budget = new CopyBudget(limits);
  }

  read(slot: number): Reply {
    const { machine, budget } = this;
    budget.count(machine, slot);
    switch (machine.getType(slot)) {
      case luaTypeTags.string:
        return { kind: 'bulk', value: machine.getBytes(slot) };
      case luaTypeTags.number: {
        const value = machine.getNumber(slot);
        // Adding 0 turns -0 into 0.
        return integer(Math.abs(value) < 2 ** 53 ? Math.trunc(value) + 0 : toLong(value));
      }
      case luaTypeTags.boolean: {
        const value = machine.getBoolean(slot);
        if (this.version === 3) return { kind: 'boolean', value };
        return value ? integer(1) : nil;
      }
      case luaTypeTags.table: {
        if (!budget.enter(machine.getAddress(slot))) return nestedTooDeeplyReply;
        const reply = this.readTable(machine.getAddress(slot));
        budget.leave();
        return reply;
      }
      default:
        return nil;
    }
  }

  private readTable(table: number): Reply {
    const { machine } = this;
    const fields = this.findFields(table);
    const wrapped = fields && this.readWrapped(fields);
    if (wrapped !== undefined) return wrapped;
    const items: Reply[] = [];
    for (let index = 1; ; index++) {
      const slot = machine.findArraySlot(table, index) ?? fields?.get(index);
      if (slot === undefined || machine.getType(slot) === luaTypeTags.nil) return array(items);
      items.push(this.read(slot));
    }
  }

  /** Returns the slots that numbers and short names have in a table's hash part, if there are any. */
  private findFields(table: number): ReadonlyMap<string | number, number> | undefined {
    const { machine } = this;
    let fields: Map<string | number, number> | undefined;
    machine.forEachInHashPart(table, (key, slot) => {
      this.budget.count(machine, key);
      const type = machine.getType(key);
      if (type === luaTypeTags.number) (fields ??= new Map()).set(machine.getNumber(key), slot);
      else if (type === luaTypeTags.string && machine.getLength(key) <= fieldNameBytesMax)
        (fields ??= new Map()).set(machine.getText(key), slot);
    });
    return fields;
  }

  /** Reads a table such as `{ err = 'text' }`. Returns undefined for any other table. */
  private readWrapped(fields: ReadonlyMap<string | number, number>): Reply | undefined {
    const { machine } = this;
    const find = (name: string, type: number): number | undefined => {
      const slot = fields.get(name);
      if (slot === undefined || machine.getType(slot) !== type) return undefined;
      this.budget.count(machine, slot);
      return slot;
    };
    const problem = find('err', luaTypeTags.string);
    if (problem !== undefined) return error(machine.getText(problem));
    const status = find('ok', luaTypeTags.string);
    if (status !== undefined) return { kind: 'status', text: machine.getText(status) };
    const number = find('double', luaTypeTags.number);
    if (number !== undefined) return double(machine.getNumber(number));
    const map = find('map', luaTypeTags.table);
    if (map !== undefined)
      return {
        kind: 'map',
        entries: this.mapEntries(map, (key, slot) => [key, this.read(slot)] as const),
      };
    const set = find('set', luaTypeTags.table);
    return set === undefined
      ? undefined
      : { kind: 'set', items: this.mapEntries(set, (key) => key) };
  }

  /** Converts the entries of a table in the order of Lua's `next`. */
  private mapEntries<T>(tableSlot: number, convert: (key: Reply, slot: number) => T): T[] {
    const { machine } = this;
    const table = machine.getAddress(tableSlot);
    const results: T[] = [];
    // A table may have many empty slots, which take time but count nothing towards the size limit.
    machine.watchdog.checkTime();
    machine.forEachInArrayPart(table, (index, slot) => {
      this.budget.count(machine, slot);
      results.push(convert(integer(index), slot));
    });
    machine.forEachInHashPart(table, (key, slot) => results.push(convert(this.read(key), slot)));
    return results;
  }
}
