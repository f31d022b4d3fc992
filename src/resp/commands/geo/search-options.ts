/** Parses the options of GEOSEARCH. GEORADIUS rewrites its arguments to the same form. */
import { floatIn, integerIn, syntaxError, upper } from '../../protocol/arguments.js';
import { CommandError } from '../../command.js';
import { distanceM, latitudes, longitudes, type Place } from './geohash.js';

export type Shape =
  | { readonly kind: 'circle'; readonly radiusM: number }
  | { readonly kind: 'box'; readonly widthM: number; readonly heightM: number };

export interface GeoSearch {
  /** The center of the search: either coordinates, or the name of a member. */
  from: Place | Buffer | undefined;
  shape: Shape | undefined;
  /** The unit of the distances in the reply, in meters. */
  unitM: number;
  count: number | undefined;
  /** True for the ANY option, which returns the first matches found instead of the nearest ones. */
  isAny: boolean;
  order: 'ASC' | 'DESC' | undefined;
  readonly shown: Set<string>;
  /** The key in which the result is stored. */
  target: Buffer | undefined;
  storesDistance: boolean;
}

/** Says whether a command stores its result: never, if a STORE option names a key, or always. */
export type Storing = 'never' | 'byOption' | 'always';

const units: Readonly<Record<string, number>> = { M: 1, KM: 1000, FT: 0.3048, MI: 1609.34 };

export function unitIn(word: Buffer | undefined): number {
  const unit = units[upper(word)];
  if (unit !== undefined) return unit;
  throw new CommandError('ERR unsupported unit provided. please use M, KM, FT, MI');
}

export function placeIn(longitudeWord?: Buffer, latitudeWord?: Buffer): Place {
  const [longitude, latitude] = [floatIn(longitudeWord), floatIn(latitudeWord)];
  const isOnMap =
    longitude >= longitudes[0] &&
    longitude <= longitudes[1] &&
    latitude >= latitudes[0] &&
    latitude <= latitudes[1];
  if (isOnMap) return { longitude, latitude };
  throw new CommandError(
    `ERR invalid longitude,latitude pair ${longitude.toFixed(6)},${latitude.toFixed(6)}`,
  );
}

/**
 * Returns a point's distance from the center in meters, or undefined if the point is outside the
 * shape.
 */
export function distanceInside(shape: Shape, center: Place, place: Place): number | undefined {
  const distance = distanceM(center, place);
  if (shape.kind === 'circle') return distance <= shape.radiusM ? distance : undefined;
  const { latitude } = place;
  const isInside =
    distanceM({ ...center, latitude }, center) <= shape.heightM / 2 &&
    distanceM({ ...center, latitude }, place) <= shape.widthM / 2;
  return isInside ? distance : undefined;
}

export function geoSearch(words: readonly Buffer[], storing: Storing): GeoSearch {
  const search: GeoSearch = {
    from: undefined,
    shape: undefined,
    unitM: 1,
    count: undefined,
    isAny: false,
    order: undefined,
    shown: new Set(),
    target: undefined,
    storesDistance: false,
  };
  const left = words[Symbol.iterator]();
  const next = (): Buffer => {
    const { done, value } = left.next();
    if (done === true) throw new CommandError(syntaxError);
    return value;
  };
  for (const word of left) readOption(search, upper(word), next, storing);
  return search;
}

function readOption(search: GeoSearch, name: string, next: () => Buffer, storing: Storing): void {
  const isStored = name === 'STOREDIST';
  if (name === 'WITHCOORD' || name === 'WITHDIST' || name === 'WITHHASH') search.shown.add(name);
  else if (name === 'ASC' || name === 'DESC') search.order = name;
  else if (name === 'ANY') search.isAny = true;
  else if (name === 'COUNT') {
    search.count = integerIn(next());
    if (search.count < 1) throw new CommandError('ERR COUNT must be > 0');
  } else if (name === 'FROMMEMBER' && search.from === undefined) search.from = next();
  else if (name === 'FROMLONLAT' && search.from === undefined)
    search.from = placeIn(next(), next());
  else if ((name === 'BYRADIUS' || name === 'BYBOX') && search.shape === undefined) {
    const sizes = name === 'BYBOX' ? [next(), next()] : [next()];
    const unit = next();
    search.shape = shapeIn(sizes, unit);
    search.unitM = unitIn(unit);
  } else if (isStored && storing === 'always') search.storesDistance = true;
  else if ((isStored || name === 'STORE') && storing === 'byOption') {
    search.target = next();
    search.storesDistance = isStored;
  } else throw new CommandError(syntaxError);
}

/**
 * Parses the sizes of a search area: one size is the radius of a circle, and two are the width and
 * height of a box.
 */
function shapeIn([first, second]: readonly Buffer[], unit: Buffer): Shape {
  if (second === undefined) {
    const radius = floatIn(first, 'ERR need numeric radius');
    if (radius < 0) throw new CommandError('ERR radius cannot be negative');
    return { kind: 'circle', radiusM: radius * unitIn(unit) };
  }
  const width = floatIn(first, 'ERR need numeric width');
  const height = floatIn(second, 'ERR need numeric height');
  if (width < 0 || height < 0) throw new CommandError('ERR height or width cannot be negative');
  return { kind: 'box', widthM: width * unitIn(unit), heightM: height * unitIn(unit) };
}
