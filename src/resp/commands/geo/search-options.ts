/** Parses the options of GEOSEARCH. GEORADIUS rewrites its arguments to the same form. */
import {
  parseFloatArg,
  parseIntegerArg,
  syntaxError,
  toUpperCase,
} from '../../protocol/arguments.js';
import { CommandError } from '../../protocol/errors.js';
import { haversineDistanceM, latitudeRange, longitudeRange, type GeoPoint } from './geohash.js';

export type SearchShape =
  | { readonly kind: 'circle'; readonly radiusM: number }
  | { readonly kind: 'box'; readonly widthM: number; readonly heightM: number };

export interface GeoSearch {
  /** The center of the search. */
  from: GeoPoint | undefined;
  shape: SearchShape | undefined;
  /** The unit of the distances in the reply, in meters. */
  unitM: number;
  /** The COUNT option, which limits the number of matches. */
  count: number | undefined;
  /** True for the ANY option, which returns the first matches found instead of the nearest ones. */
  isAny: boolean;
  order: 'ASC' | 'DESC' | undefined;
  /** The options that add details to each match: WITHCOORD, WITHDIST and WITHHASH. */
  readonly replyOptions: Set<string>;
  /** The key in which the result is stored. */
  target: Buffer | undefined;
  /** True for STOREDIST, which stores each match's distance as its score instead of its geohash. */
  storesDistance: boolean;
}

/** Says whether a command stores its result: never, if a STORE option names a key, or always. */
export type StoreMode = 'never' | 'byOption' | 'always';

const metersPerUnit: Readonly<Record<string, number>> = { M: 1, KM: 1000, FT: 0.3048, MI: 1609.34 };

export function parseDistanceUnit(arg: Buffer | undefined): number {
  const unit = metersPerUnit[toUpperCase(arg)];
  if (unit !== undefined) return unit;
  throw new CommandError('ERR unsupported unit provided. please use M, KM, FT, MI');
}

export function parsePoint(longitudeArg?: Buffer, latitudeArg?: Buffer): GeoPoint {
  const [longitude, latitude] = [parseFloatArg(longitudeArg), parseFloatArg(latitudeArg)];
  const isOnMap =
    longitude >= longitudeRange[0] &&
    longitude <= longitudeRange[1] &&
    latitude >= latitudeRange[0] &&
    latitude <= latitudeRange[1];
  if (isOnMap) return { longitude, latitude };
  throw new CommandError(
    `ERR invalid longitude,latitude pair ${longitude.toFixed(6)},${latitude.toFixed(6)}`,
  );
}

/**
 * Returns a point's distance from the center in meters, or undefined if the point is outside the
 * shape.
 */
export function measureDistanceIfInside(
  shape: SearchShape,
  center: GeoPoint,
  point: GeoPoint,
): number | undefined {
  const distance = haversineDistanceM(center, point);
  if (shape.kind === 'circle') return distance <= shape.radiusM ? distance : undefined;
  const { latitude } = point;
  const isInside =
    haversineDistanceM({ ...center, latitude }, center) <= shape.heightM / 2 &&
    haversineDistanceM({ ...center, latitude }, point) <= shape.widthM / 2;
  return isInside ? distance : undefined;
}

/**
 * `locateMember` is called as soon as FROMMEMBER is read, because Redis reports an absent member
 * before a mistake in a later option.
 */
export async function parseGeoSearch(
  args: readonly Buffer[],
  storeMode: StoreMode,
  locateMember: (member: Buffer) => Promise<GeoPoint>,
): Promise<GeoSearch> {
  const search: GeoSearch = {
    from: undefined,
    shape: undefined,
    unitM: 1,
    count: undefined,
    isAny: false,
    order: undefined,
    replyOptions: new Set(),
    target: undefined,
    storesDistance: false,
  };
  const remainingArgs = args[Symbol.iterator]();
  const next = (): Buffer => {
    const { done, value } = remainingArgs.next();
    if (done === true) throw new CommandError(syntaxError);
    return value;
  };
  for (const arg of remainingArgs) {
    const name = toUpperCase(arg);
    if (name === 'FROMMEMBER' && search.from === undefined)
      search.from = await locateMember(next());
    else readOption(search, name, next, storeMode);
  }
  return search;
}

function readOption(
  search: GeoSearch,
  name: string,
  next: () => Buffer,
  storeMode: StoreMode,
): void {
  const isStoreDist = name === 'STOREDIST';
  if (name === 'WITHCOORD' || name === 'WITHDIST' || name === 'WITHHASH')
    search.replyOptions.add(name);
  else if (name === 'ASC' || name === 'DESC') search.order = name;
  else if (name === 'ANY') search.isAny = true;
  else if (name === 'COUNT') {
    search.count = parseIntegerArg(next());
    if (search.count < 1) throw new CommandError('ERR COUNT must be > 0');
  } else if (name === 'FROMLONLAT' && search.from === undefined)
    search.from = parsePoint(next(), next());
  else if ((name === 'BYRADIUS' || name === 'BYBOX') && search.shape === undefined) {
    const sizes = name === 'BYBOX' ? [next(), next()] : [next()];
    const unit = next();
    search.shape = parseShape(sizes, unit);
    search.unitM = parseDistanceUnit(unit);
  } else if (isStoreDist && storeMode === 'always') search.storesDistance = true;
  else if ((isStoreDist || name === 'STORE') && storeMode === 'byOption') {
    search.target = next();
    search.storesDistance = isStoreDist;
  } else throw new CommandError(syntaxError);
}

/**
 * Parses the sizes of a search area: one size is the radius of a circle, and two are the width and
 * height of a box.
 */
function parseShape([first, second]: readonly Buffer[], unit: Buffer): SearchShape {
  if (second === undefined) {
    const radius = parseFloatArg(first, 'ERR need numeric radius');
    if (radius < 0) throw new CommandError('ERR radius cannot be negative');
    return { kind: 'circle', radiusM: radius * parseDistanceUnit(unit) };
  }
  const width = parseFloatArg(first, 'ERR need numeric width');
  const height = parseFloatArg(second, 'ERR need numeric height');
  if (width < 0 || height < 0) throw new CommandError('ERR height or width cannot be negative');
  return {
    kind: 'box',
    widthM: width * parseDistanceUnit(unit),
    heightM: height * parseDistanceUnit(unit),
  };
}
