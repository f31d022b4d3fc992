/**
 * Covers the area of a geospatial search with geohash cells. The points of one cell have
 * consecutive scores, so a search needs to read only a few score ranges.
 */
import type { SearchShape } from './search-options.js';
import {
  toCellIndex,
  cellsPerAxis,
  earthRadiusM,
  latitudeRange,
  longitudeRange,
  toRadians,
  interleaveCellBits,
  type GeoPoint,
  type AxisRange,
} from './geohash.js';

/** A range of scores. `from` is inclusive and `to` is exclusive. */
export type ScoreSpan = readonly [from: number, to: number];

/**
 * The most cells that cover an area along one axis. More cells would fit the area better, but each
 * may need its own range read.
 */
const cellsPerSideMax = 4;

/**
 * Returns sorted score ranges that contain every point inside the shape, and some points near it.
 */
export function findCoveringScoreSpans(shape: SearchShape, center: GeoPoint): readonly ScoreSpan[] {
  const { latitudeDelta, longitudeDelta } = measureExtent(shape, center);
  const { longitude, latitude } = center;
  const rows = toCellRanges([latitude - latitudeDelta, latitude + latitudeDelta], latitudeRange);
  const spans = [-360, 0, 360]
    .map((wrapOffset): AxisRange => [
      longitude - longitudeDelta + wrapOffset,
      longitude + longitudeDelta + wrapOffset,
    ])
    .filter(([min, max]) => max >= longitudeRange[0] && min <= longitudeRange[1])
    .flatMap((range) => toCellRanges(range, longitudeRange))
    .flatMap((columns) => rows.flatMap((rowRange) => coverWithScoreSpans(columns, rowRange)));
  return mergeSpans(spans.sort(([left], [right]) => left - right));
}

/**
 * Returns how far a point inside the shape can be from the center, in degrees of latitude and of
 * longitude.
 */
function measureExtent(
  shape: SearchShape,
  { latitude }: GeoPoint,
): { latitudeDelta: number; longitudeDelta: number } {
  const [height, width] =
    shape.kind === 'circle'
      ? [shape.radiusM, shape.radiusM]
      : [shape.heightM / 2, shape.widthM / 2];
  const latitudeDelta = height / earthRadiusM;
  // A given east-west distance spans the most degrees of longitude at the latitude that is closest
  // to the pole.
  const farthest = Math.min(
    toRadians(Math.abs(latitude)) + latitudeDelta,
    toRadians(latitudeRange[1]),
  );
  const half = Math.sin(Math.min(width / earthRadiusM, Math.PI) / 2) / Math.cos(farthest);
  const longitudeDelta = 2 * Math.asin(Math.min(half, 1));
  return {
    latitudeDelta: latitudeDelta / toRadians(1),
    longitudeDelta: longitudeDelta / toRadians(1),
  };
}

/**
 * Returns the first and last cell of a coordinate range, widened by one cell on each side to allow
 * for rounding errors.
 */
function toCellRanges([min, max]: AxisRange, axisRange: AxisRange): readonly AxisRange[] {
  const first = toCellIndex(Math.max(min, axisRange[0]), axisRange) - 1;
  const last = toCellIndex(Math.min(max, axisRange[1]), axisRange) + 1;
  const inside: AxisRange = [Math.max(first, 0), Math.min(last, cellsPerAxis - 1)];
  // Cell indexes beyond the grid decode to the grid's edge, so a range that touches the edge must
  // include those cells. GEOADD produces such indexes only for points exactly on the edge.
  return last < cellsPerAxis ? [inside] : [inside, [cellsPerAxis, 2 * cellsPerAxis - 1]];
}

/**
 * Doubles the cell size until a few cells cover the given columns and rows, and returns the score
 * ranges of these cells.
 */
function coverWithScoreSpans(
  [left, right]: AxisRange,
  [bottom, top]: AxisRange,
): readonly ScoreSpan[] {
  // The cell size starts at 2, because the highest scores exceed 2^53 and cannot represent a step
  // of 1.
  let cellSize = 2;
  const count = (first: number, last: number): number =>
    Math.floor(last / cellSize) - Math.floor(first / cellSize) + 1;
  while (Math.max(count(left, right), count(bottom, top)) > cellsPerSideMax) cellSize *= 2;
  const spans: ScoreSpan[] = [];
  for (let x = left - (left % cellSize); x <= right; x += cellSize)
    for (let y = bottom - (bottom % cellSize); y <= top; y += cellSize) {
      const from = interleaveCellBits(x, y);
      spans.push([from, from + cellSize ** 2]);
    }
  return spans;
}

function mergeSpans(spans: readonly ScoreSpan[]): readonly ScoreSpan[] {
  const merged: ScoreSpan[] = [];
  for (const [from, to] of spans) {
    const last = merged.at(-1);
    if (last === undefined || last[1] < from) merged.push([from, to]);
    else merged[merged.length - 1] = [last[0], Math.max(last[1], to)];
  }
  return merged;
}
