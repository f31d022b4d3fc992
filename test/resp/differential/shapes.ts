/** The sizes of the values that the differential test builds, on both sides of each threshold. */
import type { Random } from '../../../raft/random.js';
import { lightJob } from '../../../src/shard/executor/job-size.js';
import { defaultRoundLimits } from '../../../src/shard/transactions/round-limits.js';
import { summaryIdBytesMax } from '../../../src/shard/values/field-expiry/field-codec.js';
import { pageLength } from '../../../src/shard/values/pages.js';
import { landmarkIdBytesMax } from '../../../src/shard/values/ranks/landmark-table.js';
import { cachedSetSizeMin } from '../../../src/shard/values/ranks/rank-cache.js';
import { encodeScoreBound } from '../../../src/shard/values/stored-scores.js';
import { chunkBytes } from '../../../src/shard/values/string/chunk-codec.js';
import { defaultValueThresholds as values } from '../../../src/shard/values/thresholds.js';
import { fullPageBytesMin } from '../../../storage/engine.js';
import { snapshotPageBytes } from '../../../storage/rocks-engine.js';
import { pick } from '../support/random-commands.js';

/** All members of a `lex` set have the same score, which the commands by lexical range require. */
export type Kind =
  | 'string'
  | 'counter'
  | 'manyKeys'
  | 'hyperloglog'
  | 'hash'
  | 'expiring'
  | 'list'
  | 'set'
  | 'zset'
  | 'lex'
  | 'geo'
  | 'stream';

export interface Shape {
  readonly kind: Kind;
  /** The number of elements, of keys, or of the bytes of a string. */
  readonly length: number;
  /** The size of every element. Such elements differ only in their last bytes. */
  readonly elementBytes?: number;
  /** One element that is larger than the others. */
  readonly large?: { readonly index: number; readonly bytes: number };
  /** The number of further elements that were added and removed again. */
  readonly removed?: number;
  /** One shape above each threshold has this mark, so that a short run can cross them all. */
  readonly isRepresentative?: boolean;
}

const collections: readonly Kind[] = ['hash', 'list', 'set', 'zset', 'stream'];
const scoreBoundBytesMax = encodeScoreBound({ score: 0, member: Buffer.alloc(4096) }).length;
const variants: readonly Kind[] = ['expiring', 'lex', 'geo'];
/** The start, the middle and the end of a collection, each with the kind that represents it. */
const positions: readonly (readonly [position: number, main: Kind])[] = [
  [0, 'list'],
  [0.5, 'stream'],
  [1, 'zset'],
];

/** These shapes are cheap, so they take the commands that are left when all others are used up. */
export function drawSmallShape(kind: Kind, random: Random): Shape {
  return { kind, length: pick([1, 3, 10, values.packedLengthMax + 5], random) };
}

/** Builds a shape of one kind just above a threshold, or just below it. */
type BuildShape = (kind: Kind, isAbove: boolean) => Shape;

/** Builds a shape above a threshold. The shape of the kind `main` represents that threshold. */
function buildAbove(kind: Kind, build: BuildShape, main: Kind): Shape {
  return { ...build(kind, true), ...(kind === main && { isRepresentative: true }) };
}

function onBothSides(kinds: readonly Kind[], build: BuildShape, main: Kind): Shape[] {
  return kinds.flatMap((kind) => [build(kind, false), buildAbove(kind, build, main)]);
}

export function drawShapes(random: Random): readonly Shape[] {
  /** Some thresholds include their own value and some do not, so the lower side has both. */
  const near = (threshold: number, isAbove: boolean): number =>
    isAbove ? threshold + 1 : threshold - random.nextInt(2);
  const byLength =
    (threshold: number): BuildShape =>
    (kind, isAbove) => ({ kind, length: near(threshold, isAbove) });
  const byRemovals =
    (threshold: number): BuildShape =>
    (kind, isAbove) => ({ kind, length: 40, removed: near(threshold, isAbove) });
  /** The id of an element also holds a score or an expiry of 8 bytes. */
  const byIdBytes =
    (threshold: number, length = 40): BuildShape =>
    (kind, isAbove) => ({ kind, length, elementBytes: near(threshold - 8, isAbove) });
  /** A record is larger than its element, so the lower side needs a margin. */
  const byTotalBytes =
    (threshold: number, length = 40): BuildShape =>
    (kind, isAbove) => ({
      kind,
      length,
      elementBytes: Math.ceil(threshold / length) + (isAbove ? 1 : -100),
    });
  /** `position` is 0 for the start of the collection, and 1 for its end. */
  const byLargeElement =
    (threshold: number, position?: number): BuildShape =>
    (kind, isAbove) => {
      const length = pick([6, 7, 12, 20], random);
      const index = Math.round((position ?? pick(positions, random)[0]) * (length - 1));
      const bytes = threshold + pick(isAbove ? [1, 1000] : [-1, -20, -60, -300], random);
      return { kind, length, large: { index, bytes } };
    };

  /** Large values are costly, so the seed picks only one kind for the lower side. */
  const mostlyAbove = (kinds: readonly Kind[], build: BuildShape, main: Kind): Shape[] => [
    build(pick(kinds, random), false),
    ...kinds.map((kind) => buildAbove(kind, build, main)),
  ];

  return [
    ...onBothSides([...collections, ...variants], byLength(values.packedLengthMax), 'hash'),
    ...onBothSides([...collections, 'expiring'], byTotalBytes(values.packedBytesMax, 8), 'set'),
    ...mostlyAbove([...collections, 'geo'], byLength(pageLength), 'list'),
    ...mostlyAbove(['zset', 'lex'], byLength(cachedSetSizeMin), 'zset'),
    ...onBothSides(['stream'], byLength(values.streamShortCountMax), 'stream'),
    ...mostlyAbove([...collections, 'expiring', 'hyperloglog'], byLength(lightJob.records), 'set'),
    // The removals from this list fall on both sides of the threshold.
    { kind: 'list', length: 1.2 * values.listRemovalsMax, isRepresentative: true },
    ...mostlyAbove(
      ['hash', 'expiring', 'set', 'zset'],
      byRemovals(values.sparseRemovalsMin - 1),
      'set',
    ),
    ...onBothSides(['stream'], byRemovals(values.streamSweptRecordsMax), 'stream'),
    ...onBothSides(['zset', 'lex'], byIdBytes(scoreBoundBytesMax), 'zset'),
    ...onBothSides(['expiring'], byIdBytes(summaryIdBytesMax), 'expiring'),
    ...mostlyAbove(['zset', 'lex'], byIdBytes(landmarkIdBytesMax, cachedSetSizeMin + 20), 'lex'),
    ...mostlyAbove(collections, byTotalBytes(fullPageBytesMin), 'zset'),
    ...mostlyAbove(collections, byTotalBytes(snapshotPageBytes), 'hash'),
    ...mostlyAbove(collections, byLargeElement(fullPageBytesMin), 'list'),
    ...positions.flatMap(([position, main]) =>
      mostlyAbove(collections, byLargeElement(snapshotPageBytes, position), main),
    ),
    ...mostlyAbove(['expiring', 'lex'], byLargeElement(snapshotPageBytes), 'expiring'),
    ...[
      chunkBytes,
      values.rewrittenStringBytesMax,
      lightJob.bytes,
      values.recordStringBytesMax,
    ].flatMap((bytes) => onBothSides(['string'], byLength(bytes), 'string')),
    ...[lightJob.keys, defaultRoundLimits.lightKeysMax].flatMap((keys) =>
      onBothSides(['manyKeys'], byLength(keys), 'manyKeys'),
    ),
  ];
}
