/**
 * The queue of the keys that have changed on one server since their last copy, oldest change first. A
 * key is queued only once, however often it changes. It is removed before it is read from the source, so
 * that a change during its copy queues it again.
 */
import { MiB } from '../../../../runtime/bytes.js';
import { formatCount } from '../../../output.js';
import type { SourceKey } from '../key-copier.js';

export interface ChangedKey extends SourceKey {
  /** The sequence number of the key's oldest change that Quorate lacks. */
  readonly position: number;
  readonly changedAtMs: number;
}

/** Estimates the memory of an entry, which holds the key twice. */
const measureEntry = ({ name }: SourceKey): number => 250 + 2 * name.length;

export class ChangedKeys {
  /** The sequence number of the latest change. The first change has the number 1. */
  position = 0;
  private readonly waiting = new Map<string, ChangedKey>();
  /** The keys that are being copied. */
  private taken: readonly ChangedKey[] = [];
  private readonly bytesMax: number;
  private bytes = 0;

  constructor(bytesMax = 512 * MiB) {
    this.bytesMax = bytesMax;
  }

  get size(): number {
    return this.waiting.size + this.taken.length;
  }

  /** The oldest change that Quorate may lack, whether its key waits or is being copied. */
  get oldest(): ChangedKey | undefined {
    const [[waiting], [taken]] = [this.waiting.values(), this.taken];
    return taken === undefined || (waiting?.position ?? Infinity) < taken.position
      ? waiting
      : taken;
  }

  /**
   * Queues a key that has changed. A key with a `digest` may be unchanged, and is written only if its DUMP
   * payload has another digest. Throws if the queue is full.
   */
  add({ database, key, name, digest }: SourceKey, nowMs: number): void {
    const position = ++this.position;
    const known = this.waiting.get(name);
    if (known !== undefined) {
      // A notification may mean a new expiry, which the digest does not cover.
      if (known.digest !== undefined && digest === undefined)
        this.waiting.set(name, { ...known, digest });
      return;
    }
    // The key is copied, because it is a view of a whole chunk that the socket has received.
    const entry = { database, key: Buffer.from(key), name, digest, position, changedAtMs: nowMs };
    this.waiting.set(name, entry);
    this.bytes += measureEntry(entry);
    if (this.bytes > this.bytesMax)
      throw new Error(
        `Quorate is ${formatCount(this.size)} changed keys behind the source: the import is incomplete, ` +
          'so start it again with --replace --delete while the source has fewer writes',
      );
  }

  /** Takes the oldest keys that are due, up to `countMax`, and waits for `copy` to copy them. */
  async take(
    countMax: number,
    isDue: (key: ChangedKey) => boolean,
    copy: (keys: readonly ChangedKey[]) => Promise<void>,
  ): Promise<void> {
    const keys: ChangedKey[] = [];
    for (const entry of this.waiting.values()) {
      if (keys.length === countMax) break;
      if (!isDue(entry)) continue;
      keys.push(entry);
      this.waiting.delete(entry.name);
      this.bytes -= measureEntry(entry);
    }
    this.taken = keys;
    await copy(keys);
    this.taken = [];
  }
}
