/**
 * Isolates the listings of jobs in database 0 from other transactions. Before it lists, a job takes every
 * slot that could hold a matching key into its round, which prevents phantoms.
 *
 * Invariant: a page is read after the change numbers of its slots, and the round validates those
 * later. So the page shows the slots as the round has read them. For example, if a key is renamed
 * from a slot that was listed into one that was not yet, the round fails and runs again.
 *
 * An expiry leaves the change number as it is, so the keys that expire soon join the read set.
 */
import { heavyRoundWaitMsMax, jobBudget } from '../../../config/job-budget.js';
import { toMapKey } from '../../../runtime/bytes.js';
import { findPrefixSlot } from '../../../slots/key-interval.js';
import { readTooMuchError } from '../../executor/snapshot-loader.js';
import type { KeyPage, KeyPageRange, ScannedKey } from '../../values/key-source.js';
import { keysPerCallMax } from '../coordinator/round-calls.js';
import type { RoundJob, RoundReader, SlotSnapshot } from '../job.js';
import { toRoundEntry, type RoundEntry } from './round-entry.js';

export interface ListedKey extends ScannedKey {
  /** The time to live when the key was listed, or Infinity if it never expires. */
  readonly ttlMs: number;
}

export interface ListedPage extends KeyPage {
  readonly keys: readonly ListedKey[];
}

/** A key with a longer time to live outlasts the round, so its expiry needs no validation. */
const soonMs = heavyRoundWaitMsMax;

/** What the listings of one batch have read. All its executions add to it. */
export class IsolatedListings {
  readonly slots = new Set<SlotSnapshot>();
  /** The listed keys that expire soon, without their values, by `toMapKey`. */
  readonly expiring = new Map<string, RoundEntry>();
  private readonly reader: RoundReader;
  private readonly added = new WeakSet<readonly SlotSnapshot[]>();

  constructor(reader: RoundReader) {
    this.reader = reader;
  }

  /** Takes the slots that can hold keys of the range into the round. */
  async holdSlots({ prefix, slot: hashSlot }: KeyPageRange, job: RoundJob): Promise<void> {
    const slots = await this.reader.holdSlots(hashSlot ?? findPrefixSlot(prefix), job);
    if (this.added.has(slots)) return;
    this.added.add(slots);
    for (const slot of slots) this.slots.add(slot);
  }

  /** Omits the keys that have expired by the round's time, as the job's other commands do. */
  async omitExpired({ keys, last }: ListedPage, job: RoundJob): Promise<KeyPage> {
    const soon = keys.filter(({ ttlMs }) => ttlMs <= soonMs).map(({ key }) => key);
    if (soon.length === 0) return { keys, last };
    for (let at = 0; at < soon.length; at += keysPerCallMax) {
      const step = soon.slice(at, at + keysPerCallMax);
      const heads = await this.reader.loadHeads(step, job);
      for (const [n, key] of step.entries()) {
        const head = heads[n];
        if (head === undefined) throw new Error('the round has not read a listed key');
        this.expiring.set(toMapKey(key), toRoundEntry(key, { ...head, isHead: true }));
      }
    }
    // A lock's footprint must fit in one log entry.
    if (this.expiring.size > jobBudget.keys)
      throw readTooMuchError(
        'listed keys that expire within a minute',
        jobBudget.keys,
        'use SCAN outside the script or transaction',
      );
    const isAlive = ({ key, ttlMs }: ListedKey): boolean =>
      ttlMs > soonMs || this.expiring.get(toMapKey(key))?.stored !== undefined;
    return { keys: keys.filter(isAlive), last };
  }

  /** Lists the read set of the batch, given the keys that its commands have read. */
  *listReads(entries: ReadonlyMap<string, RoundEntry>): Generator<RoundEntry> {
    yield* entries.values();
    for (const [name, entry] of this.expiring) if (!entries.has(name)) yield entry;
  }
}
