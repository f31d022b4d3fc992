/** Converts the distances and delays that a test asks for into the shapes of directed links. */
import { z } from 'zod';
import { allLinks, type LinkShape } from './network.js';

/** Describes the link between two nodes, which is the same in both directions. */
export interface Distance {
  /** The ids of the two nodes. */
  readonly between: readonly [number, number];
  /** The round-trip time. Each direction takes half of it. */
  readonly roundTripMs: number;
  /** The maximum random delay that is added in each direction. Default: 0. */
  readonly jitterMs?: number | undefined;
  /** The bandwidth of each direction, which all its connections share. Default: no limit. */
  readonly kilobitsPerSecond?: number | undefined;
}

/** The delay that `slow()` adds to everything that some nodes send. */
export interface SenderDelay {
  readonly senders: readonly number[];
  readonly delayMs: number;
  readonly jitterMs: number;
}

export const delayMsSchema = z.number().min(0).max(60_000);

export const distancesSchema = z
  .array(
    z.strictObject({
      between: z.tuple([z.int(), z.int()]).refine(([a, b]) => a !== b, 'the nodes must differ'),
      roundTripMs: delayMsSchema,
      jitterMs: delayMsSchema.optional(),
      kilobitsPerSecond: z.number().min(1).optional(),
    }),
  )
  .refine((distances) => {
    const pairs = distances.map(({ between }) => `${Math.min(...between)}-${Math.max(...between)}`);
    return new Set(pairs).size === pairs.length;
  }, 'a pair of nodes is listed twice');

/** Returns the shape of every link that has a distance or a delayed sender. The two delays add up. */
export function shapeLinks(
  nodes: readonly number[],
  distances: readonly Distance[],
  senderDelay?: SenderDelay,
): readonly LinkShape[] {
  return allLinks(nodes).flatMap(({ from, to }) => {
    const distance = distances.find(
      ({ between }) => between.includes(from) && between.includes(to),
    );
    const extra = senderDelay?.senders.includes(from) === true ? senderDelay : undefined;
    if (distance === undefined && extra === undefined) return [];
    return {
      from,
      to,
      delayMs: (distance?.roundTripMs ?? 0) / 2 + (extra?.delayMs ?? 0),
      jitterMs: (distance?.jitterMs ?? 0) + (extra?.jitterMs ?? 0),
      kilobitsPerSecond: distance?.kilobitsPerSecond ?? Infinity,
    };
  });
}
