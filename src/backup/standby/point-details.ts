/**
 * What a promotion needs to know about its state, apart from the records. The details come from the
 * location. From cluster level 8 the standby stores those of its applied state, because the site that
 * is lost may have held the location.
 */
import { z } from 'zod';
import type { StandbyDetailsReply, UpdateStandbyRequest } from '../../../proto/messages.js';
import { groupBy, sumBy } from '../../runtime/collections.js';
import { slotCount } from '../../slots/slot.js';
import { configurationSchema, type Configuration } from '../format/configuration.js';
import { findHashSlot, type Manifest, type ManifestSlot } from '../format/manifest.js';
import type { Point } from '../format/point-file.js';
import { findLogTimeMs, type PointState } from '../points/point-state.js';
import { joinLogTimes } from '../restoring/log-times.js';

const count = z.number().int().nonnegative();
/** The standby stores this as JSON, so the schema must keep accepting what earlier versions wrote. */
const detailsSchema = z.object({
  /** The number of keys in the whole cluster. */
  keys: count.exactOptional(),
  /** The sum of the change numbers, if it is below 2^53. */
  changes: z.number().exactOptional(),
  /** A larger sum, in decimal digits. */
  largeChanges: z.string().regex(/^\d+$/).exactOptional(),
  logTimes: z.array(z.tuple([count, count, count]).readonly()).readonly(),
});

export type PointDetails = Pick<z.output<typeof detailsSchema>, 'keys' | 'logTimes'> & {
  /** The sum of the change numbers of all hash slots. Every write raises it, so it orders the states of one cluster. */
  readonly changes?: bigint;
  readonly configuration: Configuration | undefined;
};

/** These details stand in for unreadable ones. The standby's own clocks then decide which keys have expired. */
export const unknownDetails: PointDetails = { logTimes: [], configuration: undefined };

type SlotFacts = Pick<ManifestSlot, 'slot' | 'pin' | 'change' | 'keys' | 'logTimeMs'>;

/** Adds exactly. The sum exceeds 2^53 after a restore, where a float would not tell two states one write apart. */
export function sumChangeNumbers(changes: readonly number[]): bigint {
  return changes.reduce((sum, change) => sum + BigInt(change), 0n);
}

export function describeBackup({
  slots,
  configuration,
}: Pick<Manifest, 'configuration'> & { readonly slots: readonly SlotFacts[] }): PointDetails {
  const hashSlots = Array.from(groupBy(slots, findHashSlot), ([slot, parts]) => ({
    slot,
    change: Math.max(...parts.map(({ change }) => change)),
    logTimeMs: Math.max(...parts.map(({ logTimeMs }) => logTimeMs)),
  }));
  return {
    keys: sumBy(slots, ({ keys }) => keys),
    changes: sumChangeNumbers(hashSlots.map(({ change }) => change)),
    logTimes: joinLogTimes(hashSlots.sort((a, b) => a.slot - b.slot)),
    configuration,
  };
}

export function describePointState({ point, slots, configuration }: PointState): PointDetails {
  const timed = Array.from(slots.values(), (slot) => ({
    ...slot,
    logTimeMs: findLogTimeMs(point, slot),
  }));
  return { ...describeBackup({ slots: timed }), configuration };
}

/**
 * Describes a point whose predecessors are unreadable, so that the shards of its slots are unknown. All slots
 * get the lowest log time of any shard, which expires no key early.
 */
export function describeLonePoint(
  { keys, shards }: Point,
  configuration: Configuration | undefined,
): PointDetails {
  const lowestMs = Math.min(...shards.map(({ logTimeMs }) => logTimeMs));
  return { keys, logTimes: [[0, slotCount - 1, lowestMs]], configuration };
}

export function encodeDetails({
  configuration,
  changes,
  ...rest
}: PointDetails): Pick<UpdateStandbyRequest, 'details' | 'configuration'> {
  const isLarge = changes !== undefined && changes > Number.MAX_SAFE_INTEGER;
  const sum = isLarge
    ? { largeChanges: String(changes) }
    : changes !== undefined && { changes: Number(changes) };
  const details: z.input<typeof detailsSchema> = { ...rest, ...sum };
  return { details: JSON.stringify(details), configuration: JSON.stringify(configuration ?? null) };
}

/** Returns undefined if the standby has not stored the configuration. */
export function decodeDetails({
  details,
  configuration,
}: StandbyDetailsReply): PointDetails | undefined {
  if (typeof configuration !== 'string') return undefined;
  const { changes, largeChanges, ...rest } = detailsSchema.parse(JSON.parse(details));
  // An agent of 0.6.0 stores a rounded sum, which orders nothing.
  const sum = largeChanges ?? (Number.isSafeInteger(changes) ? changes : undefined);
  return {
    ...rest,
    ...(sum !== undefined && { changes: BigInt(sum) }),
    configuration: configurationSchema.nullable().parse(JSON.parse(configuration)) ?? undefined,
  };
}
