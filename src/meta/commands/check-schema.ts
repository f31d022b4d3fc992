/** Defines the results of verification that the metadata group stores, and the commands that change them. */
import { z } from 'zod';

/** A stored result names at most this many keys. */
export const storedKeysMax = 16;
/** A longer key is stored with only this many of its first bytes. */
export const storedKeyBytesMax = 256;

const countSchema = z.number().int().nonnegative();
const idsSchema = z.array(countSchema).max(1024).readonly();
/** Keys are stored in base64. */
const keysSchema = z
  .array(z.string().max(2 * storedKeyBytesMax))
  .max(storedKeysMax)
  .readonly();

const differenceSchema = z
  .strictObject({
    /** `CheckFinding.state` in admin.proto explains these states. */
    state: z.enum([
      'rebuilding',
      'awaitsVoters',
      'awaitsOperator',
      'unreadable',
      'noMajority',
      'noIntactReplica',
      'unfitSource',
      'repeated',
      'mixedVersions',
      'metadata',
      'resolved',
    ]),
    damagedNodes: idsSchema,
    intactNodes: idsSchema,
    reason: z.string().max(512),
    wasLeader: z.boolean(),
    slots: idsSchema,
    keys: keysSchema,
    /** The difference entered its state at this Unix time. */
    sinceMs: countSchema,
  })
  .readonly();

const resultFields = {
  difference: differenceSchema.exactOptional(),
  /** The deep check has found this many damaged collections, of which it names the first. */
  collections: z.strictObject({ count: countSchema, keys: keysSchema }).readonly().exactOptional(),
};

export const checkRecordSchema = z
  .strictObject({
    /** The last check ended at this Unix time, which is 0 before the first one. */
    checkedMs: countSchema,
    /** The last rebuild of a replica was ordered at this Unix time, which is 0 if there was none. */
    repairedMs: countSchema,
    /** An operator's `shard repair` stays here until a check has answered it. */
    request: z
      .strictObject({ atMs: countSchema, fromNode: countSchema })
      .readonly()
      .exactOptional(),
    ...resultFields,
  })
  .readonly();

export const checkTotalsSchema = z.strictObject({ checks: countSchema, differences: countSchema });

export const checkCommandSchemas = [
  /** Stores the result of a group's check. */
  z.strictObject({
    kind: z.literal('recordCheck'),
    group: countSchema,
    ...resultFields,
    /** The check answers the operator's request with this time, or none if it is 0. */
    requestMs: countSchema,
    nowMs: countSchema,
  }),
  /** Asks the controller to check a shard now, and to repair it. */
  z.strictObject({
    kind: z.literal('requestRepair'),
    shard: countSchema,
    /** The replica on this node is taken to be right. With 0, the majority decides. */
    fromNode: countSchema,
    nowMs: countSchema,
  }),
] as const;

export type CheckCommand = z.output<(typeof checkCommandSchemas)[number]>;
export type CheckRecord = z.output<typeof checkRecordSchema>;
export type Difference = z.output<typeof differenceSchema>;

export function isCheckCommand(command: { readonly kind: string }): command is CheckCommand {
  return command.kind === 'recordCheck' || command.kind === 'requestRepair';
}
