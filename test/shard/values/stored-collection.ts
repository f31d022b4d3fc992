/**
 * A collection that always has one record per element. Its changes are stored as the log would
 * apply them, and the collection is then reloaded.
 */
import { expect } from 'chai';
import { groupId, replicaId } from '../../../raft/index.js';
import { toMapKey } from '../../../src/runtime/bytes.js';
import {
  collectionIdBytes,
  encodeElement,
  deriveScoreKey,
} from '../../../src/shard/values/element-codec.js';
import { ElementReader } from '../../../src/shard/values/stored-elements.js';
import type {
  CollectionType,
  CollectionValue,
  ElementChange,
  CollectionMetadata,
} from '../../../src/shard/values/value.js';
import {
  instanceRange,
  KeyKind,
  kindRange,
  MemoryEngine,
  replicaPrefix,
  slotKey,
} from '../../../storage/index.js';
import { readSnapshotPairs } from '../../support/engine-pairs.js';

export interface CollectionClass<T extends CollectionValue> {
  new (): T;
  open(head: CollectionMetadata): T;
}

const prefix = replicaPrefix(groupId(1), replicaId(1));
const place = { slot: 7, instance: 0 };

export class StoredCollection<T extends CollectionValue> {
  /** The working copy, which the test modifies before it calls `store`. */
  value: T;
  private readonly kind: CollectionClass<T>;
  private readonly engine = new MemoryEngine();
  private view = this.engine.openSnapshot(instanceRange(prefix, place));
  private births = 0;
  private head: CollectionMetadata | undefined;

  constructor(kind: CollectionClass<T>) {
    this.kind = kind;
    this.value = new kind();
  }

  /** Stores the changes, and returns the number of element records written or deleted. */
  async store(): Promise<number> {
    const { type, size, byteLength, first, stored } = this.value;
    const streamHead = this.value.encodeStreamHead?.();
    const isGone = size === 0 && streamHead === undefined;
    const changes = isGone ? [] : [...this.value.elementChanges()];
    const edges = this.value.findScoreBounds?.();
    this.view.close();
    const birth = stored?.collectionId ?? this.newBirth();
    await this.write(type, birth, changes);
    this.view = this.engine.openSnapshot(instanceRange(prefix, place));
    this.head = undefined;
    if (isGone) {
      this.reopen();
      return 0;
    }
    expect(this.count(KeyKind.element, birth), 'one record for each element').to.equal(size);
    expect(this.count(KeyKind.score, birth)).to.equal(type === 'zset' ? size : 0);
    const reader = new ElementReader({
      view: this.view,
      prefix,
      slotInstance: place,
      yieldToLoop: () => new Promise(setImmediate),
    });
    this.head = {
      elements: reader.openElements(birth),
      size,
      byteLength,
      first,
      scoreBounds: edges,
      streamHead,
    };
    this.reopen();
    return changes.length;
  }

  /** Deletes the record of the element at `index` behind the collection's back, as damage would. */
  async loseRecord(index: number): Promise<void> {
    const range = kindRange(prefix, place, KeyKind.element);
    const batch = this.engine.batch();
    for (const { key } of readSnapshotPairs(this.view, range).slice(index, index + 1))
      batch.delete(key);
    await this.engine.write(batch, { sync: true });
    const damaged = this.engine.openSnapshot(instanceRange(prefix, place));
    this.view.page = (options) => damaged.page(options);
  }

  /** Discards the changes made since the last `store`. */
  reopen(): void {
    this.value = this.head === undefined ? new this.kind() : this.kind.open(this.head);
  }

  private async write(
    type: CollectionType,
    birth: Buffer,
    changes: readonly ElementChange[],
  ): Promise<void> {
    const names = changes.map(({ id }) => Buffer.concat([birth, id]));
    expect(new Set(names.map(toMapKey)), 'each element changes once').to.have.length(names.length);
    const keys = names.map((name) => slotKey(prefix, place, KeyKind.element, name));
    const before = await this.engine.getMany(keys);
    const batch = this.engine.batch();
    for (const [n, key] of keys.entries()) {
      const [name = key, old, content] = [names[n], before[n], changes[n]?.content];
      const element = content && encodeElement({ type, change: 1, content });
      if (element === undefined) batch.delete(key);
      else batch.put(key, element);
      const [oldScore, score] = [old, element].map((each) => each && scoreKey(name, each));
      if (oldScore !== undefined) batch.delete(oldScore);
      if (score !== undefined) batch.put(score, new Uint8Array());
    }
    await this.engine.write(batch, { sync: true });
  }

  /** Allocates a new collection id. Elements under earlier ids remain, like uncollected garbage. */
  private newBirth(): Buffer {
    const birth = Buffer.alloc(collectionIdBytes);
    birth.writeUInt32BE(++this.births, collectionIdBytes - 4);
    return birth;
  }

  private count(kind: KeyKind, birth: Buffer): number {
    return readSnapshotPairs(this.view, kindRange(prefix, place, kind, birth)).length;
  }
}

function scoreKey(name: Uint8Array, element: Uint8Array): Uint8Array | undefined {
  const score = deriveScoreKey(name, element);
  return score && slotKey(prefix, place, KeyKind.score, score);
}
