/** Converts the stored results of replica verification into `CheckFinding` messages for status replies. */
import type { CheckFinding } from '../../../proto/messages.js';
import type { CheckRecord } from '../../meta/commands/check-schema.js';
import { repairMemoryMs } from './group-check.js';

/** Lists a group's findings. They name only the keys for which `mayRead` returns true. */
export function listFindings(
  groupId: number,
  { difference, collections, checkedMs }: CheckRecord,
  wallMs: number,
  mayRead: (key: Uint8Array) => boolean,
): readonly CheckFinding[] {
  const decodeKeys = (keys: readonly string[]): Uint8Array[] =>
    keys.map((key) => Buffer.from(key, 'base64')).filter(mayRead);
  const findings: CheckFinding[] = [];
  if (
    difference &&
    (difference.state !== 'resolved' || wallMs - difference.sinceMs < repairMemoryMs)
  )
    findings.push({
      ...difference,
      groupId,
      damagedNodes: [...difference.damagedNodes],
      intactNodes: [...difference.intactNodes],
      slots: [...difference.slots],
      keys: decodeKeys(difference.keys),
      keyCount: difference.keys.length,
    });
  if (collections)
    findings.push({
      groupId,
      state: 'collections',
      damagedNodes: [],
      intactNodes: [],
      reason: 'the metadata of collections contradicts their records',
      wasLeader: false,
      slots: [],
      keys: decodeKeys(collections.keys),
      keyCount: collections.count,
      sinceMs: checkedMs,
    });
  return findings;
}
