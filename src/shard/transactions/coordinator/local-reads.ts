/**
 * Optimistic reads for scripts. A script names its undeclared keys one by one, and a call to a leader for
 * each would take most of its time. So a round reads them from this node's replicas, and reserves them
 * together afterwards, which *confirms* the reads. For example, a script that visits 100 keys on three
 * shards needs three further `reserve` calls instead of 100.
 *
 * Invariant: until its reads are confirmed, a round may have seen a state that never existed,
 * so it neither prepares nor decides anything about its jobs. Afterwards it holds the same reservations
 * and values as if it had asked the leaders in the first place.
 */
import type { GroupId } from '../../../../raft/index.js';
import { KeyKind } from '../../../../storage/index.js';
import { transactionCounts } from '../../../observe/transaction-counts.js';
import { mapAwaitable, type Awaitable } from '../../../runtime/awaitable.js';
import type { Clock } from '../../../runtime/clock.js';
import {
  needsWholeSlot,
  type LocalKey,
  type ReadRequest,
  type ReplicaView,
  type SlotAnswer,
  type SlotQuery,
  type TransactionLink,
} from '../calls.js';
import type { RoundCalls } from './round-calls.js';

export interface LocalReadsOptions {
  readonly clock: Clock;
  readonly calls: RoundCalls;
  readonly openView: TransactionLink['openView'];
  /** Reserves keys that were read locally. Rejects with `RoundInterrupted` if one is no longer as it was read. */
  readonly reserve: (keys: readonly Uint8Array[]) => Promise<void>;
}

export class LocalReads {
  /** The total time for which the round has waited for replicas to catch up. */
  waitedMs = 0;
  private readonly options: LocalReadsOptions;
  /** The shards that have granted a reservation, and whose views have not been requested yet. */
  private readonly newShards = new Set<GroupId>();
  private readonly views = new Map<GroupId, ReplicaView>();
  private opening: Promise<void> | undefined;
  /** The keys for which no reservation has been requested yet. */
  private readonly unreservedKeys: Uint8Array[] = [];
  /** Counts the locally read keys that no leader has validated yet, and the local reads that are running or have failed. */
  private unconfirmedCount = 0;
  private confirming: Promise<void> = Promise.resolve();

  constructor(options: LocalReadsOptions) {
    this.options = options;
  }

  get isConfirmed(): boolean {
    return this.unconfirmedCount === 0;
  }

  /**
   * Allows local reads of a shard, once its leader has granted a reservation. That reply has the shard's
   * time, which a follower does not know.
   */
  addShard(shard: GroupId): void {
    this.newShards.add(shard);
  }

  hasView(shard: GroupId): boolean {
    return this.views.has(shard);
  }

  /** Reads keys of one shard, and passes each that the replica can serve to `accept`, which may decline it. */
  readKeys(
    shard: GroupId,
    keys: readonly Uint8Array[],
    accept: (key: Uint8Array, found: LocalKey) => boolean,
  ): Awaitable<void> {
    // A script's further keys may lie on any shard, so the round waits for all read indexes together.
    if (this.newShards.has(shard)) this.opening = this.openViews([...this.newShards]);
    const reading = this.read(shard, (view) => view.readKeys(keys));
    return mapAwaitable(reading, (results) => {
      for (const [n, key] of keys.entries()) {
        const found = results?.[n];
        if (found === undefined || !accept(key, found)) continue;
        this.unreservedKeys.push(key);
        this.unconfirmedCount++;
        transactionCounts.local_keys++;
      }
    });
  }

  /** Answers queries for the elements of loaded keys, or returns undefined if the leader must do so. */
  answer(
    shard: GroupId,
    queries: ReadRequest['queries'],
  ): Awaitable<readonly SlotAnswer[] | undefined> {
    if (queries.some(({ query }) => needsLeader(query))) return undefined;
    if (this.newShards.has(shard)) this.opening = this.openViews([shard]);
    const reading = this.read(shard, (view) => view.answer(queries));
    return mapAwaitable(reading, (answers) => {
      transactionCounts.local_queries += answers?.length ?? 0;
      return answers;
    });
  }

  /** Reserves the locally read keys at their leaders. Rejects with `RoundInterrupted` if one has changed, or cannot be reserved. */
  confirm(): Promise<void> {
    return (this.confirming = this.confirming.then(async () => {
      const keys = this.unreservedKeys.splice(0);
      await this.options.reserve(keys);
      this.unconfirmedCount -= keys.length;
    }));
  }

  private read<T>(
    shard: GroupId,
    use: (view: ReplicaView) => Awaitable<T>,
  ): Awaitable<T | undefined> {
    return mapAwaitable(this.views.has(shard) ? undefined : this.opening, () => {
      const view = this.views.get(shard);
      if (view === undefined) return undefined;
      // If the read fails, the round stays unconfirmed, so its jobs run again and ask the leader.
      this.unconfirmedCount++;
      // A wait for the disk is treated like an RPC: it can time out, and is not charged to the job.
      const reading = this.options.calls.askLocally(shard, () => use(view));
      return mapAwaitable(reading, (result) => {
        this.unconfirmedCount--;
        return result;
      });
    });
  }

  /** Opens the views of these shards, which `addShard` has allowed. */
  async openViews(shards: readonly GroupId[]): Promise<void> {
    const { clock, calls, openView } = this.options;
    const startMs = clock.monotonicMs();
    const open = async (shard: GroupId): Promise<void> => {
      this.newShards.delete(shard);
      const view = await calls.ask({ shard, send: () => openView(shard) });
      if (view !== undefined) this.views.set(shard, view);
    };
    await Promise.all(shards.map(open));
    this.waitedMs += clock.monotonicMs() - startMs;
  }
}

/** Only a leader knows a slot's history and locks for sure, and can log the expiry of a value. */
function needsLeader(query: SlotQuery): boolean {
  const isValue = query.kind === 'record' && query.recordKind === KeyKind.value;
  return isValue || query.kind === 'history' || needsWholeSlot(query);
}
