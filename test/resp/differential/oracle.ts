/**
 * The test oracle, which decides with Redis' help whether a reply of Quorate is right.
 *
 * Most commands are simply repeated on Redis. Where Redis may choose among several replies, Quorate
 * runs first, and Redis then checks its choice. For example, if SPOP has returned `b`, Redis pops
 * from a copy to show the form of the reply, and must then be able to remove `b` from the set.
 *
 * The oracle ignores only what Redis leaves open, what has changed since Redis 7.4, and what
 * docs/reference/redis-differences.md lists.
 */
import { maskStreamReply } from '../support/stream-mask.js';
import type { Argv } from './cases.js';
import { encodeReply, type Reply } from './connection.js';
import { farFutureMs } from './words.js';

export interface Check {
  /** The commands that Redis runs in the place of Quorate's. */
  readonly commands: readonly Argv[];
  /** Takes Redis' replies, and returns two texts that must be equal: Quorate's, and the right one. */
  compare(replies: readonly Reply[]): readonly [actual: string, expected: string];
}

export const missingReply: Reply = { type: '-', text: 'no reply', items: [] };

/** The commands whose replies have no order. */
const unordered = /^(KEYS|HKEYS|HVALS|HGETALL|SMEMBERS|SINTER|SUNION|SDIFF)$/;
/** The two servers run a command at different times, but much less than this apart. */
const clockToleranceMs = 3_600_000;

export function createCheck(argv: Argv, ours: Reply): Check {
  const check = chooseCheck(argv, ours);
  if (!/^B?Z/.test(argv[0] ?? '')) return check;
  return { ...check, compare: (replies) => check.compare(replies.map(replaceNegativeZeros)) };
}

/** Redis keeps a score of -0 in a large sorted set, but Quorate never does. */
function replaceNegativeZeros({ type, text, items }: Reply): Reply {
  return { type, text: text === '-0' ? '0' : text, items: items.map(replaceNegativeZeros) };
}

function chooseCheck(argv: Argv, ours: Reply): Check {
  const [name = '', key = ''] = argv;
  // DELIFEQ is from Valkey. Redis has an equivalent, which words the error for a wrong type differently.
  if (name === 'DELIFEQ')
    return checkEquality(
      ours.type === '-' ? ['GET', key] : ['DELEX', key, 'IFEQ', ...argv.slice(2)],
      ours,
    );
  if (ours.type === '-') return checkEquality(argv, ours);
  switch (name) {
    case 'SPOP':
      return checkPop(argv, ours);
    case 'SRANDMEMBER':
      return checkSample(argv, ours, ['SMEMBERS', key]);
    case 'HRANDFIELD':
      return checkSample(argv, ours, [argv.length > 3 ? 'HGETALL' : 'HKEYS', key]);
    case 'ZRANDMEMBER':
      return checkSample(argv, ours, ['ZRANGE', key, '0', '-1', ...argv.slice(3)]);
    case 'RANDOMKEY':
      return checkSample(argv, ours, ['KEYS', '*']);
    case 'DBSIZE':
      return checkKeyCount(ours);
    case 'SCAN':
    case 'HSCAN':
    case 'SSCAN':
    case 'ZSCAN':
      return checkScan(argv, ours);
    default:
      return checkEquality(argv, ours);
  }
}

function checkEquality(argv: Argv, ours: Reply): Check {
  return {
    commands: [argv],
    compare: ([theirs = missingReply]) => [
      formatReply(argv, alignTimes(argv, ours, theirs)),
      formatReply(argv, theirs),
    ],
  };
}

/** Formats the part of a reply that Redis guarantees. */
function formatReply(argv: Argv, reply: Reply): string {
  const [name = ''] = argv;
  if (reply.type === '-' || reply.text === null) return maskStreamReply(encodeReply(reply), name);
  // These replies describe how a server stores a value, or how much an approximate trim has removed.
  if (/^(DUMP|OBJECT|MEMORY)$/.test(name) || (name === 'XTRIM' && /[~=]/.test(argv[3] ?? '')))
    return reply.type;
  if (unordered.test(name) || (name === 'GEOSEARCH' && !/ (ASC|DESC)/.test(argv.join(' '))))
    return (
      reply.type +
      listElements(reply, name === 'HGETALL')
        .sort()
        .join('')
    );
  if (name.startsWith('GEO')) return encodeReply(shortenCoordinates(reply));
  return maskStreamReply(encodeReply(reply), name);
}

/** Redis 8 prints coordinates with fewer digits than Redis 7.4, and tiny ones with an exponent. */
function shortenCoordinates(reply: Reply): Reply {
  const { text, items } = reply;
  const isCoordinate = /^-?\d+\.\d{5,}(e-\d+)?$/.test(text ?? '');
  return {
    ...reply,
    text: isCoordinate ? Number(text).toFixed(10) : text,
    items: items.map(shortenCoordinates),
  };
}

/** Replaces the times that depend on Quorate's clock by those of Redis, if they are close. */
function alignTimes(argv: Argv, ours: Reply, theirs: Reply): Reply {
  const [, inMs, kind] = /^H?(P?)(TTL|EXPIRETIME)$/.exec(argv[0] ?? '') ?? [];
  if (kind === undefined) return ours;
  const items = ours.items.map((item, at) => alignTimes(argv, item, theirs.items[at] ?? item));
  const [ourMs = 0, theirMs = 0] = [ours, theirs].map(
    ({ text }) => Number(text) * (inMs ? 1 : 1000),
  );
  const isExact = Math.min(ourMs, theirMs) <= 0 || (kind !== 'TTL' && theirMs >= farFutureMs);
  return !isExact && Math.abs(ourMs - theirMs) < clockToleranceMs ? theirs : { ...ours, items };
}

/** Lists the strings of a reply, whether it is a single one, a flat array or an array of pairs. */
function listStrings(reply: Reply): string[] {
  if (reply.text === null) return [];
  return '*%~'.includes(reply.type) ? reply.items.flatMap(listStrings) : [reply.text];
}

function listElements(reply: Reply, hasPairs: boolean): string[] {
  const strings = listStrings(reply).map((text) => `${text}\r\n`);
  return hasPairs ? strings.flatMap((text, at) => (at % 2 ? [] : text + strings[at + 1])) : strings;
}

/** Formats the types in a reply, without its contents. */
function formatTypes({ type, text, items }: Reply): string {
  return text === null ? `${type}-1` : `${type}(${items.map(formatTypes).join('')})`;
}

/** A sample must have the form of Redis' own, and take its elements from the `listing`. */
function checkSample(argv: Argv, ours: Reply, listing: Argv): Check {
  return {
    commands: [argv, listing],
    compare: ([theirs = missingReply, all = missingReply]) => {
      const hasPairs = argv.length > 3;
      const elements = new Set(listElements(all, hasPairs));
      const mayRepeat = Number(argv[2]) < 0;
      const wrong = listElements(ours, hasPairs).filter((element) =>
        mayRepeat ? !elements.has(element) : !elements.delete(element),
      );
      return [formatTypes(ours) + wrong.join(''), formatTypes(theirs)];
    },
  };
}

/** Redis' DBSIZE also counts the expired keys that it has not yet removed, but its KEYS omits them. */
function checkKeyCount(ours: Reply): Check {
  return {
    commands: [['KEYS', '*']],
    compare: ([keys = missingReply]) => [encodeReply(ours), `:${keys.items.length}\r\n`],
  };
}

function checkPop([, key = '', ...count]: Argv, ours: Reply): Check {
  const popped = listStrings(ours);
  const copy = `${key}:copy`;
  return {
    commands: [
      ['COPY', key, copy],
      ['SPOP', copy, ...count],
      ['DEL', copy],
      // SREM needs at least one member.
      ['SREM', key, 'no member', ...popped],
    ],
    compare: ([, theirs = missingReply, , removed]) => [
      `${popped.length} members, ${formatTypes(ours)}`,
      `${removed?.text} members, ${formatTypes(theirs)}`,
    ],
  };
}

/** For a large set, Redis' ZSCAN prints scores with other digits than its other commands do. */
function reformatScores(page: Reply): Reply {
  const items = page.items.map((item, at) =>
    at % 2 === 0 || item.text?.endsWith('inf')
      ? item
      : { ...item, text: String(Number(item.text)) },
  );
  return { ...page, items };
}

/** A page must hold only elements that match, and all of them if it is the only page. */
function checkScan(argv: Argv, ours: Reply): Check {
  const hasPairs = /^[HZ]/.test(argv[0] ?? '') && !argv.includes('NOVALUES');
  const list = ({ items: [, page = missingReply] }: Reply): string[] =>
    [...new Set(listElements(argv[0] === 'ZSCAN' ? reformatScores(page) : page, hasPairs))].sort();
  return {
    commands: [[...argv, 'COUNT', '1000000']],
    compare: ([theirs = missingReply]) => {
      const found = new Set(list(ours));
      const isComplete = ours.items[0]?.text === '0';
      const expected = list(theirs).filter((element) => isComplete || found.has(element));
      return [ours.type + [...found].join(''), theirs.type + expected.join('')];
    },
  };
}
