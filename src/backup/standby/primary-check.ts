/**
 * Proves that a planned promotion loses nothing. It begins to watch all keys of the primary, and then
 * takes a cut. Every write is therefore in the cut, which the promoted point must reach, or in the watch.
 *
 * Invariant (D783): the promotion is refused if the watch has an event that expiry does not explain,
 * or has lost events. For example, EXPIRED of a lock key passes, and DELETE of that key does not.
 *
 * A watch cannot tell the expiry of a lease or a hash field from a client's write. So the check misses
 * the deletion of a key that has a lease, and any write to a hash in which a field has become due
 * since the cut. Granting, renewing and revoking a lease cause no event.
 */
import assert from 'node:assert/strict';
import { KeyEventKind, type KeyEvent, type TopologyReply } from '../../../proto/messages.js';
import { toMapKey } from '../../runtime/bytes.js';
import type { Clock } from '../../runtime/clock.js';
import { Unhealthy, UsageError } from '../../runtime/command-errors.js';
import { asError, KvError } from '../../runtime/errors.js';
import { withTimeout } from '../../runtime/waits.js';
import { buildFieldsExpiry } from '../../shard/apply/state/expiry-index.js';
import { pinCoversKey } from '../../slots/pins.js';
import { slotOf } from '../../slots/slot.js';
import type { PointState } from '../points/point-state.js';
import { hasReached, type PrimaryCut } from './primary-cut.js';

/** The watch lasts at least this long, so that it also sees a client that writes only now and then. */
const watchMsMin = 3000;
/** An idle watch reports that it has caught up with its next heartbeat, which comes every 5 s. */
const catchUpMsMax = 60_000;
/** The check forgets the keys that it has looked up once there are this many. */
const expiringKeysMax = 100_000;

/** Whole log entries of a watch of all keys. */
export interface PrimaryEvents {
  readonly events: readonly KeyEvent[];
  /** The position after the events, if the node has reported it. */
  readonly token: Uint8Array | undefined;
  /** True until the watch has every write that was acknowledged before it was started or resumed. */
  readonly isCatchingUp?: boolean | undefined;
}

export type PrimaryTopology = Pick<TopologyReply, 'identity' | 'slots' | 'pins'>;

/** The calls to the primary. None of them changes it. */
export interface PrimaryAccess {
  topology(): Promise<PrimaryTopology>;
  takeCut(): Promise<PrimaryCut>;
  /** Watches all keys, from the token or else from now. It throws KV_COMPACTED if it loses events. */
  watch(token: Uint8Array | undefined, signal: AbortSignal): AsyncIterable<PrimaryEvents>;
  readLogTime(key: Uint8Array): Promise<number>;
}

export class PrimaryCheck {
  private readonly access: PrimaryAccess;
  private readonly clock: Clock;
  private cut: PrimaryCut | undefined;
  private topology: PrimaryTopology | undefined;
  private hasCaughtUp = false;
  private cutMs = 0;
  private token: Uint8Array | undefined;
  private controller = new AbortController();
  /** Resolves once the current call of the watch has ended. */
  private following = Promise.resolve();
  private failure: Error | undefined;
  /** Maps each shard that a client has written to the first such key. */
  private readonly writtenKeys = new Map<number, string>();
  /** The Redis hashes in which a field has expired. Their events do not count as writes of a client. */
  private readonly expiringKeys = new Set<string>();

  constructor(access: PrimaryAccess, clock: Clock) {
    this.access = access;
    this.clock = clock;
  }

  /** Makes the first call to the primary. Rejects with UsageError unless it has this identity. */
  async start(followed: string): Promise<void> {
    this.topology = await this.access.topology();
    const { identity = '' } = this.topology;
    if (identity !== followed)
      throw new UsageError(
        `--primary names another cluster (${identity}) than the standby follows (${followed}): check --primary and --endpoints`,
      );
    for await (const { token } of this.access.watch(undefined, this.controller.signal)) {
      // Any events before this token also precede the cut, so the point will have them.
      this.token = token;
      if (token !== undefined) break;
    }
    this.cut = await this.access.takeCut();
    this.cutMs = this.clock.monotonicMs();
    this.follow();
  }

  hasReached(state: PointState): boolean {
    assert(this.cut, 'the check has been started');
    return hasReached(state, this.cut);
  }

  /** Returns false until the watch has lasted long enough, and then throws if it has seen a writer. */
  checkWatch(): boolean {
    if (this.clock.monotonicMs() - this.cutMs < watchMsMin) return false;
    this.rejectWriters();
    return true;
  }

  /**
   * Rejects if a client has written between the cut and the first call, or if the watch has seen a writer since.
   * Catching up can take longer than the interval between points, so if every call waited for it, an agent
   * could overtake every attempt at the commit point.
   */
  async confirmNoWriters(): Promise<void> {
    if (!this.hasCaughtUp) await this.catchUp();
    this.rejectWriters();
  }

  private async catchUp(): Promise<void> {
    // Only a resumed watch confirms with a quorum of each shard that it has caught up.
    await this.stopFollowing();
    this.rejectWriters();
    const settled = new Promise<void>((resolve) => {
      this.follow(resolve);
    });
    await withTimeout(this.clock, catchUpMsMax, settled, () => {
      this.failure ??= new Error(`its watch has not caught up within ${catchUpMsMax / 1000} s`);
    });
    this.hasCaughtUp = true;
  }

  async close(): Promise<void> {
    await this.stopFollowing();
    await this.cut?.close();
  }

  /** Resumes the watch in the background. It calls `onSettled` once it has caught up or ended. */
  private follow(onSettled?: () => void): void {
    const { signal } = (this.controller = new AbortController());
    const read = async (): Promise<void> => {
      for await (const { events, token, isCatchingUp } of this.access.watch(this.token, signal)) {
        for (const event of events) if (!signal.aborted) await this.examine(event);
        if (signal.aborted) return;
        this.token = token ?? this.token;
        if (token !== undefined && isCatchingUp !== true) onSettled?.();
      }
    };
    this.following = read()
      .catch((error: unknown) => {
        // The next call repeats whatever a cancelled one has not examined.
        if (!signal.aborted) this.failure ??= asError(error);
      })
      .finally(onSettled);
  }

  private stopFollowing(): Promise<void> {
    this.controller.abort();
    return this.following;
  }

  private async examine(event: KeyEvent): Promise<void> {
    const { cut, topology, writtenKeys } = this;
    assert(cut && topology, 'the check has been started');
    const { kind, kv } = event;
    if (!kv || kind === KeyEventKind.EXPIRED || kv.revision <= cut.findChange(kv.key)) return;
    const shard = findShard(topology, kv.key);
    if (writtenKeys.has(shard) || (await this.mayBeExpiry(event, kv.key, cut))) return;
    writtenKeys.set(shard, Buffer.from(kv.key).toString());
  }

  /** The end of a lease appears as DELETE, and that of a hash field as PUT or DELETE of its hash. */
  private async mayBeExpiry(
    { kind, kv }: KeyEvent,
    key: Uint8Array,
    cut: PrimaryCut,
  ): Promise<boolean> {
    if (kind === KeyEventKind.PUT && kv?.type !== 'hash') return false;
    if (this.expiringKeys.has(toMapKey(key))) return true;
    const value = await cut.readValue(key);
    if (value === undefined) return false;
    if (value.lease !== undefined) return kind === KeyEventKind.DELETE;
    const fields = buildFieldsExpiry(key, value);
    if (fields === undefined || fields.dueMs > (await this.access.readLogTime(key))) return false;
    if (this.expiringKeys.size >= expiringKeysMax) this.expiringKeys.clear();
    this.expiringKeys.add(toMapKey(key));
    return true;
  }

  private rejectWriters(): void {
    const { writtenKeys, failure } = this;
    const remedy = 'stop all writers, including the workers of job queues, and repeat this command';
    const writes = [...writtenKeys]
      .sort(([a], [b]) => a - b)
      .map(([shard, key]) => `shard ${shard} (key ${JSON.stringify(key)})`);
    if (writes.length > 0)
      throw new UsageError(
        `clients still write to the primary, in ${writes.join(', ')}: ${remedy}`,
      );
    if (failure === undefined) return;
    if (failure instanceof KvError && failure.code === 'KV_COMPACTED')
      throw new UsageError(
        `clients may still write to the primary, or have flushed it (${failure.message}): ${remedy}`,
        { cause: failure },
      );
    throw new Unhealthy(
      `cannot check the primary for writers, because ${failure.message}: keep it running, and repeat this command`,
      { cause: failure },
    );
  }
}

function findShard({ slots, pins }: PrimaryTopology, key: Uint8Array): number {
  const slot = slotOf(key);
  const pin = pins.find((each) => pinCoversKey({ key: each.key, isPrefix: each.prefix }, key));
  return (pin ?? slots.find(({ first, last }) => first <= slot && slot <= last))?.shardId ?? 0;
}
