/**
 * The command templates of the differential test. Words in lower case are the placeholders of
 * `words.ts`, and commands that are joined by `&` stay together. Each of them draws its own words, so
 * commands that must name the same key use `main`, which has only one choice.
 */
import type { Command } from '../../../src/resp/definition/command.js';
import type { Kind } from './shapes.js';

const split = (text: string): string[] => text.trim().split(/\s*[;\n]\s*/);

/** These commands apply to a value of any kind. */
export const genericTemplates = split(`
  EXPIRE key seconds condition?; PEXPIRE key milliseconds condition?; EXPIREAT key atSeconds condition?
  PEXPIREAT key atMs condition?; PERSIST key; TTL key; PTTL key; EXPIRETIME key; PEXPIRETIME key; TYPE key
  EXISTS key other*; TOUCH key other*; DEL other key?; UNLINK other key?; RENAME key other; RENAMENX key other
  RENAME main spare & RENAME spare main; COPY key other REPLACE; COPY other key; COPY key other DB 1
  COPY main spare REPLACE & RENAME spare main; MOVE other 1; MOVE main 1; OBJECT objectField key; MEMORY USAGE key
  DUMP key; RESTORE target 0 payload REPLACE; RESTORE other atMs payload ABSTTL
  SCAN 0 scanOption*; SCAN 0 TYPE typeName; KEYS keyPattern; RANDOMKEY; DBSIZE
`);

const hashTemplates = split(`
  HGET key element; HMGET key element element*; HMGET key elements; HEXISTS key element; HSTRLEN key element
  HLEN key; HKEYS key; HVALS key; HGETALL key; HRANDFIELD key; HRANDFIELD key sample withValues?
  HSCAN key 0 scanOption* noValues?; HSET key pair pair*; HSET key pairs; HMSET key pair pair*; HSETNX key pair
  HDEL key element element*; HDEL key elements; HINCRBY key element integer; HINCRBYFLOAT key element float
`);

const fieldExpiryTemplates = split(`
  HEXPIRE key seconds condition? fields; HPEXPIRE key milliseconds condition? fields
  HEXPIREAT key atSeconds condition? fields; HPEXPIREAT key atMs condition? fields; HTTL key fields
  HPTTL key fields; HEXPIRETIME key fields; HPEXPIRETIME key fields; HPERSIST key fields; HGETDEL key fields
  HGETEX key getExpiry? fields; HSETEX key fieldCondition? setExpiry? FIELDS 2 pair pair
`);

const sortedSetTemplates = split(`
  ZADD key addOption? changed? scored scored*; ZADD key manyScored; ZREM key element element*; ZREM key elements
  ZSCORE key element; ZMSCORE key element element*; ZCARD key; ZRANK key element withScore?
  ZREVRANK key element withScore?; ZPOPMIN key count?; ZPOPMAX key count?; ZRANGE key indexes rev? withScores?
  ZREVRANGE key indexes withScores?; ZREMRANGEBYRANK key indexes
`);

export const templatesByKind: Readonly<Record<Kind, readonly string[]>> = {
  string: split(`
    GET key; STRLEN key; GETRANGE key indexes; SUBSTR key indexes; MGET key other*; DIGEST key
    SET key text setCondition? get? setExpiry?; SET other text; SETEX other seconds text
    PSETEX other milliseconds text; SETNX other text; MSET other text other text
    MSETNX other text other text; MSETEX 2 other text other text existence? setExpiry?; GETSET key text
    GETDEL other; GETEX key getExpiry?; APPEND key text; APPEND main value; SETRANGE key offset text
    SETRANGE main offset value; DELEX other comparison?; DELIFEQ other text
    SETBIT key bitOffset bit; GETBIT key bitOffset; BITCOUNT key bitRange?; BITPOS key bit bitRange?
    BITOP bitOperator target key other; BITOP NOT target key; BITFIELD key bitWrite bitWrite* bitRead?
    BITFIELD_RO key bitRead bitRead*
  `),
  counter: split(`
    INCR key; DECR key; INCRBY key integer; DECRBY key integer; INCRBYFLOAT key float; GET key
    SET key integer; APPEND key 1; LCS key other lcsOption?
  `),
  manyKeys: split('MGET keys; EXISTS keys; MSET keyPairs; MSETNX keyPairs; DEL keys'),
  hyperloglog: split(`
    PFADD key element*; PFADD key elements; PFCOUNT key other*; PFMERGE target key other*
  `),
  hash: hashTemplates,
  expiring: [...hashTemplates, ...fieldExpiryTemplates],
  list: split(`
    LPUSH key value value*; RPUSH key value value*; LPUSH key elements; LPUSHX key value; RPUSHX key value
    LPOP key count?; RPOP key count?; LLEN key; LINDEX key index; LRANGE key indexes; LPOS key element positionOption*
    LSET key index value; LINSERT key side element value; LREM key integer element; LTRIM key indexes
    RPOPLPUSH key other; LMOVE key target end end; LMPOP 2 other key end popCount?; BLMPOP timeout 2 key other end popCount?
    BLPOP other? key timeout; BRPOP other? key timeout; BLMOVE key target end end timeout; BRPOPLPUSH other key timeout
    SORT key sortOption* STORE target; SORT key ALPHA sortOption*; SORT_RO key BY nosort sortOption*
  `),
  set: split(`
    SCARD key; SISMEMBER key element; SMISMEMBER key element element*; SMISMEMBER key elements; SMEMBERS key
    SRANDMEMBER key sample?; SSCAN key 0 scanOption*; SADD key element element*; SADD key elements
    SREM key element element*; SREM key elements; SPOP key count?; SMOVE key other element; SMOVE other key element
    SINTER key other*; SINTERSTORE target key other; SUNION key other*; SUNIONSTORE target key other
    SDIFF key other*; SDIFF other key; SDIFFSTORE target key other; SINTERCARD 2 key other cardinalityLimit?
    SORT_RO key ALPHA sortOption*
  `),
  zset: [
    ...sortedSetTemplates,
    ...split(`
      ZINCRBY key score element; ZADD key addOption? INCR scored; ZRANDMEMBER key; ZRANDMEMBER key sample withScores?
      ZSCAN key 0 scanOption*; ZMPOP 2 other key extreme popCount?; BZMPOP timeout 2 key other extreme popCount?
      BZPOPMIN other? key timeout; BZPOPMAX other? key timeout; ZRANGE key minScore maxScore BYSCORE limit? withScores?
      ZRANGE key maxScore minScore BYSCORE REV limit?; ZRANGEBYSCORE key minScore maxScore withScores? limit?
      ZREVRANGEBYSCORE key maxScore minScore withScores? limit?; ZRANGESTORE target key indexes rev?
      ZCOUNT key minScore maxScore; ZREMRANGEBYSCORE key minScore maxScore; ZUNION 2 key other combination* withScores?
      ZUNIONSTORE target 2 key other combination*; ZINTER 2 key other combination* withScores?
      ZINTERSTORE target 2 key other combination*; ZDIFF 2 key other withScores?; ZDIFFSTORE target 2 key other
      ZINTERCARD 2 key other cardinalityLimit?; SORT_RO key BY nosort sortOption*
    `),
  ],
  lex: [
    ...sortedSetTemplates,
    ...split(`
      ZRANGEBYLEX key minName maxName limit?; ZREVRANGEBYLEX key maxName minName limit?; ZLEXCOUNT key minName maxName
      ZRANGE key maxName minName BYLEX REV limit?; ZRANGESTORE target key minName maxName BYLEX limit?
      ZREMRANGEBYLEX key minName maxName
    `),
  ],
  geo: split(`
    GEOADD key existence? changed? place element; GEOPOS key element element*; GEOHASH key element element*
    GEODIST key element element unit?; GEOSEARCH key origin area geoOrder geoField*; GEOSEARCH key origin area
    GEOSEARCHSTORE target key origin area geoOrder?; GEORADIUS key place radius geoOrder geoField*
    GEORADIUS key place radius STORE target; GEORADIUS_RO key place radius geoOrder geoField*
    GEORADIUSBYMEMBER key element radius geoOrder geoField*; GEORADIUSBYMEMBER_RO key element radius geoOrder
  `),
  stream: split(`
    XADD key newId f value; XADD key trim newId f value g value; XADD other NOMKSTREAM newId f value; XTRIM key trim
    XTRIM key MAXLEN count; XTRIM key MINID id; XTRIM main MAXLEN ~ 100 & XTRIM main MAXLEN = 100; XDEL key id id*
    XDEL key ids; XDELEX key policy? IDS 2 id id; XACKDEL key group policy? IDS 2 id id; XSETID key newLastId; XLEN key
    XRANGE key minId maxId popCount?; XREVRANGE key maxId minId popCount?; XREAD readCount block? STREAMS key id
    XREAD COUNT 2 STREAMS key other id 0; XREADGROUP GROUP group consumer readCount block? noAck? STREAMS key >
    XREADGROUP GROUP group consumer readCount STREAMS key id; XGROUP CREATE key group position
    XGROUP SETID key group position; XGROUP DESTROY key group; XGROUP CREATECONSUMER key group consumer
    XGROUP DELCONSUMER key group consumer; XACK key group id id*; XACK key group ids; XPENDING key group
    XPENDING key group minId maxId count consumer?; XCLAIM key group consumer idleTime id id* claimOption*
    XAUTOCLAIM key group consumer idleTime minId readCount justId?; XINFO STREAM key full?; XINFO GROUPS key
    XINFO CONSUMERS key group
  `),
};

/** The test sends these commands around the others, to run them in a transaction or script. */
export const pathCommands = split(`
  WATCH; MULTI; EXEC; EVAL; EVAL_RO; EVALSHA; EVALSHA_RO; SCRIPT
`);

const exclusions: Readonly<Record<string, string>> = {
  xrestore: 'Redis has no such command.',
  wait: 'It counts replicas, and uses no key.',
  waitaof: 'It counts replicas, and uses no key.',
};

/** Returns the reason why a command needs no template, or undefined if it needs one. */
export function findExclusion({ name, kind, group }: Command): string | undefined {
  const isAboutServer = kind === 'node' && group !== 'generic';
  return isAboutServer ? 'It acts on the connection or the server, not on keys.' : exclusions[name];
}
