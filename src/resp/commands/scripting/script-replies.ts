/** Converts between Redis replies and Lua values, following Redis' conversion rules. */
import { toMapKey } from '../../../runtime/bytes.js';
import { isTable, toLong, type LuaTable, type LuaValue } from '../../scripts/lua-values.js';
import {
  array,
  bulk,
  double,
  formatDouble,
  error,
  integer,
  nil,
  type Reply,
  type RespVersion,
} from '../../protocol/reply.js';
import type { Pause } from '../../../runtime/time-slice.js';
import type { Awaitable } from '../../../runtime/awaitable.js';
import { cheapStepUnits, WorkMeter } from '../../../shard/values/work-meter.js';

/**
 * Converts the values of one script. Tables and arrays are created empty and filled afterwards, so a
 * conversion can yield at any depth. Its methods return a promise only if they do.
 */
export class ReplyConverter {
  /** The protocol version that the script selected with `redis.setresp`. */
  version: RespVersion = 2;
  private readonly pause: Pause;
  private readonly fills: ((work: WorkMeter) => Promise<void> | undefined)[] = [];

  constructor(pause: Pause) {
    this.pause = pause;
  }

  /** Converts a command's reply. */
  toLua(reply: Reply): Awaitable<LuaValue> {
    return this.complete(replyToLua(reply, this));
  }

  /** Converts the script's return value. */
  toReply(value: LuaValue): Awaitable<Reply> {
    return this.complete(luaToReply(value, this));
  }

  /** Returns `target`, to which `add` will add each item before the conversion ends. */
  fillLater<C, T>(target: C, items: Iterable<T>, add: (target: C, item: T) => unknown): C {
    this.fills.push((work) => work.forEach(items, (item) => add(target, item), 2 * cheapStepUnits));
    return target;
  }

  /** Each conversion has its own meter, so that a small reply never suspends its script. */
  private complete<T>(result: T): Awaitable<T> {
    if (this.fills.length === 0) return result;
    const work = new WorkMeter(this.pause);
    for (let fill = this.fills.pop(); fill !== undefined; fill = this.fills.pop()) {
      const filling = fill(work);
      if (filling !== undefined) return filling.then(() => this.complete(result));
    }
    return result;
  }
}

type Table = Map<LuaValue, LuaValue>;
type Pair = readonly [Reply, Reply];

function replyToLua(reply: Reply, converter: ReplyConverter): LuaValue {
  const { version } = converter;
  const convert = (each: Reply): LuaValue => replyToLua(each, converter);
  const append = (table: Table, item: Reply): Table => table.set(table.size + 1, convert(item));
  const build = <T>(items: readonly T[], add: (table: Table, item: T) => unknown): LuaTable =>
    converter.fillLater<Table, T>(new Map(), items, add);
  const buildPairs = (pairs: readonly Pair[], isNested: boolean): LuaTable =>
    build(pairs, (table, pair) =>
      isNested ? append(table, array(pair)) : append(append(table, pair[0]), pair[1]),
    );
  const field = (name: string, value: LuaValue): LuaTable => new Map([[name, value]]);
  switch (reply.kind) {
    case 'status':
      return field('ok', reply.text);
    case 'error':
      return field('err', reply.text);
    case 'integer':
      return Number(reply.value);
    case 'boolean':
      return reply.value;
    case 'double':
      return version === 3 ? field('double', reply.value) : formatDouble(reply.value);
    case 'bulk':
      return toMapKey(reply.value);
    case 'nil':
    case 'nilArray':
      return version === 3 ? undefined : false;
    case 'array':
      return build(reply.items, append);
    case 'set': {
      if (version === 2) return build(reply.items, append);
      return field(
        'set',
        build(reply.items, (table, item) => table.set(convert(item), true)),
      );
    }
    case 'push':
    case 'several':
    case 'encoded':
      throw new TypeError('a reply for a client, not for a script');
    case 'pairs':
      return buildPairs(reply.entries, version === 3);
    case 'map':
      if (version === 2) return buildPairs(reply.entries, reply.isNested === true);
      return field(
        'map',
        build(reply.entries, (table, [key, value]) => table.set(convert(key), convert(value))),
      );
  }
}

function luaToReply(value: LuaValue, converter: ReplyConverter): Reply {
  const { version } = converter;
  const convert = (each: LuaValue): Reply => luaToReply(each, converter);
  const build = <T, U>(items: Iterable<T>, toItem: (item: T) => U): U[] =>
    converter.fillLater<U[], T>([], items, (list, item) => list.push(toItem(item)));
  if (typeof value === 'string') return bulk(Buffer.from(value, 'latin1'));
  if (typeof value === 'number') return integer(toLong(value));
  if (typeof value === 'boolean') {
    if (version === 3) return { kind: 'boolean', value };
    return value ? integer(1) : nil;
  }
  if (!isTable(value)) return value?.type === 'table' ? error('ERR reached lua stack limit') : nil;
  const [errorText, text] = [value.get('err'), value.get('ok')];
  if (typeof errorText === 'string') return error(errorText);
  if (typeof text === 'string') return { kind: 'status', text };
  const [number, map, set] = [value.get('double'), value.get('map'), value.get('set')];
  if (typeof number === 'number') return double(number);
  if (isTable(map))
    return {
      kind: 'map',
      entries: build(map, ([key, each]): Pair => [convert(key), convert(each)]),
    };
  if (isTable(set)) return { kind: 'set', items: build(set.keys(), convert) };
  return array(build(iterateUntilNil(value), convert));
}

function* iterateUntilNil(table: LuaTable): Generator<LuaValue> {
  for (let at = 1; table.get(at) !== undefined; at++) yield table.get(at);
}
