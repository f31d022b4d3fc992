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
}

const collections: readonly Kind[] = ['hash', 'list', 'set', 'zset', 'stream'];
const scoreBoundBytesMax = encodeScoreBound({ score: 0, member: Buffer.alloc(4096) }).length;
const variants: readonly Kind[] = ['expiring', 'lex', 'geo'];
/** The start, the middle and the end of a collection. */
const positions = [0, 0.5, 1];

/** These shapes are cheap, so they take the commands that are left when all others are used up. */
export function drawSmallShape(kind: Kind, random: Random): Shape {
  return { kind, length: pick([1, 3, 10, values.packedLengthMax + 5], random) };
}

/** Builds a shape of one kind just above a threshold, or just below it. */
type BuildShape = (kind: Kind, isAbove: boolean) => Shape;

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
      const index = Math.round((position ?? pick(positions, random)) * (length - 1));
      const bytes = threshold + pick(isAbove ? [1, 1000] : [-1, -20, -60, -300], random);
      return { kind, length, large: { index, bytes } };
    };

  const onBothSides = (kinds: readonly Kind[], build: BuildShape): Shape[] =>
    kinds.flatMap((kind) => [build(kind, false), build(kind, true)]);
  /** Large values are costly, so the seed picks only one kind for the lower side. */
  const mostlyAbove = (kinds: readonly Kind[], build: BuildShape): Shape[] => [
    build(pick(kinds, random), false),
    ...kinds.map((kind) => build(kind, true)),
  ];

  return [
    ...onBothSides([...collections, ...variants], byLength(values.packedLengthMax)),
    ...onBothSides([...collections, 'expiring'], byTotalBytes(values.packedBytesMax, 8)),
    ...mostlyAbove([...collections, 'geo'], byLength(pageLength)),
    ...mostlyAbove(['zset', 'lex'], byLength(cachedSetSizeMin)),
    ...onBothSides(['stream'], byLength(values.streamShortCountMax)),
    ...mostlyAbove([...collections, 'expiring', 'hyperloglog'], byLength(lightJob.records)),
    // The removals from this list fall on both sides of the threshold.
    { kind: 'list', length: 1.2 * values.listRemovalsMax },
    ...mostlyAbove(['hash', 'expiring', 'set', 'zset'], byRemovals(values.sparseRemovalsMin - 1)),
    ...onBothSides(['stream'], byRemovals(values.streamSweptRecordsMax)),
    ...onBothSides(['zset', 'lex'], byIdBytes(scoreBoundBytesMax)),
    ...onBothSides(['expiring'], byIdBytes(summaryIdBytesMax)),
    ...mostlyAbove(['zset', 'lex'], byIdBytes(landmarkIdBytesMax, cachedSetSizeMin + 20)),
    ...[fullPageBytesMin, snapshotPageBytes].flatMap((bytes) =>
      mostlyAbove(collections, byTotalBytes(bytes)),
    ),
    ...mostlyAbove(collections, byLargeElement(fullPageBytesMin)),
    ...positions.flatMap((position) =>
      mostlyAbove(collections, byLargeElement(snapshotPageBytes, position)),
    ),
    ...mostlyAbove(['expiring', 'lex'], byLargeElement(snapshotPageBytes)),
    ...[
      chunkBytes,
      values.rewrittenStringBytesMax,
      lightJob.bytes,
      values.recordStringBytesMax,
    ].flatMap((bytes) => onBothSides(['string'], byLength(bytes))),
    ...[lightJob.keys, defaultRoundLimits.lightKeysMax].flatMap((keys) =>
      onBothSides(['manyKeys'], byLength(keys)),
    ),
  ];
}
