/**
 * The logical clock of one Raft group. It delivers ticks, starts the first election of a new group,
 * and wakes a quiescent group that has lost a peer.
 *
 * Invariant: a leader lease ages with real time, even if ticks are missed. For example, after the
 * event loop stalls for ten ticks, the core gets one tick and is told that it missed nine.
 */
import { noReplica, isReader, type RaftOptions, type RawNode } from '../../raft/index.js';
import type { DriverDependencies } from './group-context.js';

export interface GroupTickerOptions {
  /** The Raft core that receives the ticks. */
  readonly node: RawNode;
  readonly raft: RaftOptions;
  /**
   * True for the one initial member that campaigns at once, so that a new group need not wait for
   * an election timeout.
   */
  readonly campaignsAtBootstrap: boolean;
  readonly dependencies: Pick<DriverDependencies, 'clock' | 'tickMs' | 'isConnected'>;
}

export class GroupTicker {
  /** The number of ticks delivered so far. */
  ticks = 0;
  private readonly node: RawNode;
  private readonly raftOptions: RaftOptions;
  private readonly dependencies: GroupTickerOptions['dependencies'];
  private ticksCountedUntilMs: number;
  private campaignsAtBootstrap: boolean;
  /**
   * True if all members of the quiescent (idle) group were found to be connected since the last
   * message arrived.
   */
  private arePeersKnownConnected = false;

  constructor({ node, raft, campaignsAtBootstrap, dependencies }: GroupTickerOptions) {
    this.node = node;
    this.raftOptions = raft;
    this.campaignsAtBootstrap = campaignsAtBootstrap;
    this.dependencies = dependencies;
    this.ticksCountedUntilMs = dependencies.clock.monotonicMs();
  }

  /**
   * While the leader reports stalls, a follower skips every second Raft tick, which doubles its
   * election timeout.
   */
  tick(isLeaderStalling: boolean): void {
    const isMissed = isLeaderStalling && this.ticks % 2 === 1;
    this.accountElapsedTime(isMissed ? 0 : 1);
    this.ticks++;
    if (!isMissed) this.node.tick();
    if (this.campaignsAtBootstrap) this.campaignAtBootstrap();
  }

  /**
   * Reports to the Raft core the ticks that a stalled event loop missed. Missed ticks are not
   * replayed, but count towards lease expiry.
   */
  accountElapsedTime(ticks = 0): void {
    const { clock, tickMs } = this.dependencies;
    const elapsed = Math.floor((clock.monotonicMs() - this.ticksCountedUntilMs) / tickMs);
    const missed = Math.max(0, elapsed - ticks);
    if (missed > 0) this.node.reportMissedTicks(missed);
    this.ticksCountedUntilMs += Math.max(ticks, elapsed) * tickMs;
  }

  /**
   * Forces a new check of the peer connections, because a message may wake an idle group briefly,
   * and a connection may break meanwhile.
   */
  onMessage(): void {
    this.arePeersKnownConnected = false;
  }

  /**
   * Wakes a quiescent (idle) group if one of its members is disconnected, because the group sends
   * no heartbeats that would detect that. Call this after each tick.
   */
  checkQuiescence(): void {
    if (this.node.isQuiet) this.wakeIfPeerLost();
    this.arePeersKnownConnected = this.node.isQuiet;
  }

  /**
   * True if the group is quiescent and its peers were checked, so that ticks would have no effect.
   */
  get canSleep(): boolean {
    return this.arePeersKnownConnected && this.node.isQuiet;
  }

  /**
   * Campaigns repeatedly for one election timeout, because the other members may be created
   * slightly later. Pre-vote ensures that this raises no term and disrupts no member that is
   * further ahead.
   */
  private campaignAtBootstrap(): void {
    const { electionTicks, heartbeatTicks } = this.raftOptions;
    this.campaignsAtBootstrap =
      this.ticks < electionTicks && this.node.term === 0 && this.node.leader === noReplica;
    if (this.campaignsAtBootstrap && (this.ticks - 1) % heartbeatTicks === 0)
      this.node.campaignWithPreVote();
  }

  private wakeIfPeerLost(): void {
    const { membership } = this.node.membership;
    // A reader depends only on its leader, and no other follower depends on a reader.
    const needed = isReader(membership, this.raftOptions.id)
      ? membership.members.filter(({ id }) => id === this.node.leader)
      : membership.members.filter((member) => !member.isReader);
    if (!needed.every(({ node }) => this.dependencies.isConnected(node))) this.node.wake();
    else if (this.node.isLeader && this.hasReaderChanged()) this.node.wake();
  }

  /**
   * Returns true if a reader has disconnected or returned since this leader became quiescent. After a
   * disconnection, the leader stays awake just long enough to record that the reader is silent.
   */
  private hasReaderChanged(): boolean {
    const readers = this.node.membership.membership.members.filter((member) => member.isReader);
    if (readers.length === 0) return false;
    const { progress, lastIndex } = this.node.status();
    return readers.some(({ id, node }) => {
      const isCurrent = progress.some(
        (peer) => peer.id === id && peer.recentlyActive && peer.match === lastIndex,
      );
      return isCurrent !== this.dependencies.isConnected(node);
    });
  }
}
