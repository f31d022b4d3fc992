/**
 * Where a search looks for places: in cells of the map that cover its area. The places of a cell have neighbouring
 * scores, so the search reads a few ranges of them.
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

/** Scores from the first number to below the second. */
export type ScoreSpan = readonly [from: number, to: number];

/** Cells on each side of an area: more would fit it better, but each can be a range of its own. */
const sideMax = 4;

/** In their order. All places in the shape have such scores, and some around it. */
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

/** How far away from the center a place inside can be, in degrees. */
function extentOf(shape: Shape, { latitude }: Place): { up: number; across: number } {
  const [height, width] =
    shape.kind === 'circle'
      ? [shape.radiusM, shape.radiusM]
      : [shape.heightM / 2, shape.widthM / 2];
  const up = height / earthRadiusM;
  // A way along a parallel crosses most meridians near the pole.
  const farthest = Math.min(radians(Math.abs(latitude)) + up, radians(latitudes[1]));
  const half = Math.sin(Math.min(width / earthRadiusM, Math.PI) / 2) / Math.cos(farthest);
  const across = 2 * Math.asin(Math.min(half, 1));
  return { up: up / radians(1), across: across / radians(1) };
}

/** The first and the last cell of a range, and one more on each side: distances are rounded. */
function cellsIn([min, max]: Range, all: Range): readonly Range[] {
  const first = cellOf(Math.max(min, all[0]), all) - 1;
  const last = cellOf(Math.min(max, all[1]), all) + 1;
  const inside: Range = [Math.max(first, 0), Math.min(last, cells - 1)];
  // Scores beyond the map count as its edge. No place of GEOADD has them but that edge itself.
  return last < cells ? [inside] : [inside, [cells, 2 * cells - 1]];
}

/** Larger cells until a few cover all columns and rows. */
function spansOf([left, right]: Range, [bottom, top]: Range): readonly ScoreSpan[] {
  // From 2 on: the highest scores are too large for single steps.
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
