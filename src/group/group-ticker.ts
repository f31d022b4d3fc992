/**
 * The time of one group: its ticks and those that a stalled loop missed, the first election of a group
 * that is born, and the watch over the members of one that has fallen quiet.
 */
import { noReplica, type RaftOptions, type RawNode } from '../../raft/index.js';
import type { DriverDependencies } from './group-context.js';

export interface GroupTickerOptions {
  readonly node: RawNode;
  readonly raft: RaftOptions;
  /** It is the one of the group's first members that is to lead first, so that no member waits for a timeout. */
  readonly campaignsAtBootstrap: boolean;
  readonly dependencies: Pick<DriverDependencies, 'clock' | 'tickMs' | 'isConnected'>;
}

export class GroupTicker {
  ticks = 0;
  private readonly node: RawNode;
  private readonly raft: RaftOptions;
  private readonly dependencies: GroupTickerOptions['dependencies'];
  private accountedMs: number;
  private campaignsAtBootstrap: boolean;
  /** The members of the quiet group were all connected, after the last message that came. */
  private arePeersChecked = false;

  constructor({ node, raft, campaignsAtBootstrap, dependencies }: GroupTickerOptions) {
    this.node = node;
    this.raft = raft;
    this.campaignsAtBootstrap = campaignsAtBootstrap;
    this.dependencies = dependencies;
    this.accountedMs = dependencies.clock.monotonicMs();
  }

  tick(): void {
    this.accountElapsedTime(1);
    this.ticks++;
    this.node.tick();
    if (this.campaignsAtBootstrap) this.campaignAtBootstrap();
  }

  /** Ticks that a stalled loop did not give are not made up for, but a lease has aged (R30). */
  accountElapsedTime(ticks = 0): void {
    const { clock, tickMs } = this.dependencies;
    const elapsed = Math.floor((clock.monotonicMs() - this.accountedMs) / tickMs);
    const missed = Math.max(0, elapsed - ticks);
    if (missed > 0) this.node.reportMissedTicks(missed);
    this.accountedMs += Math.max(ticks, elapsed) * tickMs;
  }

  /** It may be awake for a moment, and fall quiet again behind a connection that broke meanwhile. */
  onMessage(): void {
    this.arePeersChecked = false;
  }

  /** To be called after each tick: in a quiet group no heartbeat would notice a lost member (D05). */
  checkQuiescence(): void {
    if (this.node.isQuiet) this.wakeIfPeerLost();
    this.arePeersChecked = this.node.isQuiet;
  }

  /** Quiet, and looked at since: ticks would do nothing. */
  get canSleep(): boolean {
    return this.arePeersChecked && this.node.isQuiet;
  }

  /**
   * Again and again for an election timeout, since the other members may be born a little later. With
   * pre-votes: it raises no term, and disturbs no member that is ahead of it.
   */
  private campaignAtBootstrap(): void {
    const { electionTicks, heartbeatTicks } = this.raft;
    this.campaignsAtBootstrap =
      this.ticks < electionTicks && this.node.term === 0 && this.node.leader === noReplica;
    if (this.campaignsAtBootstrap && (this.ticks - 1) % heartbeatTicks === 0)
      this.node.campaignWithPreVote();
  }

  private wakeIfPeerLost(): void {
    const { members } = this.node.membership.membership;
    if (!members.every(({ node }) => this.dependencies.isConnected(node))) this.node.wake();
  }
}
