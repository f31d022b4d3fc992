/**
 * The heavy request of each Redis command, in the notation of `redis-template.ts`. A test requires
 * that every command of the command table appears here or in `constantCommands`.
 *
 * The order saves time: a request that writes a fixture precedes those that read it, and then
 * comes one that removes it.
 */
import type { HeavyRequest } from './heavy-request.js';
import { defineRedisRequest } from './redis-template.js';

/** The commands without a heavy request, by the reason why their work is constant. */
export const constantCommands: Readonly<Record<string, string>> = {
  'It uses only the head record of one key.':
    'expire expireat expiretime persist pexpireat pexpiretime pttl ttl type object strlen hlen llen scard zcard xlen xsetid',
  'It changes one number.': 'decr decrby incr incrby incrbyfloat hincrby hincrbyfloat zincrby',
  'It copies at most one value, as GET and SET do.':
    'getdel getex getset psetex setex setnx substr getbit echo ping delex delifeq',
  'It finds one or two elements by name.':
    'hexists hget hsetnx hstrlen sismember smove zscore geodist',
  'It moves one element between the ends of lists.': 'lmove blmove rpoplpush brpoplpush',
  'It changes a field of the connection.':
    'asking auth hello monitor quit readonly readwrite reset select',
  'It reports state of the node, whose size no request determines.':
    'acl client latency role sentinel slowlog time wait waitaof lastsave',
  'It has a fixed reply.': 'bgsave function module swapdb',
};

const define = (...templates: readonly string[]): readonly HeavyRequest[] =>
  templates.map(defineRedisRequest);

const defineRefused = (refusal: RegExp, ...templates: readonly string[]): readonly HeavyRequest[] =>
  define(...templates).map((request) => ({ ...request, refusal }));

const overLimit = /may use|limit|more than|at most|too (many|large|long)/i;

/** These run in both databases, because their keys span slots only in database 0. */
const manyKeys = [
  ...define(
    'MSETNX new:keys=v',
    'MSETEX #keys keys=v XX KEEPTTL',
    'MGET keys',
    'EXISTS keys',
    'KEYS *',
    'SCAN 0 COUNT #keys',
    'MULTI; each SET keys v; EXEC',
    'each SET keys v',
    'each GET keys',
    'EVAL_RO <read-keys> #keys keys',
    'EVAL <write-undeclared> 0 keys',
    'DEL drop:keys',
    'MSET new:keys=v',
    'DEL drop:expiring',
    'MGET blobs',
    'EVAL <write-budget> 1 out',
    'SADD new:set <members>',
    'SUNIONSTORE new:set2 set none',
    'RENAME drop:set2 out',
    'ZADD new:zset <scored>',
    'ZUNIONSTORE new:zset2 2 zset zset',
    'ZREMRANGEBYSCORE drop:zset2 (0 +inf',
  ),
  ...defineRefused(/script/i, 'EVAL <slow-match> 2 out none', 'EVAL <endless-loop> 1 out'),
  ...defineRefused(
    overLimit,
    'DEL <too-many-keys>',
    'MULTI; each SET <too-many-keys> v; EXEC',
    'SADD none <too-many-members>',
    'MULTI; SUNIONSTORE out set; SUNIONSTORE out2 set; EXEC',
  ),
];

const keyspace = define(
  'TOUCH keys',
  'KEYS <glob>',
  'DBSIZE; RANDOMKEY; INFO',
  'MULTI; each GET keys; DISCARD',
  'EVALSHA <read-keys-sha> #keys keys',
  'EVALSHA_RO <read-keys-sha> #keys keys',
  'SCRIPT LOAD <long-script>',
  'WATCH <channels>; UNWATCH',
  'UNLINK drop:keys',
  'MSET drop:expiring=v',
  'BLPOP <absent> 0.1',
  'BRPOP <absent> 0.1',
  'BZPOPMIN <absent> 0.1',
  'BZPOPMAX <absent> 0.1',
  'XREAD STREAMS <absent> <zeros>',
  'SUNION <absent>',
  'RESTORE out 0 <dump> REPLACE',
);

const strings = define(
  'SET new:blob <value>',
  'GET blob',
  'DIGEST blob',
  'APPEND blob v',
  'SETRANGE blob 0 <value>',
  'SETBIT blob 7 0',
  'BITCOUNT blob',
  'BITPOS blob 1',
  'BITFIELD blob <bit-sets>',
  'BITFIELD_RO blob <bit-gets>',
  'BITOP XOR out blobs',
  'SET new:bitmap <string>',
  'GET bitmap',
  'GETRANGE bitmap 1 -1',
  'SETBIT bitmap #bits 1',
  'SETRANGE bitmap 1 <string>',
  'BITCOUNT bitmap',
  'BITOP NOT out bitmap',
  'COPY bitmap out REPLACE',
  'DUMP bitmap',
  'EVAL <swap-string> 1 bitmap <string>',
  'MULTI; SET bitmap <string>; SET out <value>; EXEC',
  'RENAME drop:bitmap out',
  'MSET out <text> out2 <text>; LCS out out2 IDX',
  'PFADD sketch <members>',
  'PFCOUNT sketches',
  'PFMERGE sketch sketches',
);

const hashes = define(
  'HSET new:hash <fields>',
  'HGETALL hash',
  'HKEYS hash',
  'HVALS hash',
  'HMGET hash <members>',
  'HRANDFIELD hash #pairs WITHVALUES',
  'HSCAN hash 0 COUNT #pairs',
  'MEMORY USAGE hash SAMPLES 0',
  'HDEL drop:hash <names>',
  'HMSET new:hash <fields>',
  'MOVE drop:hash 2',
  'HSETEX new:hash EX 9000 FIELDS #pairs <fields>',
  'HTTL hash FIELDS #pairs <names>',
  'HPTTL hash FIELDS #pairs <names>',
  'HEXPIRETIME hash FIELDS #pairs <names>',
  'HPEXPIRETIME hash FIELDS #pairs <names>',
  'HGETEX hash EX 9000 FIELDS #pairs <names>',
  'HPERSIST hash FIELDS #pairs <names>',
  'HEXPIRE hash 9000 FIELDS #pairs <names>',
  'HEXPIREAT hash 9000000000 NX FIELDS #pairs <names>',
  'HPEXPIREAT hash 9000000000000 NX FIELDS #pairs <names>',
  'HGETDEL drop:hash FIELDS #pairs <names>',
  // All fields but one expire at once. DBSIZE keeps the read out of the job that sets their expiry.
  'HSET drop:hash last-field v; HPEXPIRE hash 1 FIELDS #pairs <names>; DBSIZE; HGETALL hash',
);

const lists = define(
  'RPUSH new:list <members>',
  'LRANGE list 0 -1',
  'LINDEX list #pairs',
  'LPOS list none',
  'SORT_RO list ALPHA',
  'EVAL <json-of-list> 1 list',
  'LSET list #pairs middle; LINSERT list BEFORE middle v',
  'LSET list #pairs middle; LREM list 0 middle',
  'LTRIM drop:list #pairs -1',
  'LPUSH new:list <members>',
  'LPOP drop:list #pairs',
  'RPUSH new:list v; RPUSHX new:list <members>',
  'RPOP drop:list #elements',
  'LPUSH new:list v; LPUSHX new:list <members>',
  'LMPOP 1 drop:list LEFT COUNT #elements',
  'SORT set ALPHA STORE new:list',
  'BLMPOP 1 1 drop:list RIGHT COUNT #elements',
);

const sets = [
  ...define(
    'DUMP set',
    'SMEMBERS set',
    'SMISMEMBER set <members>',
    'SRANDMEMBER set #pairs',
    'SSCAN set 0 COUNT #elements',
    'COPY set new:set2',
    'SUNION set none',
    'SINTER set',
    'SINTERCARD 2 set set2 LIMIT #triples',
    'SDIFF set none',
  ),
  ...defineRefused(overLimit, 'SUNION set set2'),
  ...define('SINTER set set2', 'SDIFF set set2'),
  ...define(
    'SREM drop:set2 <members>',
    'SINTERSTORE new:set2 set set',
    'SPOP drop:set2 #pairs',
    'SDIFFSTORE new:set2 set none',
    'RENAMENX drop:set2 renamed',
    'PEXPIRE drop:set 1',
  ),
];

const sortedSets = define(
  'ZRANGE zset 0 -1 WITHSCORES',
  'ZREVRANGE zset 0 -1',
  'ZRANGEBYSCORE zset -inf +inf',
  'ZREVRANGEBYSCORE zset +inf -inf',
  'ZRANGEBYLEX zset - +',
  'ZREVRANGEBYLEX zset + -',
  'ZCOUNT zset (0 +inf',
  'ZLEXCOUNT zset (0 +',
  // This member has a score near the median.
  'ZRANK zset j',
  'ZREVRANK zset j',
  'ZMSCORE zset <members>',
  'ZRANDMEMBER zset #pairs WITHSCORES',
  'ZSCAN zset 0 COUNT #pairs',
  'ZRANGESTORE new:zset2 zset 0 -1',
  'ZUNION 2 zset zset2',
  'ZINTER 2 zset zset2',
  'ZINTERCARD 2 zset zset2',
  'ZDIFF 2 zset zset2',
  'ZREM drop:zset2 <names>',
  'ZINTERSTORE new:zset2 2 zset zset',
  'ZREMRANGEBYRANK drop:zset2 1 -1',
  // The reads must skip the tombstones of the removed members. About 2,000 members remain, because a
  // much smaller set would be rewritten to new records.
  // DBSIZE runs alone, which keeps the reads out of the removal's job.
  'ZREMRANGEBYRANK drop:zset2 1000 -1000; DBSIZE; ZREVRANGE zset2 0 -1; ZRANGE zset2 0 -1',
  'ZDIFFSTORE new:zset2 2 zset none',
  'ZREMRANGEBYLEX drop:zset2 (0 +',
  'ZPOPMIN drop:zset #pairs',
  'ZPOPMAX drop:zset #pairs',
  'ZMPOP 1 drop:zset MIN COUNT #pairs',
  'BZMPOP 1 1 drop:zset MAX COUNT #pairs',
);

const geo = define(
  'GEOADD new:places <places>',
  'GEOHASH places <members>',
  'GEOPOS places <members>',
  'GEORADIUS places 0 0 999 km ASC',
  'GEORADIUS_RO places 0 0 999 km WITHCOORD',
  'GEORADIUSBYMEMBER places 0 999 km DESC',
  'GEORADIUSBYMEMBER_RO places 0 999 km WITHDIST',
  'GEOSEARCH places FROMMEMBER 0 BYBOX 999 999 km ASC',
  'GEOSEARCHSTORE out places FROMMEMBER 0 BYRADIUS 999 km',
);

const streams = define(
  'XADD wide * <fields>',
  'XRESTORE wide2 ENTRY 1-0 <fields>',
  'XRANGE stream - +',
  'XREVRANGE stream + -',
  'XREAD STREAMS stream 0',
  'XREADGROUP GROUP g c STREAMS stream >',
  'XTRIM drop:stream MAXLEN 1',
  'XPENDING pending g - + #triples',
  'XINFO STREAM pending FULL COUNT #operations',
  'XAUTOCLAIM pending g c2 0 0 COUNT #triples',
  'XCLAIM pending g c3 0 <some-ids>',
  'XACK drop:pending g <ids>',
  // Deleted entries stay pending, which is all that the next request needs.
  'XDEL pending <ids>',
  'XGROUP DELCONSUMER drop:pending g c',
  'XTRIM pending MAXLEN 0 ACKED',
  'XACKDEL drop:pending g ACKED IDS <counted-ids>',
  'XDELEX drop:pending DELREF IDS <counted-ids>',
);

const server = define(
  'SUBSCRIBE <channels>; UNSUBSCRIBE <channels>',
  'PSUBSCRIBE <channels>; PUNSUBSCRIBE <channels>',
  'SSUBSCRIBE <channels>; SUNSUBSCRIBE <channels>',
  'PUBLISH c <value>',
  'SPUBLISH c <value>',
  'PUBLISH c <string>',
  'PUBSUB NUMSUB <members>',
  'COMMAND INFO <command-names>',
  'CONFIG GET <patterns>',
).concat(defineRefused(/cluster support disabled/, 'CLUSTER KEYSLOT <text>'));

const defineFlush = (template: string): HeavyRequest => ({
  ...defineRedisRequest(template),
  uses: [{ fixture: 'keys', effect: 'drop' }],
  isFlush: true,
});

export const redisRequests: readonly HeavyRequest[] = [
  ...[manyKeys, keyspace, strings, hashes, lists, sets, sortedSets, geo, streams, server]
    .flat()
    .concat(defineFlush('FLUSHALL'))
    .map((request) => ({ ...request, name: `db0 ${request.name}` })),
  ...[...manyKeys, defineFlush('FLUSHDB')].map((request) => ({
    ...request,
    name: `db1 ${request.name}`,
    database: 1,
  })),
];
