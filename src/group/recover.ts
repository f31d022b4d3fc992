/**
 * Crash recovery of one replica: reconciles the Raft log with the state engine, which are synced
 * independently.
 *
 * Invariant: a replica resumes only if its log continues from the engine's applied entry. For
 * example, if the engine is at index 90 and the log holds 50 to 100, replay starts at 91. If the
 * log starts at 95, the replica needs a snapshot.
 */
import type { LogIndex, RestoredState, SnapshotMeta } from '../../raft/index.js';
import {
  readAppliedMarker,
  readInstalledMarker,
  readRestoringMarker,
  type AppliedMarker,
  type Engine,
  type RecoveredGroup,
} from '../../storage/index.js';

/**
 * Thrown if the engine has applied entries that the Raft log lacks, which means that one of them
 * lost data.
 */
export class ReplicaDamaged extends Error {
  override readonly name = 'ReplicaDamaged';
}

/** Reports that the disk was rolled back to an older copy, so that acknowledged entries are missing. */
export class DiskOutdated extends Error {
  override readonly name = 'DiskOutdated';

  constructor({ group, replica }: Pick<RecoveredGroup, 'group' | 'replica'>, index: LogIndex) {
    super(
      `group ${group}, replica ${replica}: entry ${index}, which this node has acknowledged, is not in its Raft ` +
        'log: the disk holds an older state, perhaps restored from a backup or a snapshot. Votes may be ' +
        'lost as well, so the node stops and gives up its identity. Remedy: move its data directory ' +
        'away and add the node as a new one; its replicas are then rebuilt from their peers',
    );
  }
}

const damagedReplicaRemedy =
  "Move this node's data directory away, and add the node as a new one. Keep the directory until `quorate cluster check` passes";

/** The result of crash recovery for one replica. */
export interface Recovery {
  readonly state: RestoredState;
  /**
   * If set, the Raft log must first be reset to this snapshot, because the node crashed after
   * installing the snapshot but before resetting the log.
   */
  readonly reset: SnapshotMeta | undefined;
  /** The reason why the replica needs a snapshot, for logging; undefined if it needs none. */
  readonly reason: string | undefined;
  /** True if the engine has nothing of the replica, and the log is too short to replay. */
  readonly isEmpty?: boolean;
}

/**
 * Determines a replica's state after a restart. Throws `ReplicaDamaged` if the log and the engine
 * contradict each other.
 */
export async function recoverReplica(
  recovered: RecoveredGroup,
  engine: Engine,
  prefix: Uint8Array,
): Promise<Recovery> {
  const applied = await readAppliedMarker(engine, prefix);
  const restoring = await readRestoringMarker(engine, prefix);
  if (restoring !== undefined) {
    // The engine holds a partial snapshot. Keep the log, and wait for another snapshot.
    return buildRecoveryNeedingSnapshot(
      recovered,
      `the install of a snapshot at ${restoring.index} was interrupted`,
    );
  }
  if (applied.index < Math.max(recovered.firstIndex - 1, recovered.appliedDurable)) {
    const gap =
      `the engine has applied ${applied.index}, the log was compacted up to ${recovered.firstIndex - 1} ` +
      `relying on ${recovered.appliedDurable}`;
    const reason = `the engine lost data: ${gap} (rule D13)`;
    return { ...buildRecoveryNeedingSnapshot(recovered, reason), isEmpty: applied.index === 0 };
  }
  if (termAt(recovered, applied.index) === applied.term) {
    return {
      state: toRestoredState(recovered, applied.index, false),
      reset: undefined,
      reason: undefined,
    };
  }
  const installed = await readInstalledMarker(engine, prefix);
  if (installed?.index === applied.index && installed.term === applied.term) {
    return {
      state: buildStateAfterReset(recovered, installed),
      reset: installed,
      reason: undefined,
    };
  }
  throw new ReplicaDamaged(
    `group ${recovered.group}, replica ${recovered.replica}: the state engine has applied entry ` +
      `${applied.index} of term ${applied.term}, which the Raft log (${recovered.firstIndex} to ` +
      `${recovered.lastIndex}) does not have: one of them was lost or replaced. ${damagedReplicaRemedy}`,
  );
}

/**
 * Throws `ReplicaDamaged` if the engine has state for a replica that the Raft log does not know.
 * Treated as new, that replica would forget its vote and apply its log a second time.
 */
export async function assertNoEngineState(
  { group, replica }: Pick<RecoveredGroup, 'group' | 'replica'>,
  engine: Engine,
  prefix: Uint8Array,
): Promise<void> {
  const { index } = await readAppliedMarker(engine, prefix);
  if (index === 0 && (await readRestoringMarker(engine, prefix)) === undefined) return;
  throw new ReplicaDamaged(
    `group ${group}, replica ${replica}: the state engine has its state as of entry ${index}, the Raft log ` +
      `does not know it: the end of the log was lost. ${damagedReplicaRemedy}`,
  );
}

/** Returns the Raft state of a replica that has no usable state, and so must not apply any entry. */
export function keepOnlyLog(recovered: RecoveredGroup): RestoredState {
  return toRestoredState(recovered, recovered.firstIndex - 1, false);
}

function buildRecoveryNeedingSnapshot(recovered: RecoveredGroup, reason: string): Recovery {
  return {
    state: toRestoredState(recovered, recovered.firstIndex - 1, true),
    reset: undefined,
    reason,
  };
}

function toRestoredState(
  recovered: RecoveredGroup,
  appliedIndex: number,
  restoring: boolean,
): RestoredState {
  const { group: _, replica: _replica, appliedDurable: _durable, ...state } = recovered;
  return { ...state, appliedIndex, restoring };
}

function buildStateAfterReset(recovered: RecoveredGroup, snapshot: SnapshotMeta): RestoredState {
  const { index, term, membership } = snapshot;
  const hardTerm = Math.max(recovered.hardState.term, term);
  return {
    generation: recovered.generation,
    hardState: { ...recovered.hardState, term: hardTerm },
    firstIndex: index + 1,
    lastIndex: index,
    termRuns: [{ from: index, term }],
    memberships: [membership],
    tail: [],
    appliedIndex: index,
    restoring: false,
  };
}

function termAt(recovered: RecoveredGroup, index: AppliedMarker['index']): number | undefined {
  if (index < recovered.firstIndex - 1 || index > recovered.lastIndex) return undefined;
  return recovered.termRuns.findLast((run) => run.from <= index)?.term;
}
