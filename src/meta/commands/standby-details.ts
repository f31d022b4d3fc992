/**
 * Stores what a promotion needs to know about a standby's applied target, so that it works without
 * the backup location. The record includes the source's users and token hashes, so it is kept beside
 * the topology, which every user can read. The cluster never interprets it, and it grants
 * nothing.
 */
import { z } from 'zod';
import type { RecordChanges } from '../topology/storage-format.js';
import type { Topology } from '../topology/topology.js';
import type { MetaCommand } from './schema.js';

/** StandbyDetailsReply in admin.proto describes the fields. */
export interface StandbyDetails {
  readonly targetId: number;
  readonly details: string;
  readonly configuration?: string;
}

export const noStandbyDetails: StandbyDetails = { targetId: 0, details: '' };

/** The key prefix of the engine records. `standbyKeysEnd` is the exclusive end of that key range. */
export const standbyKeysStart = 'standby/';
export const standbyKeysEnd = 'standby0';

const detailsKey = `${standbyKeysStart}details`;
/** The configuration is large and rarely changes, so it has an engine record of its own. */
const configurationKey = `${standbyKeysStart}configuration`;

const detailsSchema = z.strictObject({ targetId: z.number().int(), details: z.string() });

/** Returns the details after an accepted command, which has led to the topology `after`. */
export function applyStandbyDetails(
  stored: StandbyDetails,
  command: MetaCommand,
  after: Topology,
): StandbyDetails {
  if (command.kind !== 'updateStandby' || command.completed !== true) return stored;
  const { targetId, details, configuration } = command;
  if (details === undefined || targetId !== after.standby?.applied?.id) return stored;
  if (after.standby.state === 'promoted') return stored;
  if (stored.targetId === targetId && stored.configuration !== undefined) return stored;
  return { targetId, details, ...(configuration !== undefined && { configuration }) };
}

/** Returns the engine records to write or delete when the details change from `before` to `after`. */
export function diffStandbyRecords(before: StandbyDetails, after: StandbyDetails): RecordChanges {
  const records = new Map<string, string | undefined>();
  if (before === after) return records;
  const { targetId, details, configuration } = after;
  records.set(detailsKey, JSON.stringify({ targetId, details }));
  // JSON preserves every string, whereas UTF-8 would replace an unpaired surrogate.
  if (configuration !== before.configuration)
    records.set(
      configurationKey,
      configuration === undefined ? undefined : JSON.stringify(configuration),
    );
  return records;
}

export function decodeStandbyDetails(
  records: Iterable<readonly [name: string, text: string]>,
): StandbyDetails {
  let stored = noStandbyDetails;
  for (const [name, text] of records) {
    const value: unknown = JSON.parse(text);
    if (name === detailsKey) stored = { ...stored, ...detailsSchema.parse(value) };
    else if (name === configurationKey)
      stored = { ...stored, configuration: z.string().parse(value) };
    else throw new Error(`this binary does not know the record '${name}' of a standby: upgrade it`);
  }
  return stored;
}
