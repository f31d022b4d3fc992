import { expect } from 'chai';
import fc from 'fast-check';
import { findCoveringScoreSpans } from '../../../src/resp/commands/geo/search-area.js';
import {
  measureDistanceIfInside,
  type SearchShape,
} from '../../../src/resp/commands/geo/search-options.js';
import {
  latitudeRange,
  longitudeRange,
  decodeGeohash,
  encodeGeohash,
  type GeoPoint,
} from '../../../src/resp/commands/geo/geohash.js';
import { cases } from '../../support/cases.js';

/** Generates coordinates in a range, including the edges of the map. */
const within = ([min, max]: readonly [number, number]): fc.Arbitrary<number> =>
  fc.oneof(fc.double({ min, max, noNaN: true }), fc.constantFrom(min, max, 0, max - 1e-6));
const places = fc.record({ longitude: within(longitudeRange), latitude: within(latitudeRange) });
/** Distances from less than one geohash cell to the whole earth. */
const lengths = fc.oneof(
  fc.double({ min: -3, max: 8, noNaN: true }).map((power) => 10 ** power),
  fc.constantFrom(0, 20_015_000, Infinity),
);
const shapes: fc.Arbitrary<SearchShape> = fc.oneof(
  fc.record({ kind: fc.constant('circle' as const), radiusM: lengths }),
  fc.record({ kind: fc.constant('box' as const), widthM: lengths, heightM: lengths }),
);

/** Returns a location near the boundary of the search shape. */
function nearEdge(
  center: GeoPoint,
  shape: SearchShape,
  [across, up]: readonly [number, number],
): GeoPoint {
  const [width, height] =
    shape.kind === 'circle' ? [shape.radiusM, shape.radiusM] : [shape.widthM, shape.heightM];
  const degrees = 1 / 111_226;
  const latitude = center.latitude + up * Math.min(height, 4e7) * degrees;
  const parallel = Math.cos((Math.min(Math.abs(latitude), 85) * Math.PI) / 180);
  const longitude = center.longitude + (across * Math.min(width, 4e7) * degrees) / parallel;
  return {
    longitude: ((((longitude + 180) % 360) + 360) % 360) - 180,
    latitude: Math.max(latitudeRange[0], Math.min(latitudeRange[1], latitude)),
  };
}
const share = fc.double({ min: -1.01, max: 1.01, noNaN: true });
const directions = fc.array(fc.tuple(share, share), { maxLength: 30 });
/** Includes scores that are not valid geohashes, since ZADD accepts any score. */
const scores = fc.array(fc.double({ min: 0, max: 4 ** 27, noNaN: true }), { maxLength: 10 });

describe('the geohash score ranges that a geospatial search scans', () => {
  it('cover every location in the searched circle or box', () => {
    let inside = 0;
    fc.assert(
      fc.property(places, shapes, directions, scores, (center, shape, near, any) => {
        const spans = findCoveringScoreSpans(shape, center);
        const edges = near.map((direction) => encodeGeohash(nearEdge(center, shape, direction)));
        for (const score of [...edges, ...any, encodeGeohash(center)]) {
          const place = decodeGeohash(score);
          if (place === undefined || measureDistanceIfInside(shape, center, place) === undefined)
            continue;
          inside++;
          expect(spans.some(([from, to]) => from <= score && score < to)).to.equal(true);
        }
      }),
      { numRuns: cases(3000) },
    );
    expect(inside).to.be.above(cases(10_000));
  });

  it('number at most 48, and are sorted and disjoint', () =>
    fc.assert(
      fc.property(places, shapes, (center, shape) => {
        const spans = findCoveringScoreSpans(shape, center);
        expect(spans.length).to.be.within(1, 48);
        for (const [n, [from, to]] of spans.entries()) {
          expect(from).to.be.below(to);
          expect(from).to.be.above(spans[n - 1]?.[1] ?? -1);
        }
      }),
    ));

  it('cover less than a ten-millionth of the map for a circle of 1 km radius', () => {
    const size = findCoveringScoreSpans(
      { kind: 'circle', radiusM: 1000 },
      { longitude: 13, latitude: 52 },
    )
      .map(([from, to]) => to - from)
      .reduce((sum, each) => sum + each, 0);
    // The map has 4 ** 26 cells, and about 5e14 square metres.
    expect(size / 4 ** 26).to.be.below(1e-7);
  });
});
