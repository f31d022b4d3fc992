/**
 * Reads one shard's past events for the watchers that are behind. Watchers near each other share a
 * read. Each kind of read has its own queue, so that no watcher waits for a slower kind than it needs.
 * A watcher moves to the next queue when a read meets a gap:
 *
 * 1. `recent` asks one replica for the events in its memory.
 * 2. `stored` asks one replica for the events on its disk.
 * 3. `storedSearch` asks all replicas, which takes seconds if one is unreachable.
 *
 * A watcher that prefers a reset to old events goes from the first queue to `recentSearch` instead.
 */
import { KiB, startsWith } from '../runtime/bytes.js';
import type { Clock } from '../runtime/clock.js';
import { nextTick, sleep } from '../runtime/waits.js';
import { toKvError } from '../wire/status.js';
import type { Gap } from './event-source.js';
import { PageShares } from './page-shares.js';
import {
  replicaWaitMsMax,
  replicaRetryMs,
  type ReadEffort,
  type ReadResult,
  type ReplicaPage,
  type ReplicaReader,
} from './replica-reader.js';
import type { Subscriptions } from './subscriptions.js';
import type { Subscriber, Track } from './track.js';
import type { WatchedKeys } from './watch-types.js';

/** Watches that have fallen behind share a read of the history on disk, up to this many at a time. */
const sharedWatchesMax = 1000;
/** No more watches join a shared read of the history once their watched keys add up to this size. */
const sharedKeyBytesMax = 64 * KiB;

/**
 * Holds the tracks that wait for one kind of read, oldest first. A track is one watcher's position
 * in one shard.
 */
class ReadQueue {
  readonly effort: ReadEffort;
  readonly source: 'memory' | 'disk';
  readonly tracks = new Set<Track>();
  isRunning = false;
  private reads = 0;

  constructor(effort: ReadEffort, source: ReadQueue['source']) {
    this.effort = effort;
    this.source = source;
  }

  /**
   * Returns the track at whose position the next read starts, normally the one that has waited longest.
   * Reads from disk alternate between that track and the one that is furthest behind, so that the
   * latter reaches the others and then shares their reads.
   */
  chooseFirst(): Track | undefined {
    let [first] = this.tracks;
    if (this.source === 'memory' || this.effort === 'thorough' || this.reads++ % 2 === 0)
      return first;
    for (const track of this.tracks) if (first && track.index < first.index) first = track;
    return first;
  }
}

/** Describes one read, and the waiting tracks that may share its result. */
interface SharedRead {
  readonly queue: ReadQueue;
  readonly after: number;
  /**
   * Maps each track at or after the read's position to the `round` that it had when the read began.
   */
  readonly rounds: ReadonlyMap<Track, number>;
  /** Maps each watch that a read from disk asks for to its position in the request. */
  readonly watches: ReadonlyMap<WatchedKeys, number>;
}

export interface CatchUpOptions {
  readonly shard: number;
  readonly generation: number;
  readonly clock: Clock;
  readonly reader: Pick<ReplicaReader, 'read' | 'isRetained'>;
  readonly subscriptions: Subscriptions<Subscriber>;
}

export class CatchUpReads {
  private readonly options: CatchUpOptions;
  private readonly wake: (tracks: readonly Track[]) => Promise<void>;
  private readonly recent = new ReadQueue('quick', 'memory');
  private readonly recentSearch = new ReadQueue('thorough', 'memory');
  private readonly stored = new ReadQueue('quick', 'disk');
  private readonly storedSearch = new ReadQueue('thorough', 'disk');
  private readonly queues = [this.recent, this.recentSearch, this.stored, this.storedSearch];

  /** `wake` is called with the tracks that have received a page. */
  constructor(options: CatchUpOptions, wake: CatchUpReads['wake']) {
    this.options = options;
    this.wake = wake;
  }

  has(track: Track): boolean {
    return this.queues.some(({ tracks }) => tracks.has(track));
  }

  /** Requests the track's next page. If it gets no permit to read from disk, its watcher asks again later. */
  add(track: Track): void {
    if (!track.needsDisk) this.enqueue(this.recent, track);
    else if (track.subscriber.diskPages.acquirePermit(track)) this.enqueue(this.stored, track);
  }

  remove(track: Track): void {
    for (const { tracks } of this.queues) tracks.delete(track);
    track.subscriber.diskPages.releasePermit(track);
  }

  private enqueue(queue: ReadQueue, track: Track): void {
    queue.tracks.add(track);
    if (queue.isRunning) return;
    queue.isRunning = true;
    // A failure means that no replica has answered. It ends only the watchers in this queue.
    this.serve(queue).catch((error: unknown) => {
      queue.isRunning = false;
      for (const { subscriber } of Array.from(queue.tracks)) subscriber.fail(toKvError(error));
    });
  }

  private async serve(queue: ReadQueue): Promise<void> {
    const { shard, generation, clock, reader } = this.options;
    for (;;) {
      await nextTick(clock);
      const first = queue.chooseFirst();
      if (first === undefined) break;
      const read = planRead(queue, first);
      const storedWatches = Array.from(read.watches.keys(), ({ key, prefix, keysOnly }) => ({
        key,
        prefix,
        keysOnly,
      }));
      const query = {
        shard,
        generation,
        after: read.after,
        confirm: true,
        waitMs: 0,
        storedWatches,
      };
      const result = await reader.read(query, queue.effort, first.diskNode);
      if (result.kind === 'page') await this.deliverPage(read, result);
      else await this.handleGap(read, result);
    }
    queue.isRunning = false;
  }

  private deliverPage({ queue, rounds, watches }: SharedRead, page: ReplicaPage): Promise<void> {
    const { retainedPrefix, through, isAtHead } = page;
    const shares = new PageShares<Subscriber>(
      this.options.shard,
      page,
      this.options.subscriptions.tree,
    );
    // A page from disk has events only for the requested watches, and only within the prefix of one
    // retention rule.
    const isCovered = (watch: WatchedKeys): boolean =>
      retainedPrefix === undefined || (watches.has(watch) && startsWith(watch.key, retainedPrefix));
    const served: Track[] = [];
    for (const [track, round] of rounds) {
      const { subscription } = track.subscriber;
      if (track.index > through || !isCovered(subscription) || !queue.tracks.delete(track))
        continue;
      track.page = shares.createPage(subscription, track.index, isAtHead ? round : undefined);
      if (queue.source === 'disk') track.subscriber.diskPages.countPage(track, track.page);
      track.needsDisk = retainedPrefix !== undefined && !isAtHead;
      track.diskNode = track.needsDisk ? page.node : undefined;
      track.gapSinceMs = undefined;
      served.push(track);
    }
    return this.wake(served);
  }

  private async handleGap(
    read: SharedRead,
    result: Exclude<ReadResult, ReplicaPage>,
  ): Promise<void> {
    const { queue } = read;
    const { clock } = this.options;
    const isProvisional =
      queue === this.storedSearch && result.kind === 'gap' && result.isProvisional === true;
    for (const track of Array.from(queue.tracks)) {
      if (result.kind === 'gap' && !isInGap(track, read, result)) continue;
      if (!queue.tracks.delete(track)) continue;
      if (queue === this.recent) this.leaveRecentQueue(track);
      else if (queue === this.stored) this.enqueue(this.storedSearch, track);
      // The track goes to the end of the queue while an unreachable replica may still return with
      // its events.
      else if (isProvisional && this.mayWaitForReplica(track)) queue.tracks.add(track);
      else track.subscriber.onGap(track, result.kind === 'removed');
    }
    if (isProvisional) await sleep(clock, replicaRetryMs);
  }

  private leaveRecentQueue(track: Track): void {
    track.needsDisk = !track.subscriber.prefersReset;
    if (track.needsDisk) this.add(track);
    else this.enqueue(this.recentSearch, track);
  }

  private mayWaitForReplica(track: Track): boolean {
    const { clock, reader } = this.options;
    const nowMs = clock.monotonicMs();
    track.gapSinceMs ??= nowMs;
    return (
      reader.isRetained(track.subscriber.subscription) &&
      nowMs - track.gapSinceMs < replicaWaitMsMax
    );
  }
}

function planRead(queue: ReadQueue, first: Track): SharedRead {
  const after = first.index;
  const rounds = new Map<Track, number>();
  for (const track of queue.tracks) if (track.index >= after) rounds.set(track, track.round);
  const watches = new Map<WatchedKeys, number>();
  if (queue.source === 'memory') return { queue, after, rounds, watches };
  // An ordinary read is shared with the nearest tracks, which its page most likely covers. A search of all
  // replicas usually ends in a gap, which may concern any track.
  const others =
    queue.effort === 'quick' ? [...rounds.keys()].sort((a, b) => a.index - b.index) : queue.tracks;
  let keyBytes = 0;
  for (const track of [first, ...others]) {
    const { subscription } = track.subscriber;
    if (watches.has(subscription)) continue;
    watches.set(subscription, watches.size);
    keyBytes += subscription.key.length;
    if (watches.size >= sharedWatchesMax || keyBytes >= sharedKeyBytesMax) break;
  }
  return { queue, after, rounds, watches };
}

/**
 * Returns whether a track needs events that the gap reports as lost. On disk, that depends on the
 * retention rules that cover its watch.
 */
function isInGap(track: Track, { after, rounds, watches }: SharedRead, gap: Gap): boolean {
  if (gap.watchFloors === undefined || watches.size === 0)
    return track.index < gap.floor || (track.index === after && rounds.has(track));
  const position = watches.get(track.subscriber.subscription);
  return position !== undefined && track.index < (gap.watchFloors[position] ?? gap.floor);
}
