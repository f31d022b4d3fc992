/** Converts between Redis replies and Lua values, following Redis' conversion rules. */
import { toMapKey } from '../../shard/values/packed.js';
import { isTable, toLuaArray, toLong, type LuaTable, type LuaValue } from './lua-values.js';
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
} from '../protocol/reply.js';

/**
 * Converts a command's reply to a Lua value. `version` is the protocol version that the script
 * selected with `redis.setresp`.
 */
export function replyToLua(reply: Reply, version: RespVersion): LuaValue {
  const convert = (each: Reply): LuaValue => replyToLua(each, version);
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
      return toLuaArray(reply.items.map(convert));
    case 'set': {
      if (version === 2) return toLuaArray(reply.items.map(convert));
      return field('set', new Map(reply.items.map((item) => [convert(item), true])));
    }
    case 'push':
    case 'several':
    case 'encoded':
      throw new TypeError('a reply for a client, not for a script');
    case 'pairs': {
      const pairs = reply.entries.map((pair) => pair.map(convert));
      return toLuaArray(version === 3 ? pairs.map(toLuaArray) : pairs.flat());
    }
    case 'map': {
      if (version === 2 && reply.isNested) return convert(array(reply.entries.map(array)));
      const pairs = reply.entries.map(([key, value]) => [convert(key), convert(value)] as const);
      return version === 3 ? field('map', new Map(pairs)) : toLuaArray(pairs.flat());
    }
  }
}

/**
 * Converts a script's return value to a reply. `version` is the protocol version that the script
 * selected with `redis.setresp`.
 */
export function luaToReply(value: LuaValue, version: RespVersion): Reply {
  const convert = (each: LuaValue): Reply => luaToReply(each, version);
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
    return { kind: 'map', entries: [...map].map(([key, each]) => [convert(key), convert(each)]) };
  if (isTable(set)) return { kind: 'set', items: [...set.keys()].map(convert) };
  const items: Reply[] = [];
  for (let at = 1; value.get(at) !== undefined; at++) items.push(convert(value.get(at)));
  return array(items);
}
