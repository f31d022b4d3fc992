/**
 * Builds the state that the differential test takes through every way out. It has two halves: one
 * precedes the base backup, and the other reaches a restore point or a standby only as changes.
 *
 * Each half has fixed values, which guarantee several of everything, and what some random cases leave behind.
 */
import { expect } from 'chai';
import { KiB } from '../../../src/runtime/bytes.js';
import { splitIntoChunks, sumBy } from '../../../src/runtime/collections.js';
import { defaultValueThresholds as thresholds } from '../../../src/shard/values/thresholds.js';
import type { Argv, Case } from './cases.js';
import { ConnectionRing } from './connection-ring.js';
import { expandArgument, type Connection } from './connection.js';
import { sendChecked, type Contents, type Value } from './contents.js';
import { sendAlongPath } from './paths.js';
import { farFutureMs, range } from './words.js';

/** A dump splits a collection into parts of this many elements, and reads pages of this many. */
const partLength = 1000;
/** `redis export --scan` reads a shorter collection with one command. */
const atomicLength = 10_000;
/** `kv dump --scan` writes a collection of up to this size as one line. */
const singleLineBytes = 5000;
/** A backup's reader ends a part at this size. */
const partBytes = 512 * KiB;
/** A case with larger arguments leaves nothing behind, because every way out would have to copy them. */
const caseBytesMax = 16 * KiB;
const casesPerKindMax = 2;
/** Streams have the most state, so more of their cases are kept. */
const streamCasesMax = 10;

const collectionKinds = ['list', 'set', 'zset', 'hash', 'expiring', 'stream'] as const;
type CollectionKind = (typeof collectionKinds)[number];

/** A small state exceeds every limit too, but omits most of the large values that the full one has. */
export type StateSize = 'small' | 'full';

export interface FinalState {
  readonly size: StateSize;
  /** The state includes what these cases leave behind. */
  readonly cases: readonly Case[];
}

/** A length and the bytes of each element. If kinds follow, a small state has the size only for them. */
type CollectionSize = readonly [
  length: number,
  elementBytes: number,
  kinds?: readonly CollectionKind[],
];

/** The sizes of the fixed collections. */
const sizes: readonly CollectionSize[] = [
  [thresholds.packedLengthMax, 4],
  [thresholds.packedLengthMax + 1, 4],
  [4, thresholds.packedBytesMax / 4 - 100],
  [4, thresholds.packedBytesMax / 4 + 1],
  [4, singleLineBytes / 4 + 1],
  [partLength, 5, []],
  // The list `list:long` and the stream `backlog` are longer than a part too.
  [partLength + 1, 5, ['set', 'zset', 'expiring']],
  [5, partBytes / 4, ['hash', 'stream']],
];

/** Returns the commands that add the elements with these indexes to a collection. */
function addElements(
  kind: CollectionKind,
  key: string,
  indexes: readonly number[],
  elementBytes: number,
): string[] {
  const name = (index: number): string => `e<${elementBytes}>${index}`;
  if (kind === 'stream') return indexes.map((at) => `XADD ${key} ${at + 1}-1 f ${name(at)}`);
  return [...splitIntoChunks(indexes, partLength)].flatMap((chunk) => {
    const list = (format: (index: number) => string): string => chunk.map(format).join(' ');
    if (kind === 'list') return [`RPUSH ${key} ${list(name)}`];
    if (kind === 'set') return [`SADD ${key} ${list(name)}`];
    if (kind === 'zset') return [`ZADD ${key} ${list((at) => `${(at % 50) / 7 - 3} ${name(at)}`)}`];
    const expiries = range(kind === 'expiring' ? 2 : 0).flatMap((turn) => {
      const fields = chunk.filter((at) => at % 3 === turn).map(name);
      const command = `HPEXPIREAT ${key} ${farFutureMs + turn} FIELDS ${fields.length}`;
      return fields.length > 0 ? [`${command} ${fields.join(' ')}`] : [];
    });
    return [`HSET ${key} ${list((at) => `${name(at)} ${at}`)}`, ...expiries];
  });
}

/** Builds a stream whose groups share pending entries and the names of consumers, but differ in all else. */
function buildBusyStream(key: string, length: number): string[] {
  const groups = ['billing', 'shipping', '\xfe', '\xff'];
  return [
    ...addElements('stream', key, range(length), 8),
    ...['destroyed', ...groups].flatMap((group, at) => [
      `XGROUP CREATE ${key} ${group} 0`,
      `XREADGROUP GROUP ${group} ann COUNT ${3 + at} STREAMS ${key} >`,
      `XREADGROUP GROUP ${group} deleted COUNT 1 STREAMS ${key} >`,
      `XREADGROUP GROUP ${group} \xff${at} COUNT ${at === 1 || at === 2 ? length - 15 : 5} STREAMS ${key} >`,
      `XCLAIM ${key} ${group} bob 0 2-1 TIME ${1000 + at} RETRYCOUNT ${7 + at}`,
      `XGROUP CREATECONSUMER ${key} ${group} idle${at}`,
      `XGROUP DELCONSUMER ${key} ${group} deleted`,
    ]),
    `XGROUP DESTROY ${key} destroyed`,
    `XGROUP CREATE ${key} unused $`,
    `XGROUP CREATE ${key} counted 4-1 ENTRIESREAD 4`,
    `XACK ${key} billing 3-1`,
    // Both entries stay pending.
    `XDEL ${key} 2-1`,
    `XTRIM ${key} MINID 2`,
  ];
}

/** Builds the small values that have an unusual state. Their keys start with `prefix`. */
function buildOddValues(prefix: string): string[] {
  return [
    ...buildBusyStream('%busy', 20),
    'XGROUP CREATE %new-stream first $ MKSTREAM',
    'XGROUP CREATE %new-stream second 5-5',
    'XGROUP CREATE %new-stream ahead 0 ENTRIESREAD 7',
    'XADD %emptied MAXLEN 0 7-7 f v',
    'XADD %last-id 18446744073709551615-18446744073709551615 f v f again',
    'XADD %counters 1-1 f v',
    'XSETID %counters 9-9 ENTRIESADDED 9007199254740993 MAXDELETEDID 5-5',
    // These streams have pending entries above their last id. `kv dump --scan` reads the second in pages.
    ...[3, 300].flatMap((length) => [
      ...addElements('stream', `%rewound${length}`, range(length), 8),
      `XGROUP CREATE %rewound${length} g 0`,
      `XREADGROUP GROUP g ann STREAMS %rewound${length} >`,
      `XTRIM %rewound${length} MAXLEN 0`,
      `XSETID %rewound${length} 1-1`,
    ]),
    'ZADD %scores -inf a inf b 0.1 c 1e300 d 5e-324 e -0 f 9007199254740993 \xff',
    'RPUSH %numbers 0 -0 007 -1 9223372036854775807 9223372036854775808  1.0',
    'PFADD %sparse a b c',
    `PFADD %dense ${range(3000).join(' ')}`,
    'SET %empty ',
    `SET %\xff\0\r\n{ \xfe\0 PXAT ${farFutureMs + 1}`,
    `SET %expiring 1 PXAT ${farFutureMs + 2}`,
    'HSET %\xfe\0} \xff \0  empty',
    `PEXPIREAT %\xfe\0} ${farFutureMs + 3}`,
    'SETBIT %bitmap 7 1',
    'SETBIT %bitmap 2000000 1',
    `PEXPIREAT %bitmap ${farFutureMs + 4}`,
    'SETBIT %zeros 1000000 0',
  ].map((line) => line.replace('%', prefix));
}

const nameCollection = (kind: string, [length, bytes]: CollectionSize): string =>
  `${kind}:${length}x${bytes}`;

function buildFirstHalf(stateSize: StateSize): string[] {
  const isFull = stateSize === 'full';
  const stringLengths = [thresholds.rewrittenStringBytesMax, thresholds.recordStringBytesMax];
  return [
    ...['15', '0'].flatMap((database) => [`SELECT ${database}`, ...buildOddValues('old:')]),
    ...collectionKinds.flatMap((kind) =>
      sizes.flatMap((size, at) => {
        const [length, elementBytes, kinds = collectionKinds] = size;
        if (!isFull && !kinds.includes(kind)) return [];
        const key = nameCollection(kind, size);
        const expiry = at % 3 === 1 ? [] : [`PEXPIREAT ${key} ${farFutureMs + at}`];
        return [...addElements(kind, key, range(length), elementBytes), ...expiry];
      }),
    ),
    ...collectionKinds.flatMap((kind) =>
      addElements(kind, `${kind}:grown`, range(thresholds.packedLengthMax), 4),
    ),
    ...addElements('list', 'list:long', range(atomicLength + 1), 6),
    ...stringLengths.flatMap((length) => [
      ...(isFull ? [`SET string:${length} s<${length}>`] : []),
      `SET string:${length + 1} s<${length + 1}> PXAT ${farFutureMs}`,
    ]),
    ...buildBusyStream('backlog', partLength + 20),
    ...['deleted', 'renamed', 'replaced'].flatMap((key) => addElements('set', key, range(200), 5)),
    'SELECT 7',
    ...addElements('hash', 'flushed', range(200), 5),
  ];
}

/** Changes the values of the first half in place, and adds new ones. */
function buildSecondHalf(): string[] {
  const [set, zset, hash] = ['set', 'zset', 'expiring'].map((kind) =>
    nameCollection(kind, [partLength + 1, 5]),
  );
  return [
    'SELECT 7',
    'FLUSHDB',
    ...['3', '0'].flatMap((database) => [`SELECT ${database}`, ...buildOddValues('new:')]),
    // These collections outgrow the packed form.
    ...collectionKinds.flatMap((kind) =>
      addElements(kind, `${kind}:grown`, range(3, thresholds.packedLengthMax), 4),
    ),
    'LPOP list:long 3',
    'LPUSH list:long a b c d',
    'LSET list:long 5000 changed',
    `ZINCRBY ${zset} 0.5 e<5>17`,
    `ZREM ${zset} e<5>18`,
    `ZADD ${zset} 1 added`,
    `HPERSIST ${hash} FIELDS 1 e<5>0`,
    `HPEXPIREAT ${hash} ${farFutureMs + 9} FIELDS 2 e<5>1 e<5>2`,
    `HDEL ${hash} e<5>3`,
    `HSET ${hash} e<5>4 changed added 1`,
    `PERSIST ${hash}`,
    `SMOVE ${set} renamed e<5>1000`,
    `SADD ${set} added`,
    `SETRANGE string:${thresholds.rewrittenStringBytesMax + 1} 8190 changed`,
    'SETBIT old:bitmap 7 0',
    'PFADD old:sparse d',
    'DEL deleted old:empty',
    'RENAME renamed {renamed}again',
    'SET replaced string',
    'COPY old:busy copied DB 9',
    ...['backlog', 'old:busy'].flatMap((key) => [
      `XADD ${key} 5000-1 other fields`,
      `XACK ${key} shipping 4-1`,
      `XCLAIM ${key} billing cy 0 4-1`,
      `XGROUP DESTROY ${key} \xfe`,
      `XGROUP CREATE ${key} added 0`,
      `XREADGROUP GROUP added ann COUNT 2 STREAMS ${key} >`,
      // This read makes the consumer's seen time later than its active time.
      `XREADGROUP GROUP billing ann STREAMS ${key} 0`,
    ]),
  ];
}

/** Collects the latest small cases of each kind while the differential test runs. */
export class CaseSample {
  private readonly casesByKind = new Map<string, readonly Case[]>();

  add(testCase: Case): void {
    const { shape, setup, steps } = testCase;
    const words = [...setup, ...steps.flatMap(({ operations }) => operations.flat())].flat();
    if (sumBy(words, (word) => expandArgument(word).length) > caseBytesMax) return;
    const countMax = shape.kind === 'stream' ? streamCasesMax : casesPerKindMax;
    const cases = [...(this.casesByKind.get(shape.kind) ?? []), testCase];
    this.casesByKind.set(shape.kind, cases.slice(-countMax));
  }

  list(): readonly Case[] {
    return [...this.casesByKind.values()].flat();
  }
}

/** Writes one half of the state. The first half expects an empty server. */
export async function writeHalf(
  connection: Connection,
  half: 'first' | 'second',
  { size, cases }: FinalState,
): Promise<void> {
  const lines = half === 'first' ? buildFirstHalf(size) : buildSecondHalf();
  const commands = lines.map((line): Argv => line.split(' '));
  await sendChecked(connection, [...commands, ['SELECT', '0']]);
  for (const [at, testCase] of cases.entries())
    if (at % 2 === (half === 'first' ? 0 : 1)) await keepCase(connection, testCase, `case${at}:`);
}

/**
 * Runs a case again, because the comparison has deleted its keys, and then puts `prefix` before their
 * names. They keep their hash tags, so RENAME leaves their records as the case has written them.
 */
async function keepCase(connection: Connection, testCase: Case, prefix: string): Promise<void> {
  const ring = new ConnectionRing([connection]);
  await connection.send(testCase.setup);
  for (const step of testCase.steps) await sendAlongPath(ring, step, step.operations.flat());
  for (const database of ['1', '0']) {
    const [, listing] = await sendChecked(connection, [
      ['SELECT', database],
      ['KEYS', '{?}*'],
    ]);
    const keys = listing?.items.map(({ text }) => text ?? '') ?? [];
    await sendChecked(
      connection,
      keys.map((key) => ['RENAME', key, prefix + key]),
    );
  }
}

/** Asserts that the state has several of everything, so that no change to it can weaken the test unnoticed. */
export function expectVariety(contents: Contents, size: StateSize): void {
  const [names, values] = [[...contents.keys()], [...contents.values()]];
  const groups = values.flatMap((value) => value.groups ?? []);
  const consumers = groups.flatMap((group) => group.consumers);
  const count = (isMatch: (value: Value) => boolean): number => values.filter(isMatch).length;
  const listColumn = (rows: Value['elements'][number] | undefined, at: number): unknown[] =>
    typeof rows === 'object' && rows !== null ? rows.map((row) => row?.[at]) : [];
  const listPendingIds = (value: Value): unknown[] =>
    (value.groups ?? []).flatMap(({ fields }) => listColumn(fields['pending'], 0));
  const counts: Record<string, number> = {
    databases: new Set(names.map((name) => name.split(' ')[0])).size,
    'keys of random cases': names.filter((name) => name.includes(' case')).length,
    'binary keys': names.filter((name) => name.includes('\0')).length,
    HyperLogLogs: count(({ type, elements }) => type === 'string' && elements.length === 2),
    'hashes whose fields expire at different times, or never': count(
      ({ type, elements }) => type === 'hash' && new Set(listColumn(elements, 2)).size > 2,
    ),
    'empty streams': count(({ type, length }) => type === 'stream' && length === 0),
    'streams with an entry that is pending in several groups': count(
      (value) => new Set(listPendingIds(value)).size < listPendingIds(value).length,
    ),
    'streams with a deleted entry that is pending': count((value) => {
      const ids = new Set(listColumn(value.elements, 0));
      return listPendingIds(value).some((id) => !ids.has(id));
    }),
    'groups with several consumers': groups.filter((group) => group.consumers.length > 2).length,
    'groups without consumers': groups.filter((group) => group.consumers.length === 0).length,
    'groups with several pages of pending entries': groups.filter(
      ({ fields }) => Number(fields['pel-count']) > partLength,
    ).length,
    'consumers that were never active': consumers.filter((each) => each['active-time'] === '-1')
      .length,
    'consumers that were seen after they were active': consumers.filter(
      (each) => each['active-time'] !== '-1' && each['active-time'] !== each['seen-time'],
    ).length,
  };
  for (const type of ['string', 'list', 'set', 'zset', 'hash', 'stream']) {
    const lengths = values.filter((value) => value.type === type).map(({ length }) => length);
    const limits =
      type === 'string'
        ? [thresholds.rewrittenStringBytesMax, thresholds.recordStringBytesMax]
        : [thresholds.packedLengthMax, partLength];
    for (const limit of limits) {
      const what = `the lengths of type ${type}`;
      if (size === 'full') expect(lengths, what).to.include.members([limit, limit + 1]);
      else expect(Math.max(...lengths), what).to.be.above(limit);
    }
    counts[`expiring keys of type ${type}`] = count(
      (value) => value.type === type && value.expiresAtMs !== '-1',
    );
  }
  for (const [what, found] of Object.entries(counts)) expect(found, what).to.be.at.least(2);
}
