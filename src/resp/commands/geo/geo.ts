/**
 * The geospatial commands. A geospatial index is a sorted set whose scores are the geohashes of its
 * members' coordinates.
 */
import type { Keyspace } from '../../../shard/values/keyspace.js';
import type { Cut, Scored } from '../../../shard/values/score-order.js';
import type { SortedSetValue } from '../../../shard/values/sorted-set-value.js';
import { syntaxError, upper } from '../../protocol/arguments.js';
import {
  CommandError,
  firstTwoKeys,
  type Argv,
  type SlotCommand,
  type SlotHandler,
} from '../../command.js';
import { array, bulk, integer, nil, nilArray, type Reply } from '../../protocol/reply.js';
import { scoresAround } from './search-area.js';
import {
  distanceInside,
  geoSearch,
  placeIn,
  unitIn,
  type GeoSearch,
  type Shape,
  type Storing,
} from './search-options.js';
import { distanceM, geohashText, placeOf, scoreOf, type Place } from './geohash.js';
import { store } from '../support/scored-members.js';
import { createCommandBuilder, none } from '../support/command-builder.js';
import { zadd } from '../zset/members.js';

const define = createCommandBuilder('geo');

/** A search reads this many members at a time. */
const pageLength = 500;

interface Found extends Scored {
  readonly place: Place;
  readonly distance: number;
}

const geoadd: SlotHandler = (words, keys) => {
  const [key = none, ...rest] = words;
  const isFlag = (word: Buffer): boolean => ['NX', 'XX', 'CH'].includes(upper(word));
  const begin = rest.findIndex((word) => !isFlag(word));
  const [flags, places] = begin < 0 ? [rest, []] : [rest.slice(0, begin), rest.slice(begin)];
  const isBoth = ['NX', 'XX'].every((name) => flags.some((flag) => upper(flag) === name));
  if (places.length === 0 || places.length % 3 !== 0 || isBoth) throw new CommandError(syntaxError);
  const scored: Buffer[] = [];
  for (let at = 0; at < places.length; at += 3) {
    const score = scoreOf(placeIn(places[at], places[at + 1]));
    scored.push(Buffer.from(String(score)), places[at + 2] ?? none);
  }
  return zadd([key, ...flags, ...scored], keys);
};

async function placesOf(
  [key = none, ...members]: readonly Buffer[],
  keys: Keyspace,
): Promise<readonly (Place | undefined)[]> {
  const set = keys.find(key, 'zset');
  const places: (Place | undefined)[] = [];
  for (const member of members) {
    const score = await set?.score(member);
    places.push(score === undefined ? undefined : placeOf(score));
  }
  return places;
}

/** Formats a coordinate with 17 decimal places, without trailing zeros. */
function degrees(value: number): Reply {
  return { kind: 'double', value, text: value.toFixed(17).replace(/\.?0+$/, '') };
}

const pairOf = ({ longitude, latitude }: Place): Reply =>
  array([degrees(longitude), degrees(latitude)]);

const distanceReply = (distance: number): Reply => bulk(distance.toFixed(4));

const geodist: SlotHandler = async (
  [key = none, one = none, other = none, unit, ...rest],
  keys,
) => {
  const unitM = unit === undefined ? 1 : unitIn(unit);
  if (rest.length > 0) throw new CommandError(syntaxError);
  const [from, to] = await placesOf([key, one, other], keys);
  return from === undefined || to === undefined ? nil : distanceReply(distanceM(from, to) / unitM);
};

async function centerOf(from: Place | Buffer, key: Buffer, keys: Keyspace): Promise<Place> {
  if (!Buffer.isBuffer(from)) return from;
  const [place] = await placesOf([key, from], keys);
  if (place === undefined) throw new CommandError('ERR could not decode requested zset member');
  return place;
}

/** Yields, page by page, all members inside the search area and some members near it. */
async function* membersAround(
  set: SortedSetValue,
  shape: Shape,
  center: Place,
): AsyncGenerator<readonly Scored[]> {
  for (const [from, to] of scoresAround(shape, center)) {
    const end = { score: to, isBehind: false };
    let next: Cut | undefined = { score: from, isBehind: false };
    while (next !== undefined) {
      const page: readonly Scored[] = await set.select({ from: next, to: end, count: pageLength });
      yield page;
      const last = page.at(-1);
      next = last && { ...last, isBehind: true };
    }
  }
}

async function findPlaces(key: Buffer, search: GeoSearch, keys: Keyspace): Promise<Found[]> {
  const { from, shape, unitM, isAny, count = Infinity } = search;
  const set = keys.find(key, 'zset');
  if (set === undefined || from === undefined || shape === undefined) return [];
  const center = await centerOf(from, key, keys);
  const found: Found[] = [];
  for await (const page of membersAround(set, shape, center)) {
    for (const { member, score } of page) {
      const place = placeOf(score);
      const away = place === undefined ? undefined : distanceInside(shape, center, place);
      if (place !== undefined && away !== undefined)
        found.push({ member, score, place, distance: away / unitM });
    }
    if (isAny && found.length >= count) break;
  }
  if (isAny) found.splice(count);
  const order = search.order ?? (count === Infinity || isAny ? undefined : 'ASC');
  if (order !== undefined)
    found.sort((a, b) => (order === 'ASC' ? 1 : -1) * (a.distance - b.distance));
  return found.slice(0, count);
}

function foundReply({ member, score, place, distance: away }: Found, shown: Set<string>): Reply {
  if (shown.size === 0) return bulk(member);
  return array([
    bulk(member),
    ...(shown.has('WITHDIST') ? [distanceReply(away)] : []),
    ...(shown.has('WITHHASH') ? [integer(Math.trunc(score))] : []),
    ...(shown.has('WITHCOORD') ? [pairOf(place)] : []),
  ]);
}

interface SearchForm {
  readonly name: string;
  readonly storing: Storing;
  readonly target?: Buffer;
}

async function answer(
  [key = none, ...words]: readonly Buffer[],
  keys: Keyspace,
  { name, storing, target: ownTarget }: SearchForm,
): Promise<Reply> {
  // As in Redis, a wrong type is reported before an invalid option.
  keys.find(key, 'zset');
  const search = geoSearch(words, storing);
  const { shown, target = ownTarget, storesDistance } = search;
  const exactlyOne = (options: string): CommandError =>
    new CommandError(`ERR exactly one of ${options} can be specified for ${name}`);
  if (target !== undefined && shown.size > 0)
    throw new CommandError(
      `ERR ${ownTarget === undefined ? 'STORE option in GEORADIUS' : 'GEOSEARCHSTORE'} is not compatible with WITHDIST, WITHHASH and WITHCOORD options`,
    );
  if (search.from === undefined) throw exactlyOne('FROMMEMBER or FROMLONLAT');
  if (search.shape === undefined) throw exactlyOne('BYRADIUS and BYBOX');
  if (search.isAny && search.count === undefined)
    throw new CommandError('ERR the ANY argument requires COUNT argument');
  const found = await findPlaces(key, search, keys);
  if (target === undefined) return array(found.map((each) => foundReply(each, shown)));
  const scoreIn = (each: Found): number => (storesDistance ? each.distance : each.score);
  return store(
    keys,
    target,
    found.map((each) => ({ member: each.member, score: scoreIn(each) })),
  );
}

/**
 * Defines GEORADIUS or GEORADIUSBYMEMBER and its read-only variant. Both rewrite their positional
 * arguments as options of GEOSEARCH.
 */
function radiusCommand(name: string, from: string, fromLength: number): readonly SlotCommand[] {
  const optionsAt = 1 + fromLength + 2;
  const createHandler =
    (storing: Storing): SlotHandler =>
    ([key = none, ...words], keys) => {
      const named = [
        key,
        Buffer.from(from),
        ...words.slice(0, fromLength),
        Buffer.from('BYRADIUS'),
        ...words.slice(fromLength),
      ];
      return answer(named, keys, { name, storing });
    };
  const findKeys = (argv: Argv): readonly Buffer[] => {
    const targets = argv.filter(
      (_, at) => at > optionsAt + 1 && /^STORE(DIST)?$/.test(upper(argv[at - 1])),
    );
    return [...argv.slice(1, 2), ...targets];
  };
  const arity = -(optionsAt + 1);
  return [
    define.write(name, arity, createHandler('byOption'), { findKeys, permission: 'copy' }),
    define.read(`${name}_ro`, arity, createHandler('never')),
  ];
}

const geopos: SlotHandler = async (words, keys) =>
  array(
    (await placesOf(words, keys)).map((place) => (place === undefined ? nilArray : pairOf(place))),
  );

const geohash: SlotHandler = async (words, keys) =>
  array(
    (await placesOf(words, keys)).map((place) =>
      place === undefined ? nil : bulk(geohashText(place)),
    ),
  );

const geosearch: SlotHandler = (words, keys) =>
  answer(words, keys, { name: 'geosearch', storing: 'never' });

const geosearchstore: SlotHandler = ([target = none, ...words], keys) =>
  answer(words, keys, { name: 'geosearchstore', storing: 'always', target });

export const geoCommands: readonly SlotCommand[] = [
  define.write('geoadd', -5, geoadd),
  define.read('geopos', -2, geopos),
  define.read('geohash', -2, geohash),
  define.read('geodist', -4, geodist),
  define.read('geosearch', -7, geosearch),
  define.write('geosearchstore', -8, geosearchstore, { keys: firstTwoKeys, permission: 'store' }),
  ...radiusCommand('georadius', 'FROMLONLAT', 2),
  ...radiusCommand('georadiusbymember', 'FROMMEMBER', 1),
];
