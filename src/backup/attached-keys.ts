/** Finds the keys of a backup that are attached to a lease. */
import { KeyKind } from '../../storage/index.js';
import { decodeBucket, decodeLease, type Member } from '../shard/apply/leases/lease-codec.js';
import { decodeValue } from '../shard/apply/codecs/value-codec.js';
import { collectionIdBytes, decodeElement } from '../shard/values/element-codec.js';
import { toMapKey } from '../shard/values/packed.js';
import { decodeRecords } from './records.js';

/** Returns whether a lease lists this write of a key. */
export type IsAttached = (write: Member) => boolean;

/** Reads all blocks before it answers, because a lease may follow its keys. */
export async function findAttachedKeys(blocks: AsyncIterable<Buffer>): Promise<IsAttached> {
  const leaseIds = new Set<string>();
  const leaseIdsByMember = new Map<string, string>();
  for await (const block of blocks)
    for (const { kind, key, stored } of decodeRecords(block)) {
      const value = kind === KeyKind.value ? decodeValue(stored) : undefined;
      if (value?.type === 'lease') leaseIds.add(toMapKey(decodeLease(value).collectionId));
      if (kind !== KeyKind.element || decodeElement(stored).type !== 'lease') continue;
      const leaseId = toMapKey(key.subarray(0, collectionIdBytes));
      for (const member of decodeBucket(stored)) leaseIdsByMember.set(nameWrite(member), leaseId);
    }
  return (write) => leaseIds.has(leaseIdsByMember.get(nameWrite(write)) ?? '');
}

function nameWrite({ key, revision, ordinal }: Member): string {
  return `${revision} ${ordinal} ${toMapKey(key)}`;
}
