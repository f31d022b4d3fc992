/**
 * The leader's side of a rebuild, which replaces the damaged state of a quarantined member with a snapshot
 * although its log is complete.
 *
 * Invariant: a voter gets that snapshot only when all other voters have every entry that it has. A
 * member that installs a snapshot accepts no append and cannot campaign, so the others must be able to commit
 * and to elect a leader without it. For example, of two damaged voters the second waits for the first.
 *
 * A rebuild has three phases:
 * - `checking`: the member and the other voters must answer a new heartbeat, and reach the end of the log.
 * - `draining`: the member gets no more appends. The other voters and the leader's state machine must pass
 *   its last entry, so that the snapshot is not older than the state that it replaces.
 * - `sending`: the driver transfers the snapshot, and `Replication.onSnapshotSent` ends the phase.
 */
import type { Replica } from '../replica.js';
import type { Progress, Rebuild } from './progress.js';
import type { Replication } from './replication.js';

/** A rebuild starts over if one of its first two phases lasts this many election timeouts. */
const phaseTimeoutsMax = 2;

/** Advances the rebuild of one member, if it has asked for one. The leader calls this on every tick. */
export function advanceRebuild(replica: Replica, replication: Replication, peer: Progress): void {
  const { rebuild } = peer;
  const isWanted = peer.quarantine === 'rebuild' && replica.quarantine === undefined;
  if (rebuild === undefined) {
    if (isWanted) peer.rebuild = beginPhase('checking', replica, replication.round);
    return;
  }
  if (rebuild.phase === 'sending') return;
  if (!isWanted || replica.ticks >= rebuild.untilTick) {
    if (rebuild.phase === 'draining') peer.becomeReplicate();
    peer.rebuild = undefined;
    return;
  }
  const isDispensable =
    peer.learner ||
    replication.peers.every((each) => each === peer || each.learner || isUpToDate(each, rebuild));
  if (!isDispensable) return;
  if (rebuild.phase === 'checking' && isUpToDate(peer, rebuild)) {
    peer.becomeSnapshot();
    peer.rebuild = beginPhase('draining', replica, rebuild.round);
  } else if (rebuild.phase === 'draining' && replica.log.appliedIndex >= rebuild.index) {
    peer.rebuild = { ...rebuild, phase: 'sending' };
    replica.snapshotsWanted.push(peer.id);
  }
}

function beginPhase(phase: Rebuild['phase'], replica: Replica, round: number): Rebuild {
  const untilTick = replica.ticks + phaseTimeoutsMax * replica.options.electionTicks;
  return { phase, index: replica.log.lastIndex, round, untilTick };
}

function isUpToDate(peer: Progress, { index, round }: Rebuild): boolean {
  const acceptsAppends = peer.state !== 'snapshot' && peer.quarantine !== 'installing';
  return acceptsAppends && peer.match >= index && peer.round > round;
}
