/**
 * A hash tree (Merkle tree) over one point-in-time scan of a replica. The root covers the slots. Below
 * the slots, three levels divide the records by 10 more bits of the hash of their key each.
 *
 * Only the root and the slots are kept. A lower level is computed on request, by reading a few slots
 * again, so the memory does not depend on the number of records. For example, one changed record in a
 * slot of ten million is found with three such passes, each of which returns at most 1,024 hashes.
 *
 * The first pass also audits the records (see record-audit.ts). On a large shard, all of this runs in a
 * worker thread.
 */
import { createHash, type Hash } from 'node:crypto';
import { crc32 } from 'node:zlib';
import type { CheckReplicaRequest, HashTreeNode, HashTreeRoot } from '../../../proto/messages.js';
import {
  decodeIndexEntry,
  decodeSlotKey,
  encodeIndexEntry,
  KeyKind,
  keyIndexRange,
  kindRange,
  replicaPrefixBytes,
  slotRange,
  stateMachineRange,
  type RangeReader,
  type ScanTask,
} from '../../../storage/index.js';
import { reportedSlotsMax, TreeDepth } from '../../overview/replica-comparison.js';
import { copyBytes, KiB, MiB, noBytes, toMapKey } from '../../runtime/bytes.js';
import { addToGroup, sumBy } from '../../runtime/collections.js';
import { pinSlotMax } from '../../slots/slot.js';
import { addChecksum, computeRecordChecksum } from '../apply/codecs/content-checksum.js';
import type { SlotTotals } from '../apply/codecs/slot-totals.js';
import { decodeValue, getCollectionId } from '../apply/codecs/value-codec.js';
import { collectionIdBytes } from '../values/element-codec.js';
import { mixHash } from '../values/mix-hash.js';
import {
  addKeyToChecksum,
  findExpiringKey,
  hasAllEntries,
  RecordAudit,
  type MeteredRead,
} from './record-audit.js';

/** Hashing pauses after it has read this many bytes, so that other tasks get the thread. */
const stepBytes = MiB;
/** The fixed cost in bytes charged for each slot, because a shard may have thousands of empty slots. */
const slotBytes = 64;
const bitsPerLevel = 10;
/** The leaves of one reply carry engine keys up to this total size. Further leaves have only a hash. */
const leafKeyBytesMax = 256 * KiB;
/** At most this many leaves of one reply carry their keys. */
const namedLeavesMax = 256;

/** Describes what the replica knew about its records when the scan was opened. */
export interface ScannedState {
  readonly prefix: Uint8Array;
  /** The prefix of the key index is undefined unless that index is complete. */
  readonly indexPrefix: Uint8Array | undefined;
  /** A slot that is not listed has never been written. */
  readonly slots: readonly SlotTotals[];
}

export type TreeQuery = Pick<CheckReplicaRequest, 'depth' | 'slots' | 'parents'>;

export interface TreeLevel {
  readonly root: HashTreeRoot;
  readonly nodes: HashTreeNode[];
}

interface StepInput {
  readonly query: TreeQuery;
  /** The slots' stored totals are large, so only the first call of the scan task receives them. */
  readonly state: ScannedState | undefined;
}

interface StepOutput {
  readonly bytes: number;
  /** The requested level of the tree, or undefined if the query needs more steps. */
  readonly level: TreeLevel | undefined;
}

/** Runs one step of computing the queried tree level. A different query discards an unfinished level. */
export const stepHashTree: ScanTask<StepInput, StepOutput> = {
  module: import.meta.url,
  name: 'stepHashTree',
  start: (reader) => {
    let tree: HashTree | undefined;
    let current: { name: string; steps: MeteredRead<TreeLevel>; level?: TreeLevel } | undefined;
    return ({ query, state }) => {
      tree ??= state && new HashTree(reader, state);
      if (tree === undefined) throw new Error('the first step of a hash tree lacks the state');
      const name = JSON.stringify(query);
      if (current?.name !== name) current = { name, steps: tree.readLevel(query) };
      let bytes = 0;
      while (current.level === undefined && bytes < stepBytes) {
        const step = current.steps.next();
        if (step.done === true) current.level = step.value;
        else bytes += step.value;
      }
      return { bytes, level: current.level };
    };
  },
};

class HashTree {
  private readonly reader: RangeReader;
  private readonly state: ScannedState;
  private readonly totalsBySlot: ReadonlyMap<number, SlotTotals>;
  private top: TreeLevel | undefined;

  constructor(reader: RangeReader, state: ScannedState) {
    this.reader = reader;
    this.state = state;
    this.totalsBySlot = new Map(state.slots.map((totals) => [totals.slot, totals]));
  }

  *readLevel(query: TreeQuery): MeteredRead<TreeLevel> {
    const { root, nodes } = (this.top ??= yield* this.hashSlots());
    if (query.depth === TreeDepth.root) return { root, nodes: [] };
    return {
      root,
      nodes: query.depth === TreeDepth.slots ? nodes : yield* this.hashBuckets(query),
    };
  }

  private getTotals(slot: number): SlotTotals {
    return this.totalsBySlot.get(slot) ?? { slot, instance: 0, keys: 0, checksum: 0 };
  }

  private *hashSlots(): MeteredRead<TreeLevel> {
    const { prefix } = this.state;
    const audits = new Map(
      this.state.slots.map((totals) => [totals.slot, new RecordAudit(prefix, totals)]),
    );
    const rootHash = createHash('sha256');
    const nodes: HashTreeNode[] = [];
    const lengths = Buffer.alloc(8);
    let open: { readonly slot: number; readonly hash: Hash } | undefined;
    const closeSlot = (): void => {
      if (open === undefined) return;
      const digest = open.hash.digest();
      rootHash.update(digest);
      nodes.push({ id: open.slot, hash: digest.readUIntBE(0, 6) });
    };
    for (const pair of this.reader.read(stateMachineRange(prefix))) {
      const key = pair.key.subarray(replicaPrefixBytes);
      const slot = ((key[0] ?? 0) << 8) | (key[1] ?? 0);
      if (open?.slot !== slot) {
        closeSlot();
        open = { slot, hash: createHash('sha256') };
        // The state machine's own records follow the last slot. They are hashed, but not audited.
        if (slot <= pinSlotMax && !audits.has(slot))
          audits.set(slot, new RecordAudit(prefix, this.getTotals(slot)));
      }
      lengths.writeUInt32BE(key.length, 0);
      lengths.writeUInt32BE(pair.value.length, 4);
      open.hash.update(lengths).update(key).update(pair.value);
      audits.get(slot)?.add(pair);
      yield pair.key.length + pair.value.length;
    }
    closeSlot();
    return { root: yield* this.finishAudits(audits, rootHash.digest('hex')), nodes };
  }

  private *finishAudits(
    audits: ReadonlyMap<number, RecordAudit>,
    hash: string,
  ): MeteredRead<HashTreeRoot> {
    const keys = sumBy([...audits.values()], ({ found }) => found.keys);
    const root: HashTreeRoot = { hash, damage: '', damagedSlots: [], collections: 0, keys };
    const indexChecksums = yield* this.sumKeyIndex();
    for (const [slot, audit] of audits) {
      yield slotBytes;
      root.collections += audit.collections;
      let damage = yield* audit.findDamage(this.reader);
      const matchesIndex = audit.keysChecksum === (indexChecksums.get(slot) ?? 0);
      if (damage === '' && !matchesIndex && !(yield* this.areKeysIndexed(slot)))
        damage = 'the key index lacks a key';
      if (damage === '') continue;
      root.damage ||= damage;
      if (root.damagedSlots.push(slot) === reportedSlotsMax) break;
    }
    return root;
  }

  /** Returns a checksum of the keys that the key index lists for the current copy of each slot. */
  private *sumKeyIndex(): MeteredRead<ReadonlyMap<number, number>> {
    const { indexPrefix } = this.state;
    const checksums = new Map<number, number>();
    if (indexPrefix === undefined) return checksums;
    for (const { key } of this.reader.read(keyIndexRange(indexPrefix))) {
      const entry = decodeIfWellFormed(() => decodeIndexEntry(key));
      if (entry !== undefined && this.totalsBySlot.get(entry.slot)?.instance === entry.instance)
        checksums.set(entry.slot, addKeyToChecksum(checksums.get(entry.slot) ?? 0, entry.userKey));
      yield key.length;
    }
    return checksums;
  }

  private *areKeysIndexed(slot: number): MeteredRead<boolean> {
    const { prefix, indexPrefix } = this.state;
    if (indexPrefix === undefined) return true;
    const totals = this.getTotals(slot);
    return yield* hasAllEntries(this.reader, prefix, totals, (key) => [
      encodeIndexEntry(indexPrefix, totals, key),
    ]);
  }

  /** Hashes the buckets of one level below the slots, as far as they lie within `slots` and `parents`. */
  private *hashBuckets({ depth, slots, parents }: TreeQuery): MeteredRead<HashTreeNode[]> {
    const level = depth - TreeDepth.slots;
    const buckets = new Map<number, HashTreeNode>();
    let keyBytes = 0;
    for (const slot of slots)
      for (const { key, value } of this.reader.read(slotRange(this.state.prefix, slot))) {
        yield key.length + value.length;
        const recordKey = key.subarray(replicaPrefixBytes);
        const id = mixHash(crc32(recordKey)) >>> (32 - level * bitsPerLevel);
        if (level > 1 && !parents.includes(id >>> bitsPerLevel)) continue;
        const bucket = buckets.get(id) ?? { id, hash: 0 };
        buckets.set(id, bucket);
        bucket.hash = addChecksum(bucket.hash, computeRecordChecksum(0, recordKey, value));
        if (depth !== TreeDepth.records || buckets.size > namedLeavesMax) continue;
        keyBytes += recordKey.length;
        if (keyBytes <= leafKeyBytesMax) bucket.recordKey = copyBytes(recordKey);
      }
    const nodes = [...buckets.values()];
    yield* this.addUserKeys(nodes, slots);
    return nodes;
  }

  /**
   * Adds the user key to each leaf. The record of a collection element holds only the collection's id,
   * so the value records are searched for that id.
   */
  private *addUserKeys(leaves: HashTreeNode[], slots: readonly number[]): MeteredRead<void> {
    const { prefix } = this.state;
    const leavesByCollection = new Map<string, HashTreeNode[]>();
    for (const leaf of leaves) {
      if (leaf.recordKey === undefined) continue;
      const key = Buffer.concat([prefix, leaf.recordKey]);
      decodeIfWellFormed(() => {
        const { kind, userKey } = decodeSlotKey(key);
        if (kind === KeyKind.value) leaf.key = userKey;
        else if (kind === KeyKind.expiry) leaf.key = findExpiringKey(key) ?? noBytes;
        else if (kind === KeyKind.element || kind === KeyKind.score)
          addToGroup(leavesByCollection, toMapKey(userKey.subarray(0, collectionIdBytes)), leaf);
      });
    }
    if (leavesByCollection.size === 0) return;
    for (const slot of slots)
      for (const pair of this.reader.read(kindRange(prefix, this.getTotals(slot), KeyKind.value))) {
        yield pair.key.length + pair.value.length;
        decodeIfWellFormed(() => {
          const id = getCollectionId(decodeValue(pair.value));
          for (const leaf of (id && leavesByCollection.get(toMapKey(id))) ?? [])
            leaf.key = copyBytes(decodeSlotKey(pair.key).userKey);
        });
      }
  }
}

/** Returns undefined if `decode` meets a malformed record, which must not end the check of a damaged replica. */
function decodeIfWellFormed<T>(decode: () => T): T | undefined {
  try {
    return decode();
  } catch (error) {
    if (error instanceof RangeError) return undefined;
    throw error;
  }
}
