/**
 * One watch from its start to its end: it finds a position, lists the existing keys if asked to, and
 * then follows the changes.
 *
 * Invariant (W2): a gap is never silent. The watcher gets RESET and starts again with the existing
 * keys, or fails with KV_COMPACTED if it is strict.
 */
import { KeyEventKind, type KeyEvent } from '../../proto/coordination-messages.js';
import { KvError } from '../errors.js';
import type { Clock } from '../observe/clock.js';
import type { Slot } from '../slots/slot.js';
import { toKvError } from '../wire/status.js';
import { measureEvent } from './key-events.js';
import type { TokenCodec, WatchPosition } from './resume-token.js';
import type { Subscriber, Track } from './shard-feed.js';
import { replyBytesMax, ShardMerge, type MergeHost, type MergeOwner } from './shard-merge.js';
import type { Subscription } from './subscriptions.js';
import { findHashSlot, type Listing, type WatchStarts } from './watch-starts.js';
import type { Watch, WatchReply, WatchSink } from './watch-types.js';

/** The node's services that a watcher needs. */
export interface WatcherHost extends MergeHost {
  readonly clock: Clock;
  readonly starts: Pick<WatchStarts, 'locate' | 'list'>;
  readonly counts: { events: number; resets: number };
  /** Lists the shards of the topology. The same array is returned until they change. */
  listShards(): readonly { readonly id: number }[];
  onClosed(watcher: Watcher): void;
}

export interface WatcherOptions {
  readonly subscription: Subscription<Subscriber>;
  readonly strict: boolean;
  readonly sink: WatchSink;
  readonly tokens: TokenCodec;
}

export type WatchStart = 'now' | 'current' | WatchPosition;

export class Watcher implements Watch, MergeOwner {
  readonly subscription: Subscription<Subscriber>;
  readonly hashSlot: Slot | undefined;
  ended = false;
  /** The time since which the sink has taken no reply, or undefined if it can take one. */
  stalledSinceMs: number | undefined;
  /** The size of the latest reply, which a stalled sink still holds. */
  lastReplyBytes = 0;
  private readonly options: WatcherOptions;
  private readonly host: WatcherHost;
  /** Undefined until the watch has a position. */
  private merge: ShardMerge | undefined;
  private isListing = false;
  private wakeListing: (() => void) | undefined;

  constructor(options: WatcherOptions, host: WatcherHost) {
    this.options = options;
    this.host = host;
    this.subscription = options.subscription;
    this.hashSlot = findHashSlot(options.subscription);
  }

  get isStalled(): boolean {
    return this.stalledSinceMs !== undefined;
  }

  /** Begins the watch. The sink is not called before this returns. */
  start(from: WatchStart): void {
    this.establish(from).catch((error: unknown) => {
      this.fail(toKvError(error));
    });
  }

  resume(): void {
    this.stalledSinceMs = undefined;
    this.wakeListing?.();
    this.advance();
  }

  cancel(): void {
    if (this.ended) return;
    this.ended = true;
    this.stopFollowing();
    this.wakeListing?.();
    this.host.onClosed(this);
  }

  fail(error: KvError): void {
    if (this.ended) return;
    this.cancel();
    this.options.sink.end(error);
  }

  /** Ends the watch and returns false if its caller may no longer read the keys (D150). */
  checkAccess(): boolean {
    try {
      this.options.sink.access?.()?.requireKey('read', this.subscription.key);
    } catch (error) {
      this.fail(toKvError(error));
    }
    return !this.ended;
  }

  /** Sends the current position, so that the token of an idle watch stays within the history. */
  sendHeartbeat(): void {
    if (!this.checkAccess()) return;
    if (this.isStalled) this.merge?.dropPages();
    else if (this.merge === undefined) {
      if (this.isListing) this.send({ events: [] });
    } else {
      this.merge.followNewShards(this.host.listShards());
      this.sendChanges([], this.merge.position);
      this.advance();
    }
  }

  advance(): void {
    this.merge?.advance();
  }

  onGap(track: Track, isShardRemoved: boolean): void {
    this.merge?.onGap(track, isShardRemoved);
  }

  sendChanges(events: readonly KeyEvent[], position: WatchPosition | undefined): void {
    const { tokens } = this.options;
    this.send(position ? { events, resumeToken: tokens.encode(position) } : { events });
  }

  reset(reason: string): void {
    this.host.counts.resets++;
    this.stopFollowing();
    if (this.options.strict) {
      const message = `the watch has lost events, because ${reason}: start it again with current`;
      this.fail(new KvError(message, { code: 'KV_COMPACTED', outcome: 'notApplied' }));
      return;
    }
    this.send({ events: [{ kind: KeyEventKind.RESET }] });
    this.start('current');
  }

  private async establish(from: WatchStart): Promise<void> {
    const position = await this.findPosition(from);
    if (this.ended || position === undefined) return;
    this.merge = new ShardMerge(this, this.host, position);
    this.sendChanges(from === 'current' ? [{ kind: KeyEventKind.SYNCED }] : [], position);
    this.advance();
  }

  private async findPosition(from: WatchStart): Promise<WatchPosition | undefined> {
    if (from === 'now') return this.host.starts.locate(this.subscription);
    if (from !== 'current') return from;
    if (!(await this.waitForSink())) return undefined;
    // Heartbeats start now, because the listing may have to wait for a view permit.
    this.isListing = true;
    const listing = await this.host.starts.list(this.subscription, this);
    try {
      // Keep the listing open until its last keys are sent, so that its permit also covers their memory.
      for (let isDone = false; (await this.waitForSink()) && !isDone;)
        isDone = await this.sendExistingKeys(listing);
    } catch (error) {
      // The view was lost, for example because the client had not read for a long time.
      if (this.options.strict || toKvError(error).code !== 'KV_UNAVAILABLE') throw error;
      if (!this.ended) this.reset('the listing was interrupted');
      return undefined;
    } finally {
      this.isListing = false;
      listing.close();
    }
    return listing.position;
  }

  /** Sends the next page of a listing, and returns whether it was the last. */
  private async sendExistingKeys(listing: Listing): Promise<boolean> {
    const { events, done } = await listing.read();
    let [first, bytes] = [0, 0];
    for (const [at, event] of events.entries()) {
      bytes += measureEvent(event);
      if (bytes < replyBytesMax && at < events.length - 1) continue;
      if (!(await this.waitForSink())) break;
      this.send({ events: events.slice(first, at + 1) });
      [first, bytes] = [at + 1, 0];
    }
    return done;
  }

  /** Waits until the sink can take a reply. Returns false if the watch has ended. */
  private async waitForSink(): Promise<boolean> {
    while (this.isStalled && !this.ended)
      await new Promise<void>((resolve) => (this.wakeListing = resolve));
    return !this.ended;
  }

  private send(reply: WatchReply): void {
    if (this.ended || !this.checkAccess()) return;
    this.host.counts.events += reply.events.length;
    if (this.options.sink.send(reply)) return;
    this.stalledSinceMs ??= this.host.clock.monotonicMs();
    this.lastReplyBytes = reply.events.reduce((sum, event) => sum + measureEvent(event), 0);
  }

  private stopFollowing(): void {
    this.merge?.close();
    this.merge = undefined;
  }
}
