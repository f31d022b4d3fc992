/**
 * Covers the area of a geospatial search with geohash cells. The points of one cell have
 * consecutive scores, so a search needs to read only a few score ranges.
 */
import type { Shape } from './search-options.js';
import {
  cellOf,
  cells,
  earthRadiusM,
  latitudes,
  longitudes,
  radians,
  scoreOfCell,
  type Place,
  type Range,
} from './geohash.js';

/** A range of scores. `from` is inclusive and `to` is exclusive. */
export type ScoreSpan = readonly [from: number, to: number];

/**
 * The most cells that cover an area along one axis. More cells would fit the area better, but each
 * may need its own range read.
 */
const sideMax = 4;

/**
 * Returns sorted score ranges that contain every point inside the shape, and some points near it.
 */
export function scoresAround(shape: Shape, center: Place): readonly ScoreSpan[] {
  const { up, across } = extentOf(shape, center);
  const { longitude, latitude } = center;
  const rows = cellsIn([latitude - up, latitude + up], latitudes);
  const spans = [-360, 0, 360]
    .map((turn): Range => [longitude - across + turn, longitude + across + turn])
    .filter(([min, max]) => max >= longitudes[0] && min <= longitudes[1])
    .flatMap((range) => cellsIn(range, longitudes))
    .flatMap((columns) => rows.flatMap((some) => spansOf(columns, some)));
  return joined(spans.sort(([left], [right]) => left - right));
}

/**
 * Returns how far a point inside the shape can be from the center, in degrees of latitude and of
 * longitude.
 */
function extentOf(shape: Shape, { latitude }: Place): { up: number; across: number } {
  const [height, width] =
    shape.kind === 'circle'
      ? [shape.radiusM, shape.radiusM]
      : [shape.heightM / 2, shape.widthM / 2];
  const up = height / earthRadiusM;
  // A given east-west distance spans the most degrees of longitude at the latitude that is closest
  // to the pole.
  const farthest = Math.min(radians(Math.abs(latitude)) + up, radians(latitudes[1]));
  const half = Math.sin(Math.min(width / earthRadiusM, Math.PI) / 2) / Math.cos(farthest);
  const across = 2 * Math.asin(Math.min(half, 1));
  return { up: up / radians(1), across: across / radians(1) };
}

/**
 * Returns the first and last cell of a coordinate range, widened by one cell on each side to allow
 * for rounding errors.
 */
function cellsIn([min, max]: Range, all: Range): readonly Range[] {
  const first = cellOf(Math.max(min, all[0]), all) - 1;
  const last = cellOf(Math.min(max, all[1]), all) + 1;
  const inside: Range = [Math.max(first, 0), Math.min(last, cells - 1)];
  // Scores beyond the grid decode to its edge, so a range that touches the edge includes them.
  // GEOADD produces such scores only for points exactly on the edge.
  return last < cells ? [inside] : [inside, [cells, 2 * cells - 1]];
}

/**
 * Doubles the cell size until a few cells cover the given columns and rows, and returns the score
 * ranges of these cells.
 */
function spansOf([left, right]: Range, [bottom, top]: Range): readonly ScoreSpan[] {
  // The cell size starts at 2, because the highest scores exceed 2^53 and cannot represent a step
  // of 1.
  let side = 2;
  const count = (first: number, last: number): number =>
    Math.floor(last / side) - Math.floor(first / side) + 1;
  while (Math.max(count(left, right), count(bottom, top)) > sideMax) side *= 2;
  const spans: ScoreSpan[] = [];
  for (let x = left - (left % side); x <= right; x += side)
    for (let y = bottom - (bottom % side); y <= top; y += side) {
      const from = scoreOfCell(x, y);
      spans.push([from, from + side ** 2]);
    }
  return spans;
}

function joined(spans: readonly ScoreSpan[]): readonly ScoreSpan[] {
  const all: ScoreSpan[] = [];
  for (const [from, to] of spans) {
    const last = all.at(-1);
    if (last === undefined || last[1] < from) all.push([from, to]);
    else all[all.length - 1] = [last[0], Math.max(last[1], to)];
  }
  return all;
}
