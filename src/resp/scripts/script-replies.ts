/** Converts between Redis replies and Lua values, following Redis' conversion rules. */
import { isTable, luaArray, toLong, type LuaTable, type LuaValue } from './lua-values.js';
import {
  array,
  bulk,
  double,
  doubleText,
  error,
  integer,
  nil,
  type Reply,
  type RespVersion,
} from '../protocol/reply.js';

/**
 * Converts a command's reply to a Lua value. `version` is the protocol version that the script
 * selected with `redis.setresp`.
 */
export function luaReply(reply: Reply, version: RespVersion): LuaValue {
  const inner = (each: Reply): LuaValue => luaReply(each, version);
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
      return version === 3 ? field('double', reply.value) : doubleText(reply.value);
    case 'bulk':
      return Buffer.from(reply.value).toString('latin1');
    case 'nil':
    case 'nilArray':
      return version === 3 ? undefined : false;
    case 'array':
      return luaArray(reply.items.map(inner));
    case 'set': {
      if (version === 2) return luaArray(reply.items.map(inner));
      return field('set', new Map(reply.items.map((item) => [inner(item), true])));
    }
    case 'push':
    case 'several':
    case 'encoded':
      throw new TypeError('a reply for a client, not for a script');
    case 'pairs': {
      const pairs = reply.entries.map((pair) => pair.map(inner));
      return luaArray(version === 3 ? pairs.map(luaArray) : pairs.flat());
    }
    case 'map': {
      const pairs = reply.entries.map(([key, value]) => [inner(key), inner(value)] as const);
      return version === 3 ? field('map', new Map(pairs)) : luaArray(pairs.flat());
    }
  }
}

/**
 * Converts a script's return value to a reply. `version` is the protocol version that the script
 * selected with `redis.setresp`.
 */
export function replyOf(value: LuaValue, version: RespVersion): Reply {
  const inner = (each: LuaValue): Reply => replyOf(each, version);
  if (typeof value === 'string') return bulk(Buffer.from(value, 'latin1'));
  if (typeof value === 'number') return integer(toLong(value));
  if (typeof value === 'boolean') {
    if (version === 3) return { kind: 'boolean', value };
    return value ? integer(1) : nil;
  }
  if (!isTable(value)) return value?.type === 'table' ? error('ERR reached lua stack limit') : nil;
  const [problem, text] = [value.get('err'), value.get('ok')];
  if (typeof problem === 'string') return error(problem);
  if (typeof text === 'string') return { kind: 'status', text };
  const [number, map, set] = [value.get('double'), value.get('map'), value.get('set')];
  if (typeof number === 'number') return double(number);
  if (isTable(map))
    return { kind: 'map', entries: [...map].map(([key, each]) => [inner(key), inner(each)]) };
  if (isTable(set)) return { kind: 'set', items: [...set.keys()].map(inner) };
  const items: Reply[] = [];
  for (let at = 1; value.get(at) !== undefined; at++) items.push(inner(value.get(at)));
  return array(items);
}
