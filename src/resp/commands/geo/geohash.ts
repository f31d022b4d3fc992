/**
 * Geohash encoding, which maps coordinates to sorted-set scores exactly as Redis does.
 *
 * Longitude and latitude are each quantised to 26 bits. The bits are interleaved (a Z-order curve),
 * so nearby points usually have close scores.
 */
export interface Place {
  readonly longitude: number;
  readonly latitude: number;
}

export type Range = readonly [min: number, max: number];

export const longitudes: Range = [-180, 180];
/** The latitude limits of the Web Mercator projection, which Redis uses too. */
export const latitudes: Range = [-85.05112878, 85.05112878];
const steps = 26;
/** The number of grid cells along each axis. */
export const cells = 2 ** steps;
export const earthRadiusM = 6_372_797.560856;
const letters = '0123456789bcdefghjkmnpqrstuvwxyz';

export function scoreOf({ longitude, latitude }: Place, latitudeRange = latitudes): number {
  return scoreOfCell(cellOf(longitude, longitudes), cellOf(latitude, latitudeRange));
}

export function scoreOfCell(x: number, y: number): number {
  let score = 0;
  // The maximum coordinate falls into an extra cell, so the loop covers one more bit.
  for (let bit = 0; bit <= steps; bit++) score += (bitOf(y, bit) + 2 * bitOf(x, bit)) * 4 ** bit;
  return score;
}

/**
 * Decodes a score to the center of its cell. Returns undefined if the score is not a valid geohash.
 */
export function placeOf(score: number): Place | undefined {
  if (score < 0 || score >= 4 ** (steps + 1)) return undefined;
  let [x, y] = [0, 0];
  for (let bit = 0; bit <= steps; bit++) {
    y += bitOf(score, 2 * bit) * 2 ** bit;
    x += bitOf(score, 2 * bit + 1) * 2 ** bit;
  }
  return { longitude: middleOf(x, longitudes), latitude: middleOf(y, latitudes) };
}

/** Returns the standard 11-character geohash string, whose latitude range extends to the poles. */
export function geohashText(place: Place): string {
  const score = BigInt(scoreOf(place, [-90, 90]));
  const places = Array.from({ length: 10 }, (_, at) => (score >> BigInt(47 - 5 * at)) & 31n);
  return `${places.map((each) => letters.charAt(Number(each))).join('')}0`;
}

export function distanceM(one: Place, other: Place): number {
  const [from, to] = [radians(one.latitude), radians(other.latitude)];
  const v = Math.sin((radians(other.longitude) - radians(one.longitude)) / 2);
  // For two points on the same meridian, the arc length is more exact than the haversine formula.
  if (v === 0) return earthRadiusM * Math.abs(to - from);
  const u = Math.sin((to - from) / 2);
  const a = u * u + Math.cos(from) * Math.cos(to) * v * v;
  return 2 * earthRadiusM * Math.asin(Math.sqrt(a));
}

export const radians = (degrees: number): number => degrees * (Math.PI / 180);

const bitOf = (value: number, bit: number): number => Math.floor(value / 2 ** bit) % 2;

export function cellOf(value: number, [min, max]: Range): number {
  return Math.floor(((value - min) / (max - min)) * cells);
}

function middleOf(cell: number, [min, max]: Range): number {
  const edge = (at: number): number => min + (at / cells) * (max - min);
  return Math.min(max, Math.max(min, (edge(cell) + edge(cell + 1)) / 2));
}
