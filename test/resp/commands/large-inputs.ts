/**
 * A large input for every command whose work can grow. A key's name tells what it holds: `list`,
 * `set2` and so on have `size` elements, and other keys are absent. Words in braces are repeated
 * `size` times, with a counter in place of `#`.
 */
import { commands } from '../../../src/resp/commands/command-table.js';
import { extractKeys } from '../../../src/resp/definition/command.js';
import type { Argv } from '../../../src/resp/protocol/arguments.js';
import type { Reply } from '../../../src/resp/protocol/reply.js';
import { TransactionKeyspace } from '../../../src/shard/values/keyspace.js';
import type { Value } from '../../../src/shard/values/value.js';
import type { WorkMeter } from '../../../src/shard/values/work-meter.js';

const split = (text: string): string[] => text.trim().split(/\s*[;\n]\s*/);

export const largeInputs = split(`
  del {k#}; unlink {k#}; exists {k#}; touch {k#}; watch {k#}; mget {k#}; mset {k# v}; msetnx {k# v}
  copy list to; copy hash to; copy zset to; copy stream to; dump list; dump set; dump zset; dump stream
  restore to 0 DUMP:list; restore to 0 DUMP:hash; restore to 0 DUMP:zset; restore to 0 DUMP:stream
  sort list DESC STORE to; sort_ro set ALPHA GET # GET #
  lcs text text; bitcount zeros; bitpos zeros 1; bitop XOR to zeros zeros; bitop OR to {k#}
  bitfield to {INCRBY i64 # 1}; bitfield_ro zeros {GET i64 #}
  pfadd to {#}; pfcount {k#}; pfmerge to {k#}
  hset to {# v}; hmset hash {# w}; hmget hash {#}; hmget absent {#}; hdel hash {#}; hkeys hash
  hvals hash; hgetall hash; hrandfield hash SIZE WITHVALUES; hscan hash 0 COUNT SIZE MATCH *1*
  hexpire hash 9 FIELDS SIZE {#}; hpexpire expiring 9 LT FIELDS SIZE {#}; hexpireat hash 1 FIELDS SIZE {#}
  hpexpireat absent 1 FIELDS SIZE {#}; httl expiring FIELDS SIZE {#}; hpttl hash FIELDS SIZE {#}
  hexpiretime expiring FIELDS SIZE {#}; hpexpiretime absent FIELDS SIZE {#}; hgetdel hash FIELDS SIZE {#}
  hpersist expiring FIELDS SIZE {#}; hgetex hash EX 9 FIELDS SIZE {#}; hsetex to FNX EX 0 FIELDS SIZE {# v}
  restore to 0 DUMP:expiring
  lpush to {#}; rpush to {#}; lpushx list {#}; rpushx list {#}; lpop list SIZE; rpop list HALF
  lrange list 0 -1; lpos list x; linsert list BEFORE HALF x; lrem list 0 HALF; ltrim list HALF -1
  lmpop 1 list LEFT COUNT SIZE; blmpop 0 SIZE {k#} LEFT; blpop {k#} 0; brpop {k#} 0
  sadd to {#}; srem set {#}; smismember absent {#}; smembers set; sscan set 0 COUNT SIZE
  srandmember set -HALF; spop set HALF; spop set TENTH; sinter set set2; sinterstore to set set2
  sunion set set2; sunion {k#}; sunionstore to set set2; sdiff set set2; sdiffstore to set absent
  sintercard 2 set set2
  zadd to {-# #}; zadd to {CH} 1 a; zrem zset {#}; zmscore absent {#}; zscan zset 0 COUNT SIZE
  zrandmember zset HALF WITHSCORES; zpopmin zset SIZE; zpopmax zset HALF; zmpop 1 zset MIN COUNT SIZE
  bzmpop 0 SIZE {k#} MIN; bzpopmin {k#} 0; bzpopmax {k#} 0; zrange zset 0 -1 WITHSCORES
  zrevrange zset 0 -1; zrangebyscore zset 0 inf; zrevrangebyscore zset inf 0; zrangebylex zset - +
  zrevrangebylex zset + -; zlexcount zset - +; zrangestore to zset 0 -1; zremrangebyrank zset 1 -1
  zremrangebyscore zset 0 inf; zremrangebylex zset - +; zunion 2 zset set WITHSCORES
  zunion SIZE {k#} WEIGHTS {#}; zunionstore to 2 set set2; zinter 2 zset set; zinterstore to 2 set zset
  zdiff 2 zset set; zdiffstore to 1 zset; zintercard 2 zset set
  geoadd to {1.# 2.# #}; geopos geo {#}; geohash geo {#}; georadius geo 1 2 900 km STORE to
  geosearch geo FROMMEMBER 1 BYRADIUS 900 km ASC WITHCOORD; georadius_ro geo 1 2 900 km
  geosearchstore to geo FROMMEMBER 1 BYBOX 900 900 km; georadiusbymember geo 1 900 km DESC
  georadiusbymember_ro geo 1 900 km COUNT 1
  xadd stream MAXLEN HALF * f v; xtrim stream MINID HALF; xdel stream {#}; xrange stream - +
  xrevrange stream + -; xread STREAMS stream 0; xreadgroup GROUP g c STREAMS pending 0
  xack pending g {#}; xpending pending g - + SIZE; xclaim pending g d 0 {#}
  xautoclaim pending g d 0 - COUNT SIZE; xinfo STREAM pending FULL COUNT 0
  xgroup DELCONSUMER pending g c; xrestore to ENTRY 1 {# v}
  xdelex pending DELREF IDS SIZE {#}; xackdel pending g ACKED IDS SIZE {#}
  xtrim pending MAXLEN 0 ACKED; xtrim pending MAXLEN 0 DELREF; msetex SIZE {k# v} NX EX 9; digest zeros
`);

const streamRecipe = 'xadd KEY # f v';
/** The commands that build each kind of value. XADD runs `size` times. */
const recipes: Readonly<Record<string, string>> = {
  list: 'rpush KEY {#}',
  hash: 'hset KEY {# v}',
  expiring: 'hsetex KEY EX 9 FIELDS SIZE {# v}',
  set: 'sadd KEY {#}',
  zset: 'zadd KEY {0.# #}',
  geo: 'geoadd KEY {1.# 2.# #}',
  stream: streamRecipe,
  pending: `${streamRecipe}; xgroup CREATE KEY g $; xclaim KEY g c 0 {#} FORCE JUSTID`,
};

export async function expandInput(input: string, size: number): Promise<Argv> {
  const repeat = (_: string, words: string): string =>
    Array.from({ length: size }, (__, n) => words.replaceAll('#', String(n + 1))).join(' ');
  const [words = '', dumped] = input.split(' DUMP:');
  const argv: Buffer[] = words
    .replace('SIZE', String(size))
    .replace('HALF', String(size / 2))
    .replace('TENTH', String(size / 10))
    .replace(/\{(.*?)\}/g, repeat)
    .split(' ')
    .map((word) => Buffer.from(word));
  if (dumped === undefined) return argv;
  const dump = await expandInput(`dump ${dumped}`, size);
  const payload = await execute(dump, await buildKeyspace(dump, size));
  if (payload.kind !== 'bulk') throw new Error(`no dump of ${dumped}`);
  return [...argv, Buffer.from(payload.value)];
}

export async function execute(
  [name, ...args]: Argv,
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  const command = commands.get(String(name));
  if (command?.kind !== 'slot') throw new Error(`no command ${String(name)}`);
  return command.execute(args, keyspace);
}

/** Builds the values of a command's keys in memory, where no read of the engine yields for it. */
export async function buildKeyspace(
  argv: Argv,
  size: number,
  work?: WorkMeter,
): Promise<TransactionKeyspace> {
  const command = commands.get(String(argv[0]));
  const values: [Buffer, Value | undefined][] = [];
  for (const key of command ? extractKeys(command, argv) : [])
    values.push([key, await buildValue(key, size)]);
  return createKeyspace(values, work);
}

function createKeyspace(
  values: readonly (readonly [Buffer, Value | undefined])[],
  work?: WorkMeter,
): TransactionKeyspace {
  let draws = 0;
  return new TransactionKeyspace({
    nowMs: 1_700_000_000_000,
    found: values.map(([key, value]) => [key, value && { value, expiresAtMs: 0 }]),
    random: () => (draws++ * 0.618_033_988_749) % 1,
    work,
  });
}

async function buildValue(key: Buffer, size: number): Promise<Value | undefined> {
  const name = String(key).replace(/2$/, '');
  if (name === 'zeros') return Buffer.alloc(100 * size);
  if (name === 'text') return Buffer.alloc(Math.floor(8 * Math.sqrt(size)), 'abc');
  const recipe = recipes[name];
  if (recipe === undefined) return undefined;
  const keyspace = createKeyspace([[key, undefined]]);
  for (const step of split(recipe.replaceAll('KEY', String(key))))
    if (!step.startsWith('xadd')) await execute(await expandInput(step, size), keyspace);
    else
      for (let n = 1; n <= size; n++)
        await execute(await expandInput(step.replace('#', String(n)), size), keyspace);
  return keyspace.get(key);
}
