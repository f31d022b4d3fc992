/**
 * Tracks the large transactions of which a watcher has received only some pieces.
 *
 * Invariant: the watcher gets no resume token until their last pieces. Clients hold events
 * back until a token arrives, so an application sees a shard's part of a transaction at once. A
 * watcher that has no event in the pieces is not delayed.
 */
import { jobBudget } from '../config/job-budget.js';
import type { TrackEntry } from './page-shares.js';

/**
 * After this many bytes of events, a resume token is sent anyway. Overlapping transactions could
 * otherwise make a client buffer events without limit.
 */
const withheldBytesMax = 2 * jobBudget.bytes;

export class OpenCommits {
  /**
   * The partly delivered transactions. An array suffices, because each coordinator runs one large
   * transaction at a time.
   */
  private commits: readonly { readonly shard: number; readonly round: string }[] = [];
  private withheldBytes = 0;

  get isEmpty(): boolean {
    return this.commits.length === 0;
  }

  hasShard(shard: number): boolean {
    return this.commits.some((each) => each.shard === shard);
  }

  /** Called for each entry whose events are sent to the watcher. */
  onEntry(shard: number, { piece, bytes }: TrackEntry): void {
    this.withheldBytes = this.isEmpty ? 0 : this.withheldBytes + bytes;
    if (piece !== undefined) {
      const { round, isLast } = piece;
      const others = this.commits.filter((each) => each.shard !== shard || each.round !== round);
      this.commits = isLast ? others : [...others, { shard, round }];
    }
    if (this.withheldBytes > withheldBytesMax) this.commits = [];
  }
}
