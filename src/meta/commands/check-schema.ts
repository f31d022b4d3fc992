/** Defines the results of verification that the metadata group stores, and the commands that change them. */
import { z } from 'zod';

/** The stored result of a replica check lists at most this many damaged keys. */
export const storedKeysMax = 16;
/** The maximum length of a key in a stored result. Longer keys are truncated. */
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
    /** The Unix time at which `state` last changed. */
    sinceMs: countSchema,
  })
  .readonly();

const resultFields = {
  difference: differenceSchema.exactOptional(),
  /** The number of damaged collections that the deep check found, and the keys of the first few. */
  collections: z.strictObject({ count: countSchema, keys: keysSchema }).readonly().exactOptional(),
};

export const checkRecordSchema = z
  .strictObject({
    /** The Unix time at which the last check ended, or 0 before the first check. */
    checkedMs: countSchema,
    /** The Unix time at which a replica's rebuild was last requested, or 0 if none was. */
    repairedMs: countSchema,
    /** The pending request for a check. It is cleared once a check has handled it. */
    request: z
      .strictObject({
        atMs: countSchema,
        fromNode: countSchema,
        /** This is set if a node has made the request, and absent for `quorate shard repair`. */
        isAutomatic: z.literal(true).exactOptional(),
      })
      .readonly()
      .exactOptional(),
    ...resultFields,
  })
  .readonly();

export const checkTotalsSchema = z.strictObject({
  checks: countSchema,
  differences: countSchema,
  lastDamageMs: countSchema,
  renewingNode: countSchema.exactOptional(),
});

export const checkCommandSchemas = [
  /** Stores the result of a group's check. */
  z.strictObject({
    kind: z.literal('recordCheck'),
    group: countSchema,
    ...resultFields,
    /** The `atMs` of the repair request that this check has handled, or 0 if there was none. */
    requestMs: countSchema,
    nowMs: countSchema,
  }),
  /** Asks the controller to check a shard now, and to repair it. */
  z.strictObject({
    kind: z.literal('requestRepair'),
    shard: countSchema,
    /** The node whose replica is taken as correct, or 0 to let the majority decide. */
    fromNode: countSchema,
    nowMs: countSchema,
  }),
  /** Asks the controller to check a shard now. The result is treated like that of a scheduled check. */
  z.strictObject({ kind: z.literal('requestCheck'), shard: countSchema, nowMs: countSchema }),
  /** Gives a node the turn to renew its state, unless another node has it. */
  z.strictObject({ kind: z.literal('beginRenewal'), node: countSchema }),
  /** Ends a node's turn. If the node has renewed its state, all its groups are then checked. */
  z.strictObject({
    kind: z.literal('endRenewal'),
    node: countSchema,
    isRenewed: z.boolean(),
    nowMs: countSchema,
  }),
] as const;

export type CheckCommand = z.output<(typeof checkCommandSchemas)[number]>;
export type CheckRecord = z.output<typeof checkRecordSchema>;
export type Difference = z.output<typeof differenceSchema>;

export function isCheckCommand(command: { readonly kind: string }): command is CheckCommand {
  return ['recordCheck', 'requestRepair', 'requestCheck', 'beginRenewal', 'endRenewal'].includes(
    command.kind,
  );
}
