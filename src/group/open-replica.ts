/** Loads one replica from the Raft log and the engine, or creates it, before its driver starts. */
import {
  createMembership,
  newGroupState,
  type Generation,
  type GroupId,
  type Member,
  type ReplicaId,
  type RestoredState,
} from '../../raft/index.js';
import {
  findStateDamage,
  readQuarantineMarker,
  replicaPrefix,
  type Engine,
  type QuarantineMarker,
  type RaftLog,
  type RecoveredGroup,
  type StateDamaged,
} from '../../storage/index.js';
import type { Log } from '../observe/log.js';
import { assertNoEngineState, keepOnlyLog, recoverReplica } from './recover.js';
import type { StateMachine } from './state-machine.js';

export interface GroupOptions<R> {
  readonly id: GroupId;
  /** The id of this node's replica. */
  readonly replica: ReplicaId;
  /** The group's initial voters. Used only when the replica is created. */
  readonly firstMembers: readonly Member[];
  /**
   * The generation of the group's latest forced recovery, 0 by default. Used only when the replica
   * is created.
   */
  readonly generation?: Generation;
  /**
   * Notifies followers of every commit at once, even under load. Set this if followers act on what
   * they apply.
   */
  readonly isUrgent?: boolean;
  /** Creates the state machine, whose engine keys must all start with `prefix`. */
  readonly createMachine: (
    prefix: Uint8Array,
    generation: Generation,
    isQuarantined: () => boolean,
  ) => StateMachine<R>;
}

export interface ReplicaStorage {
  readonly log: RaftLog;
  readonly engine: Engine;
  readonly logLine: Log;
  /** The wall-clock time at which the node renewed its state, until it has deleted the replaced files. */
  readonly renewedMs?: number | undefined;
}

export interface OpenedReplica<R> {
  readonly prefix: Uint8Array;
  readonly machine: StateMachine<R>;
  /** The Raft state that was loaded from disk, or that of a new replica. */
  readonly state: RestoredState;
  readonly isNew: boolean;
  /** The marker, if the replica was quarantined before the node started, or awaits its rebuild. */
  readonly quarantineMarker: QuarantineMarker | undefined;
  /** False if the replica has only its log, and so cannot apply entries. */
  readonly hasState: boolean;
  /** The damage that has kept the state from loading. */
  readonly damage: StateDamaged | undefined;
}

type Restored = Omit<OpenedReplica<unknown>, 'prefix' | 'machine'>;

/** `isQuarantined` returns undefined until the replica has a driver. */
export async function openReplica<R>(
  storage: ReplicaStorage,
  options: GroupOptions<R>,
  isQuarantined: () => boolean | undefined,
): Promise<OpenedReplica<R>> {
  const { id, replica } = options;
  const prefix = replicaPrefix(id, replica);
  const recovered = storage.log.recovered.find((group) => group.group === id);
  if (recovered !== undefined && recovered.replica !== replica)
    throw new Error(
      `group ${id}: this node's Raft log belongs to replica ${recovered.replica}, configured is ${replica}: ` +
        'a replica id is never used again',
    );
  const restored =
    recovered === undefined
      ? await createReplica(storage, options, prefix)
      : await restoreReplica(storage, recovered, prefix).catch((error: unknown) => ({
          state: keepOnlyLog(recovered),
          isNew: false,
          quarantineMarker: undefined,
          ...describeFailure(error),
        }));
  const { state, quarantineMarker, hasState } = restored;
  const machine = options.createMachine(
    prefix,
    state.generation,
    () => isQuarantined() ?? quarantineMarker !== undefined,
  );
  const failure =
    hasState && !state.restoring ? await machine.load().catch(describeFailure) : undefined;
  return { prefix, machine, ...restored, ...(failure ?? {}) };
}

/** Describes a replica whose state is unreadable. Rethrows any other error. */
function describeFailure(error: unknown): {
  readonly hasState: false;
  readonly damage: StateDamaged;
} {
  const damage = findStateDamage(error);
  if (damage === undefined) throw error;
  return { hasState: false, damage };
}

async function createReplica<R>(
  { log, engine, logLine }: ReplicaStorage,
  { id, replica, firstMembers, generation = 0 }: GroupOptions<R>,
  prefix: Uint8Array,
): Promise<Restored> {
  const failure = await assertNoEngineState({ group: id, replica }, engine, prefix).then(
    () => undefined,
    describeFailure,
  );
  // The other founders count on this vote. But a halted learner would be promoted in place of an intact
  // replica, and a halted sole voter would keep its node from renewing its state.
  const isNeeded = firstMembers.length > 1 && firstMembers.some((each) => each.id === replica);
  if (failure !== undefined && !isNeeded) {
    const message = 'this replica cannot be created until the node has renewed its damaged state';
    logLine('error', { group: id, replica, error: failure.damage.message }, message);
    throw failure.damage;
  }
  const membership = createMembership(firstMembers);
  await log.createGroup({ group: id, replica, membership, generation });
  const state = newGroupState(membership, generation);
  return {
    state,
    isNew: true,
    quarantineMarker: undefined,
    hasState: true,
    damage: undefined,
    ...failure,
  };
}

async function restoreReplica(
  { log, engine, logLine, renewedMs }: ReplicaStorage,
  recovered: RecoveredGroup,
  prefix: Uint8Array,
): Promise<Restored> {
  const { group } = recovered;
  const { state, reset, reason, isEmpty } = await recoverReplica(recovered, engine, prefix);
  const common = { isNew: false, damage: undefined };
  // A replica that waits for an ordinary snapshot stops acknowledging at once. After a renewal it goes on,
  // until the other voters can do without it.
  if (isEmpty === true && renewedMs !== undefined) {
    const quarantineMarker = {
      reason: 'its node has set its files aside',
      sinceMs: renewedMs,
      wasLeader: false,
      rebuildRequested: true,
    };
    return { ...common, state: keepOnlyLog(recovered), quarantineMarker, hasState: false };
  }
  if (reason !== undefined)
    logLine('warn', { group, reason }, 'this replica needs a snapshot from its leader');
  const quarantineMarker = await readQuarantineMarker(engine, prefix);
  // The node has crashed between installing this snapshot and resetting the log.
  if (reset !== undefined)
    await new Promise<void>((resolve) => log.append({ group, reset }, resolve));
  return { ...common, state, quarantineMarker, hasState: true };
}
