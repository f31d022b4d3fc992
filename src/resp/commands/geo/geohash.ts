/**
 * Geohash encoding, which maps coordinates to sorted-set scores exactly as Redis does.
 *
 * Longitude and latitude are each quantised to 26 bits. The bits are interleaved (a Z-order curve),
 * so nearby points usually have close scores.
 */
export interface GeoPoint {
  readonly longitude: number;
  readonly latitude: number;
}

export type AxisRange = readonly [min: number, max: number];

export const longitudeRange: AxisRange = [-180, 180];
/** The latitude limits of the Web Mercator projection, which Redis uses too. */
export const latitudeRange: AxisRange = [-85.05112878, 85.05112878];
const bitsPerAxis = 26;
/** The number of grid cells along each axis. */
export const cellsPerAxis = 2 ** bitsPerAxis;
export const earthRadiusM = 6_372_797.560856;
const base32Alphabet = '0123456789bcdefghjkmnpqrstuvwxyz';

export function encodeGeohash(
  { longitude, latitude }: GeoPoint,
  latitudeLimits = latitudeRange,
): number {
  return interleaveCellBits(
    toCellIndex(longitude, longitudeRange),
    toCellIndex(latitude, latitudeLimits),
  );
}

export function interleaveCellBits(x: number, y: number): number {
  let score = 0;
  // The maximum coordinate maps to the cell index 2^26, so the loop covers one bit more than
  // `bitsPerAxis`.
  for (let bit = 0; bit <= bitsPerAxis; bit++)
    score += (getBit(y, bit) + 2 * getBit(x, bit)) * 4 ** bit;
  return score;
}

/**
 * Decodes a score to the center of its cell. Returns undefined if the score is not a valid geohash.
 */
export function decodeGeohash(score: number): GeoPoint | undefined {
  if (score < 0 || score >= 4 ** (bitsPerAxis + 1)) return undefined;
  let [x, y] = [0, 0];
  for (let bit = 0; bit <= bitsPerAxis; bit++) {
    y += getBit(score, 2 * bit) * 2 ** bit;
    x += getBit(score, 2 * bit + 1) * 2 ** bit;
  }
  return { longitude: toCellCenter(x, longitudeRange), latitude: toCellCenter(y, latitudeRange) };
}

/** Returns the standard 11-character geohash string, whose latitude range extends to the poles. */
export function formatGeohash(point: GeoPoint): string {
  const score = BigInt(encodeGeohash(point, [-90, 90]));
  const digits = Array.from({ length: 10 }, (_, index) => (score >> BigInt(47 - 5 * index)) & 31n);
  return `${digits.map((digit) => base32Alphabet.charAt(Number(digit))).join('')}0`;
}

export function haversineDistanceM(one: GeoPoint, other: GeoPoint): number {
  const [from, to] = [toRadians(one.latitude), toRadians(other.latitude)];
  const v = Math.sin((toRadians(other.longitude) - toRadians(one.longitude)) / 2);
  // For two points on the same meridian, the arc length is more exact than the haversine formula.
  if (v === 0) return earthRadiusM * Math.abs(to - from);
  const u = Math.sin((to - from) / 2);
  const a = u * u + Math.cos(from) * Math.cos(to) * v * v;
  return 2 * earthRadiusM * Math.asin(Math.sqrt(a));
}

export const toRadians = (degrees: number): number => degrees * (Math.PI / 180);

const getBit = (value: number, bit: number): number => Math.floor(value / 2 ** bit) % 2;

export function toCellIndex(value: number, [min, max]: AxisRange): number {
  return Math.floor(((value - min) / (max - min)) * cellsPerAxis);
}

function toCellCenter(cell: number, [min, max]: AxisRange): number {
  const edge = (index: number): number => min + (index / cellsPerAxis) * (max - min);
  return Math.min(max, Math.max(min, (edge(cell) + edge(cell + 1)) / 2));
}
