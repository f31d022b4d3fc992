/**
 * What one replica does once a read of its state has failed, because a file is damaged.
 *
 * Invariant: a failed read stops no shard that can still serve. The replica leaves service, unless
 * no intact voter could take over. As the *last resort* it serves its readable keys, which is safe,
 * because a bad block gives an error and never a wrong value. For example, the only replica of a shard
 * answers `KV_DAMAGED` for the keys of one block, and serves all others.
 *
 * The failure is kept in memory only, because the engine may refuse writes. After a restart, the next
 * read of the block, or the check that the node has requested, finds it again.
 */
import { noReplica } from '../../raft/index.js';
import type { QuarantineMarker, StateDamaged } from '../../storage/index.js';
import { invalid, notAppliedError, unavailableError, type KvError } from '../runtime/errors.js';
import type { GroupContext } from './group-context.js';
import type { Quarantine } from './quarantine.js';

type ReadFailuresContext = Pick<
  GroupContext<unknown>,
  'id' | 'replica' | 'node' | 'dependencies' | 'replicaNodes'
>;

/** Creates the error of a request whose replica has left service, so that it is retried elsewhere. */
export function leftServiceError(cause: StateDamaged): KvError {
  const message = 'this replica has a damaged file, and is out of service: ask another node';
  return unavailableError(message, { retryAfterMs: 50, cause });
}

export function unreadableError(cause?: StateDamaged): KvError {
  return notAppliedError(
    'KV_DAMAGED',
    'a damaged file keeps this request from being served, and no intact replica of its shard is running: ' +
      'see quorate cluster status',
    { cause },
  );
}

export class ReadFailures {
  /** True while the replica stays in service despite its failure. */
  isLastResort = false;
  private first: QuarantineMarker | undefined;
  /**
   * For this many ticks, `isLastResort` has differed from `isNeeded()`. It is switched only after an election
   * timeout, so that the followers have time to report whether they are intact.
   */
  private ticksInDoubt = 0;
  private readonly group: ReadFailuresContext;
  private readonly quarantine: Quarantine;
  private readonly electionTicks: number;

  constructor(group: ReadFailuresContext, quarantine: Quarantine, electionTicks: number) {
    this.group = group;
    this.quarantine = quarantine;
    this.electionTicks = electionTicks;
  }

  /** Describes the first failure, if there has been one. */
  get reason(): string | undefined {
    return this.first?.reason;
  }

  /** Records a failure, and returns the error for its reader. */
  add(damage: StateDamaged): KvError {
    const { id, node, dependencies } = this.group;
    if (this.first === undefined) {
      dependencies.logLine('error', { group: id, error: damage.message }, 'a file is damaged');
      this.first = this.quarantine.createMarker(damage.message);
      // Just after an election, an intact voter may not have answered yet. `tick` gives it time to do so.
      this.setLastResort(this.isNeeded({ countsSilentVoters: true }));
    }
    // A read-only engine can still apply entries in memory, which the last resort needs.
    const isUsable = damage.key !== undefined || dependencies.engine.isReadOnly === true;
    if (!isUsable && !node.isApplyHalted) this.haltApply();
    return this.isLastResort ? unreadableError(damage) : leftServiceError(damage);
  }

  /** Stops applying entries, which also ends the service as the last resort. */
  haltApply(): void {
    this.group.node.haltApply();
    this.setLastResort(false);
  }

  /**
   * Forgets the failure, for an operator who knows that the disk works again. Throws KV_INVALID if the engine
   * is read-only, because the replica would then accept writes until the buffer is full, and halt.
   */
  clear(): void {
    if (this.group.dependencies.engine.isReadOnly === true)
      throw invalid(
        "a compaction has met a damaged file, so this node's state accepts no writes: restart the node if its " +
          'disk works again, or see quorate cluster status',
      );
    this.first = undefined;
    this.setLastResort(false);
  }

  tick(): void {
    if (this.first === undefined) return;
    const { node, replica } = this.group;
    if (node.isLeader) {
      this.ticksInDoubt = this.isNeeded() === this.isLastResort ? 0 : this.ticksInDoubt + 1;
      if (this.ticksInDoubt >= this.electionTicks) this.setLastResort(!this.isLastResort);
    } else if (this.isLastResort && node.leader !== noReplica && node.leader !== replica)
      this.setLastResort(false);
  }

  /**
   * Returns true if this replica leads, can serve, and has no intact voter that could follow it. With
   * `countsSilentVoters`, a connected voter counts even before it has accepted this leader's entries.
   */
  private isNeeded({ countsSilentVoters = false } = {}): boolean {
    const { node, replicaNodes, dependencies } = this.group;
    if (!node.isLeader || node.isApplyHalted || this.quarantine.isStored) return false;
    return !node.status().progress.some(({ id, learner, quarantine, state }) => {
      const host = replicaNodes.findNode(id);
      const isRunning = host !== undefined && dependencies.isConnected(host);
      const mayFollow = state === 'replicate' || (countsSilentVoters && state === 'probe');
      return isRunning && !learner && quarantine === undefined && mayFollow;
    });
  }

  private setLastResort(isLastResort: boolean): void {
    const { id, dependencies } = this.group;
    if (isLastResort)
      dependencies.logLine(
        'error',
        { group: id },
        'no intact voter can take over, so this damaged replica serves its readable keys',
      );
    this.isLastResort = isLastResort;
    this.ticksInDoubt = 0;
    this.quarantine.setReadFailure(this.first, isLastResort);
  }
}
