/**
 * The arguments of a differential test case, and the commands that build its values. Arguments depend
 * on the shape, so that they hit the ends of a collection, its middle and its large element.
 *
 * No result may depend on the time, so an expiry is either in the past or at least a day away.
 */
import type { Random } from '../../../raft/random.js';
import { chunkBytes } from '../../../src/shard/values/string/chunk-codec.js';
import { defaultValueThresholds } from '../../../src/shard/values/thresholds.js';
import { pick, type Words } from '../support/random-commands.js';
import type { Shape } from './shapes.js';

/** In a cluster of four shards, each of these hash tags but `e` has its own, and `e` shares that of `a`. */
export const otherTags = ['b', 'c', 'd', 'e'];
export const mainKey = '{a}main';
/** An absolute expiry from this Unix time in milliseconds on cannot stem from a relative one. */
export const farFutureMs = 9e12;
/** XREAD and related commands end their replies early after 2,000 entries. */
const readCountMax = 1500;
/** A script can pass at most 8,000 arguments to a command. */
const runLengthMax = 3000;

export const range = (length: number, first = 0): number[] =>
  Array.from({ length }, (_, index) => first + index);

/** The elements of a shape, by index. An index between two integers gives an absent element. */
class Elements {
  private readonly shape: Shape;
  private readonly random: Random;
  /** If true, a hash has its large element in a field's name, and otherwise in its value. */
  private readonly hasLargeName: boolean;
  /** This many neighbours in a sorted set have the same score. */
  private readonly tieLength: number;

  constructor(shape: Shape, random: Random) {
    this.shape = shape;
    this.random = random;
    this.hasLargeName = !['hash', 'expiring'].includes(shape.kind) || random.nextInt(2) === 0;
    this.tieLength = pick([1, 1, 3, 300], random);
  }

  /** Names sort by index. `connection.ts` explains the notation for long arguments. */
  name(index: number, hasFullSize = this.hasLargeName): string {
    const { large, elementBytes } = this.shape;
    const digits = String(1_000_000 + 2 * index);
    if (hasFullSize && index === large?.index) return `${digits}<${large.bytes}>`;
    return hasFullSize && elementBytes !== undefined ? `m<${elementBytes}>${digits}` : digits;
  }

  value(index: number): string {
    return this.name(index, !this.hasLargeName);
  }

  score(index: number): number {
    return this.shape.kind === 'lex' ? 0 : Math.floor(index / this.tieLength) / 2 - 3;
  }

  id(index: number): string {
    return `${Math.floor(index) + 2}-${Number.isInteger(index) ? 0 : 1}`;
  }

  /** Places are random, so that no two have the same distance from a third. */
  place(): string {
    return `${this.random.nextInt(2e7) / 1e6 - 10} ${this.random.nextInt(2e7) / 1e6 + 35}`;
  }

  /** Returns the commands that store these elements under `key`. */
  add(key: string, indexes: readonly number[]): string[] {
    const list = (format: (index: number) => string): string => indexes.map(format).join(' ');
    const names = list((index) => this.name(index));
    const hash = `HSET ${key} ${list((index) => `${this.name(index)} ${this.value(index)}`)}`;
    switch (this.shape.kind) {
      case 'string':
        return [`SET ${key} ${key === mainKey ? `s<${this.shape.length}>` : 'short'}`];
      case 'counter':
      case 'manyKeys':
        return [`SET ${key} ${indexes.length}`];
      case 'hyperloglog':
        return [`PFADD ${key} ${names}`];
      case 'hash':
        return [hash];
      case 'expiring':
        return [
          hash,
          ...range(2).map((turn) => {
            const fields = indexes.filter((_, at) => at === 0 || at % 3 === turn);
            const text = fields.map((index) => this.name(index)).join(' ');
            return `HPEXPIREAT ${key} ${farFutureMs + turn} FIELDS ${fields.length} ${text}`;
          }),
        ];
      case 'list':
        return [`RPUSH ${key} ${names}`];
      case 'set':
        return [`SADD ${key} ${names}`];
      case 'zset':
      case 'lex':
        return [`ZADD ${key} ${list((index) => `${this.score(index)} ${this.name(index)}`)}`];
      case 'geo':
        return [`GEOADD ${key} ${list((index) => `${this.place()} ${this.name(index)}`)}`];
      case 'stream':
        return [
          ...indexes.map((index) => `XADD ${key} ${this.id(index)} f ${this.name(index)}`),
          `XGROUP CREATE ${key} g1 0`,
          ...['ann', 'bob'].map((consumer) => {
            const count = 1 + this.random.nextInt(Math.min(indexes.length, readCountMax));
            return `XREADGROUP GROUP g1 ${consumer} COUNT ${count} STREAMS ${key} >`;
          }),
        ];
    }
  }

  /** Returns the command that removes these elements, which are the last ones. */
  remove(key: string, indexes: readonly number[]): string {
    const { kind } = this.shape;
    if (kind === 'list') return `RPOP ${key} ${indexes.length}`;
    if (kind === 'stream') return `XDEL ${key} ${indexes.map((at) => this.id(at)).join(' ')}`;
    const command = kind === 'set' ? 'SREM' : kind === 'zset' ? 'ZREM' : 'HDEL';
    return `${command} ${key} ${indexes.map((index) => this.name(index)).join(' ')}`;
  }
}

export interface Vocabulary {
  /** The commands that build the values. */
  readonly setup: readonly string[];
  /** The words for commands whose keys must share a slot. */
  readonly inOneSlot: Words;
  readonly acrossSlots: Words;
}

export function createVocabulary(shape: Shape, random: Random): Vocabulary {
  const { kind, length, removed = 0 } = shape;
  const elements = new Elements(shape, random);
  const tag = pick(otherTags, random);
  const near = ['{a}near', '{a}near', '{a}absent'];
  const far = [`{${tag}}far`, `{${tag}}far`, `{${tag}}absent`];
  const manyKeys = (tags: readonly string[]): string[] =>
    range(kind === 'manyKeys' ? length : 0).map(
      (index) => `{${tags[index % tags.length]}}${index}`,
    );
  const nameKeys = (others: readonly string[], tags: readonly string[]): Words => ({
    main: [mainKey],
    key: () => (random.nextInt(8) === 0 ? 'other' : mainKey),
    other: () => (random.nextInt(15) === 0 ? '{a}wrong' : pick(others, random)),
    target: ['other', 'other', 'main'],
    spare: [`{${tags.at(-1)}}spare`],
    keys: [manyKeys(tags).join(' ')],
    keyPairs: [
      manyKeys(tags)
        .map((key) => `${key} integer`)
        .join(' '),
    ],
  });
  const overlapping = (): number[] =>
    range(pick([2, 5], random), random.nextInt(Math.min(length, 10)));
  const indexes = kind === 'string' ? [] : range(length + removed);
  const setup = [
    ...elements.add(mainKey, indexes),
    ...(removed > 0 ? [elements.remove(mainKey, range(removed, length))] : []),
    ...(random.nextInt(4) === 0 ? [`PEXPIREAT ${mainKey} ${farFutureMs}`] : []),
    ...elements.add('{a}near', overlapping()),
    ...elements.add(`{${tag}}far`, overlapping()),
    kind === 'list' ? 'SADD {a}wrong 1' : 'RPUSH {a}wrong 1',
  ];
  const words = { ...options, ...createSizedWords(shape, elements, random) };
  return {
    setup,
    inOneSlot: { ...words, ...nameKeys(near, ['a']) },
    acrossSlots: { ...words, ...nameKeys([...near, ...far, ...far], ['a', tag]) },
  };
}

function createSizedWords(shape: Shape, elements: Elements, random: Random): Words {
  const { kind, length, large } = shape;
  const drawIndex = (): number => {
    const landmarks = [
      0,
      Math.floor(length / 2),
      length - 1,
      large?.index ?? random.nextInt(length),
    ];
    // In a string, the boundaries of chunks matter too.
    if (kind === 'string') landmarks.push(chunkBytes * random.nextInt(10));
    return Math.max(0, pick(landmarks, random) + pick([-2, -1, 0, 0, 0, 1, 2], random));
  };
  const drawElement = (): number => drawIndex() + (random.nextInt(5) === 0 ? 0.5 : 0);
  const drawCount = (): number =>
    pick([1, 2, 3, Math.ceil(length / 3), 1 + random.nextInt(length), length + 1], random);
  /** Draws consecutive elements, which either exist or do not. */
  const drawRun = (): number[] => {
    const count = Math.min(drawCount(), runLengthMax);
    return range(count, pick([0, 0.5, Math.max(0, length - count), length], random));
  };
  const formatRun = (format: (index: number) => string) => (): string =>
    drawRun().map(format).join(' ');
  const signed = (index: number): number => (random.nextInt(2) === 0 ? index : index - length);
  const bound = (open: string, format: (index: number) => string) => (): string =>
    random.nextInt(3) === 0 ? open : format(drawElement());
  const formatScore = (index: number): string => pick(['', '('], random) + elements.score(index);
  const formatName = (index: number): string => pick(['[', '('], random) + elements.name(index);
  const formatId = (index: number): string => pick(['', '('], random) + elements.id(index);
  // Two relative expiries are never equal, because the clock would then decide GT and LT.
  let draws = 0;
  const drawSeconds = (): number => 86_400 * (1 + ((++draws * 37) % 1009));
  // A stream with many large entries would reach the limit on the replies of XREAD.
  let largeValuesLeft = 1;
  let lastIndex = length + (shape.removed ?? 0);

  return {
    index: () => String(signed(drawIndex())),
    indexes: () => {
      const [first = 0, last = 0] = [drawIndex(), drawIndex()].sort((a, b) => a - b);
      return pick(['0 -1', '1 -2', 'index index', `${signed(first)} ${signed(last)}`], random);
    },
    count: () => String(random.nextInt(12) === 0 ? 0 : drawCount()),
    readCount: () => `COUNT ${Math.min(drawCount(), readCountMax)}`,
    offset: () => String(drawIndex() + pick([0, 0, 0, 3 * chunkBytes], random)),
    bitOffset: () => String(8 * drawIndex() + random.nextInt(8)),
    element: () => (random.nextInt(12) === 0 ? 'oddElement' : elements.name(drawElement())),
    elements: formatRun((index) => elements.name(index)),
    value: () => {
      if (random.nextInt(6) > 0 || largeValuesLeft-- <= 0) return elements.name(drawIndex() + 0.5);
      return `v<${large?.bytes ?? pick([defaultValueThresholds.packedBytesMax, 3 * chunkBytes], random)}>`;
    },
    text: ['short', 'short', 'value', '', `t<${kind === 'string' ? length : 10}>`],
    pairs: formatRun((index) => `${elements.name(index)} ${elements.value(index + 1)}`),
    fields: () => {
      const indexes = random.nextInt(4) === 0 ? drawRun() : [drawElement(), drawElement()];
      return `FIELDS ${indexes.length} ${indexes.map((at) => elements.name(at)).join(' ')}`;
    },
    score: () =>
      kind !== 'lex' && random.nextInt(8) === 0 ? 'oddScore' : String(elements.score(drawIndex())),
    manyScored: formatRun((index) => `${elements.score(length - index)} ${elements.name(index)}`),
    minScore: bound('-inf', formatScore),
    maxScore: bound('+inf', formatScore),
    minName: bound('-', formatName),
    maxName: bound('+', formatName),
    place: () => elements.place(),
    id: () => elements.id(drawElement()),
    ids: formatRun((index) => elements.id(index)),
    minId: bound('-', formatId),
    maxId: bound('+', formatId),
    newId: () => pick([elements.id(lastIndex++), `${lastIndex + 1}-*`], random),
    newLastId: () => pick([elements.id(lastIndex++), 'id'], random),
    seconds: () => String(drawSeconds()),
    milliseconds: () => String(1000 * drawSeconds()),
  };
}

/** The words that are the same for all shapes. */
const options: Words = {
  oddElement: ['', '0', '-1', 'z\0\xff', '\xff\xff'],
  oddScore: ['inf', '-inf', '0', '1e17', '0.1'],
  integer: ['0', '1', '-1', '2', '-2', '1000', '9223372036854775807'],
  float: ['0.5', '-1.25', '0.1', '3e3'],
  atMs: [...range(9, farFutureMs).map(String), '1'],
  atSeconds: [...range(9, farFutureMs / 1000).map(String), '1'],
  condition: ['NX', 'XX', 'GT', 'LT'],
  existence: ['NX', 'XX'],
  expiry: ['EX seconds', 'PX milliseconds', 'EXAT atSeconds', 'PXAT atMs'],
  setExpiry: ['expiry', 'expiry', 'KEEPTTL'],
  getExpiry: ['expiry', 'expiry', 'PERSIST'],
  objectField: ['ENCODING', 'REFCOUNT', 'IDLETIME'],
  payload: ['<own-dump>', '<redis-dump>'],
  scanOption: ['COUNT 3', 'COUNT 10000', 'MATCH *[24a]', 'MATCH 10000*'],
  typeName: ['string', 'list', 'hash', 'set', 'zset', 'stream'],
  keyPattern: ['*', '{a}*', '*r'],
  sample: ['count', 'count', '-1', '-5'],
  timeout: ['0.001'],
  get: ['GET'],
  comparison: ['IFEQ text', 'IFNE text', 'IFDNE 0123456789abcdef'],
  setCondition: ['existence', 'comparison'],
  lcsOption: ['LEN', 'IDX', 'IDX MINMATCHLEN 2 WITHMATCHLEN'],
  bit: ['0', '1'],
  bitRange: ['indexes', 'indexes BYTE', 'bitOffset bitOffset BIT'],
  bitOperator: ['AND', 'OR', 'XOR'],
  bitType: ['u1', 'u8', 'i13', 'u63', 'i64'],
  bitRead: ['GET bitType bitOffset'],
  bitWrite: ['overflow? SET bitType bitOffset 77', 'overflow? INCRBY bitType bitOffset -1000'],
  overflow: ['OVERFLOW WRAP', 'OVERFLOW SAT', 'OVERFLOW FAIL'],
  pair: ['element value'],
  withValues: ['WITHVALUES'],
  noValues: ['NOVALUES'],
  fieldCondition: ['FNX', 'FXX'],
  side: ['BEFORE', 'AFTER'],
  end: ['LEFT', 'RIGHT'],
  popCount: ['COUNT count'],
  positionOption: ['RANK -1', 'RANK 2', 'COUNT 0', 'COUNT 2', 'MAXLEN count'],
  sortOption: ['DESC', 'limit', 'GET #'],
  limit: ['LIMIT count count', 'LIMIT 0 count', 'LIMIT count -1'],
  cardinalityLimit: ['LIMIT count'],
  scored: ['score element'],
  addOption: ['NX', 'XX', 'GT', 'LT'],
  changed: ['CH'],
  rev: ['REV'],
  withScore: ['WITHSCORE'],
  withScores: ['WITHSCORES'],
  extreme: ['MIN', 'MAX'],
  combination: ['WEIGHTS 2 -0.5', 'AGGREGATE MIN', 'AGGREGATE MAX'],
  unit: ['m', 'km', 'mi', 'ft'],
  radius: ['100 km', '400 mi', '3000 km'],
  origin: ['FROMMEMBER element', 'FROMLONLAT place'],
  area: ['BYRADIUS radius', 'BYBOX 900 radius'],
  geoOrder: ['ASC popCount?', 'DESC popCount?'],
  geoField: ['WITHDIST', 'WITHHASH', 'WITHCOORD'],
  // With ACKED, Redis may stop at the end of a block of entries before it reaches a MAXLEN above 0.
  trim: ['MAXLEN count deletingPolicy?', 'MAXLEN 0 ACKED', 'MINID id policy?'],
  deletingPolicy: ['KEEPREF', 'DELREF'],
  policy: ['KEEPREF', 'DELREF', 'ACKED'],
  group: ['g1', 'g1', 'g1', 'g1', 'g2'],
  consumer: ['ann', 'bob', 'cy'],
  position: ['id', '0', '$'],
  block: ['BLOCK 1'],
  noAck: ['NOACK'],
  justId: ['JUSTID'],
  idleTime: ['0', '0', '0', '99999999'],
  claimOption: ['FORCE', 'JUSTID', 'RETRYCOUNT 5'],
  full: ['FULL', 'FULL COUNT count'],
};
