/**
 * The geospatial commands. A geospatial index is a sorted set whose scores are the geohashes of its
 * members' coordinates.
 */
import { noBytes } from '../../../runtime/bytes.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import type { RangeBound, ScoredMember } from '../../../shard/values/score-order.js';
import type { SortedSetValue } from '../../../shard/values/sorted-set-value.js';
import { firstTwoKeys, type SlotCommand, type SlotHandler } from '../../definition/command.js';
import { syntaxError, toUpperCase, type Argv } from '../../protocol/arguments.js';
import { CommandError } from '../../protocol/errors.js';
import { array, bulk, integer, nil, nilArray, type Reply } from '../../protocol/reply.js';
import { arrayReply } from '../support/array-replies.js';
import { createCommandBuilder } from '../support/command-builder.js';
import { storeSortedSet } from '../support/scored-members.js';
import { zadd } from '../zset/members.js';
import {
  haversineDistanceM,
  formatGeohash,
  decodeGeohash,
  encodeGeohash,
  type GeoPoint,
} from './geohash.js';
import { findCoveringScoreSpans } from './search-area.js';
import {
  measureDistanceIfInside,
  parseGeoSearch,
  parsePoint,
  parseDistanceUnit,
  type GeoSearch,
  type SearchShape,
  type StoreMode,
} from './search-options.js';

const define = createCommandBuilder('geo');

/** A search reads this many members at a time. */
const membersPerPage = 500;
/** The `WorkMeter` cost of encoding or decoding one geohash. */
const geohashUnits = 2;

interface GeoMatch extends ScoredMember {
  readonly point: GeoPoint;
  /** The distance from the center of the search, in the unit that the client chose. */
  readonly distance: number;
}

const geoadd: SlotHandler = async ([key = noBytes, ...rest], keyspace) => {
  const { work } = keyspace;
  const flags = new Set<string>();
  let flagsEnd = 0;
  for (; ['NX', 'XX', 'CH'].includes(toUpperCase(rest[flagsEnd])); flagsEnd++) {
    if (work.charge()) await work.pause();
    flags.add(toUpperCase(rest[flagsEnd]));
  }
  const triples = rest.slice(flagsEnd);
  const hasNxAndXx = flags.has('NX') && flags.has('XX');
  if (triples.length === 0 || triples.length % 3 !== 0 || hasNxAndXx)
    throw new CommandError(syntaxError);
  const scored: Buffer[] = [];
  for (let index = 0; index < triples.length; index += 3) {
    if (work.charge(geohashUnits)) await work.pause();
    const score = encodeGeohash(parsePoint(triples[index], triples[index + 1]));
    scored.push(Buffer.from(String(score)), triples[index + 2] ?? noBytes);
  }
  return zadd([key].concat(rest.slice(0, flagsEnd), scored), keyspace);
};

async function findMemberPoints(
  [key = noBytes, ...members]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<readonly (GeoPoint | undefined)[]> {
  const set = keyspace.find(key, 'zset');
  set?.expect(members);
  const points: (GeoPoint | undefined)[] = [];
  for (const member of members) {
    if (keyspace.work.charge(geohashUnits)) await keyspace.work.pause();
    const score = await set?.score(member);
    points.push(score === undefined ? undefined : decodeGeohash(score));
  }
  return points;
}

/** Formats a coordinate with 17 decimal places, without trailing zeros. */
function coordinateReply(value: number): Reply {
  return { kind: 'double', value, text: value.toFixed(17).replace(/\.?0+$/, '') };
}

const pointReply = ({ longitude, latitude }: GeoPoint): Reply =>
  array([coordinateReply(longitude), coordinateReply(latitude)]);

const distanceReply = (distance: number): Reply => bulk(distance.toFixed(4));

const geodist: SlotHandler = async (
  [key = noBytes, one = noBytes, other = noBytes, unit, ...rest],
  keyspace,
) => {
  const unitM = unit === undefined ? 1 : parseDistanceUnit(unit);
  if (rest.length > 0) throw new CommandError(syntaxError);
  const [from, to] = await findMemberPoints([key, one, other], keyspace);
  return from === undefined || to === undefined
    ? nil
    : distanceReply(haversineDistanceM(from, to) / unitM);
};

/**
 * Returns the position of the member that FROMMEMBER names. If the key does not exist, the position
 * is arbitrary, because the search has no matches anyway.
 */
async function locateCenter(
  key: Buffer,
  member: Buffer,
  keyspace: TransactionKeyspace,
): Promise<GeoPoint> {
  if (keyspace.find(key, 'zset') === undefined) return { longitude: 0, latitude: 0 };
  const [point] = await findMemberPoints([key, member], keyspace);
  if (point === undefined) throw new CommandError('ERR could not decode requested zset member');
  return point;
}

/** Yields, page by page, all members inside the search area and some members near it. */
async function* scanCandidates(
  set: SortedSetValue,
  shape: SearchShape,
  center: GeoPoint,
): AsyncGenerator<readonly ScoredMember[]> {
  for (const [from, to] of findCoveringScoreSpans(shape, center)) {
    const end = { score: to, isAfter: false };
    let next: RangeBound | undefined = { score: from, isAfter: false };
    while (next !== undefined) {
      const page: readonly ScoredMember[] = await set.select({
        from: next,
        to: end,
        count: membersPerPage,
      });
      yield page;
      const last = page.at(-1);
      next = last && { ...last, isAfter: true };
    }
  }
}

async function findMatches(
  key: Buffer,
  search: GeoSearch,
  keyspace: TransactionKeyspace,
): Promise<GeoMatch[]> {
  const { from: center, shape, unitM, isAny, count = Infinity } = search;
  const set = keyspace.find(key, 'zset');
  if (set === undefined || center === undefined || shape === undefined) return [];
  const found: GeoMatch[] = [];
  for await (const page of scanCandidates(set, shape, center)) {
    for (const { member, score } of page) {
      if (keyspace.work.charge(geohashUnits)) await keyspace.work.pause();
      const point = decodeGeohash(score);
      const distanceAway =
        point === undefined ? undefined : measureDistanceIfInside(shape, center, point);
      if (point !== undefined && distanceAway !== undefined)
        found.push({ member, score, point, distance: distanceAway / unitM });
    }
    if (isAny && found.length >= count) break;
  }
  if (isAny) found.splice(count);
  const order = search.order ?? (count === Infinity || isAny ? undefined : 'ASC');
  if (order === undefined) return found;
  const direction = order === 'ASC' ? 1 : -1;
  const sorted = await keyspace.work.sort(found, (a, b) => direction * (a.distance - b.distance));
  return sorted.slice(0, count);
}

function matchReply(
  { member, score, point, distance: distanceAway }: GeoMatch,
  replyOptions: Set<string>,
): Reply {
  if (replyOptions.size === 0) return bulk(member);
  return array([
    bulk(member),
    ...(replyOptions.has('WITHDIST') ? [distanceReply(distanceAway)] : []),
    ...(replyOptions.has('WITHHASH') ? [integer(Math.trunc(score))] : []),
    ...(replyOptions.has('WITHCOORD') ? [pointReply(point)] : []),
  ]);
}

interface SearchCommandVariant {
  /** The command's name, for error messages. */
  readonly name: string;
  readonly storeMode: StoreMode;
  /** The destination key of GEOSEARCHSTORE. */
  readonly target?: Buffer;
}

async function executeSearch(
  [key = noBytes, ...args]: readonly Buffer[],
  keyspace: TransactionKeyspace,
  { name, storeMode, target: ownTarget }: SearchCommandVariant,
): Promise<Reply> {
  // As in Redis, a wrong type is reported before an invalid option.
  keyspace.find(key, 'zset');
  const search = await parseGeoSearch(args, storeMode, (member) =>
    locateCenter(key, member, keyspace),
  );
  const { replyOptions, target = ownTarget, storesDistance } = search;
  const exactlyOneError = (options: string): CommandError =>
    new CommandError(`ERR exactly one of ${options} can be specified for ${name}`);
  if (target !== undefined && replyOptions.size > 0)
    throw new CommandError(
      `ERR ${ownTarget === undefined ? 'STORE option in GEORADIUS' : 'GEOSEARCHSTORE'} is not compatible with WITHDIST, WITHHASH and WITHCOORD options`,
    );
  if (search.from === undefined) throw exactlyOneError('FROMMEMBER or FROMLONLAT');
  if (search.shape === undefined) throw exactlyOneError('BYRADIUS and BYBOX');
  if (search.isAny && search.count === undefined)
    throw new CommandError('ERR the ANY argument requires COUNT argument');
  const found = await findMatches(key, search, keyspace);
  if (target === undefined)
    return arrayReply(keyspace.work, found, (match) => matchReply(match, replyOptions), 1);
  const getStoredScore = (match: GeoMatch): number =>
    storesDistance ? match.distance : match.score;
  return storeSortedSet(
    keyspace,
    target,
    await keyspace.work.map(found, (match) => ({
      member: match.member,
      score: getStoredScore(match),
    })),
    ownTarget === undefined ? 'georadiusstore' : 'geosearchstore',
  );
}

/**
 * Defines GEORADIUS or GEORADIUSBYMEMBER and its read-only variant. Both rewrite their positional
 * arguments as options of GEOSEARCH.
 */
function defineRadiusCommands(
  name: string,
  from: string,
  fromLength: number,
): readonly SlotCommand[] {
  const optionsIndex = 1 + fromLength + 2;
  const createHandler =
    (storeMode: StoreMode): SlotHandler =>
    ([key = noBytes, ...args], keyspace) => {
      const searchArgs = [
        key,
        Buffer.from(from),
        ...args.slice(0, fromLength),
        Buffer.from('BYRADIUS'),
        ...args.slice(fromLength),
      ];
      return executeSearch(searchArgs, keyspace, { name, storeMode });
    };
  const findKeys = (argv: Argv): readonly Buffer[] => {
    const targets = argv.filter(
      (_, index) => index > optionsIndex + 1 && /^STORE(DIST)?$/.test(toUpperCase(argv[index - 1])),
    );
    return [...argv.slice(1, 2), ...targets];
  };
  const arity = -(optionsIndex + 1);
  return [
    define.write(name, arity, createHandler('byOption'), { findKeys, permission: 'copy' }),
    define.read(`${name}_ro`, arity, createHandler('never')),
  ];
}

const geopos: SlotHandler = async (args, keyspace) =>
  arrayReply(
    keyspace.work,
    await findMemberPoints(args, keyspace),
    (point) => (point === undefined ? nilArray : pointReply(point)),
    1,
  );

const geohash: SlotHandler = async (args, keyspace) =>
  arrayReply(
    keyspace.work,
    await findMemberPoints(args, keyspace),
    (point) => (point === undefined ? nil : bulk(formatGeohash(point))),
    geohashUnits,
  );

const geosearch: SlotHandler = (args, keyspace) =>
  executeSearch(args, keyspace, { name: 'geosearch', storeMode: 'never' });

const geosearchstore: SlotHandler = ([target = noBytes, ...args], keyspace) =>
  executeSearch(args, keyspace, { name: 'geosearchstore', storeMode: 'always', target });

export const geoCommands: readonly SlotCommand[] = [
  define.write('geoadd', -5, geoadd, { isBulk: true }),
  define.read('geopos', -2, geopos, { isBulk: true }),
  define.read('geohash', -2, geohash, { isBulk: true }),
  define.read('geodist', -4, geodist),
  define.read('geosearch', -7, geosearch),
  define.write('geosearchstore', -8, geosearchstore, { keys: firstTwoKeys, permission: 'store' }),
  ...defineRadiusCommands('georadius', 'FROMLONLAT', 2),
  ...defineRadiusCommands('georadiusbymember', 'FROMMEMBER', 1),
];
