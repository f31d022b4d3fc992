/**
 * Checks the argument count of a Redis command before it is sent. Nodes check it on their Redis ports, but execute a
 * command that arrives over gRPC without that check, even a SET without a value. A test compares this table with the
 * server's command table, which the client must not import.
 */
import { invalid } from '../../errors.js';

/** An arity is the length of argv, including the command's name. A negative arity -n means at least n. */
const namesByArity: readonly (readonly [number, string])[] = [
  [2, 'decr dump expiretime get getdel hgetall hkeys hlen hvals incr llen persist pexpiretime'],
  [2, 'pttl scard smembers strlen ttl type zcard'],
  [3, 'append decrby getbit getset hexists hget hstrlen incrby incrbyfloat lindex rename'],
  [3, 'renamenx rpoplpush setnx sismember zrank zrevrank zscore'],
  [4, 'brpoplpush getrange hincrby hincrbyfloat hsetnx lrange lrem lset ltrim psetex setbit'],
  [4, 'setex setrange smove substr zcount zincrby zlexcount zremrangebylex zremrangebyrank'],
  [4, 'zremrangebyscore'],
  [5, 'linsert lmove'],
  [6, 'blmove'],
  [-2, 'bitcount bitfield bitfield_ro del exists geohash geopos getex hrandfield lpop memory'],
  [-2, 'mget object pfadd pfcount pfmerge rpop script sdiff sinter sort sort_ro spop'],
  [-2, 'srandmember sunion touch unlink watch zpopmax zpopmin zrandmember'],
  [-3, 'bitpos blpop brpop bzpopmax bzpopmin copy eval eval_ro evalsha evalsha_ro expire'],
  [-3, 'expireat hdel hmget hscan lcs lpos lpush lpushx mset msetnx pexpire pexpireat rpush'],
  [-3, 'rpushx sadd sdiffstore set sintercard sinterstore smismember srem sscan sunionstore'],
  [-3, 'zdiff zinter zintercard zmscore zrem zscan zunion'],
  [-4, 'bitop geodist hmset hset lmpop restore zadd zdiffstore zinterstore zmpop zrange'],
  [-4, 'zrangebylex zrangebyscore zrevrange zrevrangebylex zrevrangebyscore zunionstore'],
  [-5, 'blmpop bzmpop geoadd georadiusbymember georadiusbymember_ro zrangestore'],
  [-6, 'georadius georadius_ro'],
  [-7, 'geosearch'],
  [-8, 'geosearchstore'],
];

export const redisArities: ReadonlyMap<string, number> = new Map(
  namesByArity.flatMap(([arity, names]) => names.split(' ').map((name) => [name, arity] as const)),
);

/** Throws KV_INVALID with Redis' own error text. An unknown command passes, because a newer node may support it. */
export function checkArity(name: string, argvLength: number): void {
  const arity = redisArities.get(name);
  if (arity === undefined || (arity > 0 ? argvLength === arity : argvLength >= -arity)) return;
  throw invalid(`ERR wrong number of arguments for '${name}' command`);
}
