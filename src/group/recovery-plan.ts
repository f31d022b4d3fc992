/**
 * Plans a forced recovery after a loss of quorum: a pure function that chooses the
 * surviving replica from which each group restarts.
 *
 * Invariant: the survivor with the most up-to-date log, by Raft's election rule, has every
 * committed entry that any survivor has. For example, a log that ends at index 80 in term 5 beats
 * one that ends at index 90 in term 4.
 */
import type { Generation, TermRun } from '../../raft/index.js';

/** Describes a replica as found in the data directory of a stopped node. */
export interface ReplicaListing {
  /** The group id; 0 is the metadata group. */
  readonly group: number;
  readonly replica: number;
  readonly node: number;
  /** Identifies the latest forced recovery that the replica took part in, or is 0. */
  readonly generation: number;
  readonly term: number;
  readonly lastIndex: number;
  readonly lastTerm: number;
  /** The terms of the log. A listing of release 0.6.0 lacks them. */
  readonly termRuns?: readonly TermRun[] | undefined;
  readonly commitIndex: number;
  readonly appliedIndex: number;
  /**
   * The voters' replica ids according to the newest membership in the log. A joint configuration
   * has two lists.
   */
  readonly majorities: readonly (readonly number[])[];
  /** All members, learners included. */
  readonly members: readonly { readonly replica: number; readonly node: number }[];
  /** False if the replica's state is damaged or partly replaced, so that it needs a snapshot. */
  readonly usable: boolean;
  /** The reason why the replica is not usable, or an empty string. */
  readonly reason: string;
}

/** Names the surviving replica from which one group will be restarted. */
export interface PlannedRecovery {
  readonly group: number;
  readonly replica: number;
  readonly node: number;
  /** The group's generation after the recovery. */
  readonly generation: number;
  /**
   * The survivor's last log index at planning time. The plan is rejected if the log has changed
   * since.
   */
  readonly lastIndex: number;
  readonly lastTerm: number;
  /** The ids of the nodes that host a member of the group but for which no replica was listed. */
  readonly lost: readonly number[];
}

export interface RecoveryPlan {
  readonly recoveries: readonly PlannedRecovery[];
  /** Groups whose listed voters still form a majority. They only need to be started. */
  readonly alive: readonly number[];
  /** Groups that have neither a quorum nor a usable replica. */
  readonly hopeless: readonly number[];
  /**
   * Unusable replicas whose log is newer than the chosen survivor's. A recovery would lose their
   * extra entries.
   */
  readonly passedOver: readonly ReplicaListing[];
}

export interface PlanOptions {
  /** Recovers groups even if they still have a quorum. */
  readonly force: boolean;
  /** Recovers groups even if an unusable replica has a newer log than the survivor. */
  readonly giveUpUnusable: boolean;
  /**
   * The generation that the recovered groups get. It is unique to this plan; see
   * `createGeneration`.
   */
  readonly generation: Generation;
  /**
   * The nodes whose history is kept, each with the group in which a leader has contradicted it. A node stops at
   * the first such group, so its other groups are compared too.
   */
  readonly keptNodes?: readonly { readonly node: number; readonly group: number }[];
}

const generationRandomBits = 20;
/** The exclusive upper bound of the random number that `createGeneration` takes. */
export const generationRandomBound = 2 ** generationRandomBits;

/**
 * Creates a unique generation number, so that the members of two independent recoveries never
 * accept each other's messages. The number starts with the wall-clock seconds, so a later plan gets
 * a higher one. `random`, an integer below `generationRandomBound`, separates plans made in the
 * same second.
 */
export function createGeneration(wallMs: number, random: number): Generation {
  return Math.floor(wallMs / 1000) * generationRandomBound + random;
}

/** Returns the time at which the plan with this generation was made, in Unix milliseconds. */
export function findPlanTimeMs(generation: Generation): number {
  return Math.floor(generation / generationRandomBound) * 1000;
}

export function planRecovery(
  listings: readonly ReplicaListing[],
  { force, giveUpUnusable, generation, keptNodes = [] }: PlanOptions,
): RecoveryPlan {
  const recoveries: PlannedRecovery[] = [];
  const alive: number[] = [];
  const hopeless: number[] = [];
  const passedOver: ReplicaListing[] = [];
  const groups = [...new Set(listings.map(({ group }) => group))].sort((a, b) => a - b);
  for (const group of groups) {
    const present = filterNewestGeneration(listings.filter((each) => each.group === group));
    const best = present.toSorted(compareSurvivors)[0];
    if (best === undefined) continue;
    const contradicted = present.filter((each) =>
      keptNodes.some(
        (kept) => kept.node === each.node && (kept.group === group || lacksCommitted(best, each)),
      ),
    );
    if (!force && contradicted.length === 0 && hasQuorum(best, present)) {
      alive.push(group);
      continue;
    }
    const candidates = contradicted.length > 0 ? contradicted : present;
    const survivor = candidates.filter(({ usable }) => usable).toSorted(compareSurvivors)[0];
    if (survivor === undefined) {
      hopeless.push(group);
      continue;
    }
    const newer = candidates.filter((each) => !each.usable && compareLogs(each, survivor) < 0);
    passedOver.push(...newer);
    if (newer.length === 0 || giveUpUnusable)
      recoveries.push(buildRecovery(survivor, present, generation));
  }
  return { recoveries, alive, hopeless, passedOver };
}

/** Drops the replicas of older generations, which an earlier recovery has already superseded. */
function filterNewestGeneration(listings: readonly ReplicaListing[]): readonly ReplicaListing[] {
  const newest = Math.max(...listings.map(({ generation }) => generation));
  return listings.filter(({ generation }) => generation === newest);
}

/** Returns true if the terms prove that the newest log lacks the last entry that `replica` has committed. */
function lacksCommitted(newest: ReplicaListing, replica: ReplicaListing): boolean {
  const { commitIndex } = replica;
  if (commitIndex > newest.lastIndex) return true;
  const findTerm = ({ termRuns }: ReplicaListing): number | undefined =>
    termRuns?.findLast(({ from }) => from <= commitIndex)?.term;
  const [own, other] = [findTerm(replica), findTerm(newest)];
  return own !== undefined && other !== undefined && own !== other;
}

/** Sorts the most up-to-date log first, by the election restriction (Raft paper, §5.4.1). */
function compareLogs(a: ReplicaListing, b: ReplicaListing): number {
  return b.lastTerm - a.lastTerm || b.lastIndex - a.lastIndex;
}

/** Among equal logs, prefers a voter: a shard recovered on a read replica must be moved afterwards. */
function compareSurvivors(a: ReplicaListing, b: ReplicaListing): number {
  const votes = ({ majorities, replica }: ReplicaListing): number =>
    Number(majorities.flat().includes(replica));
  return compareLogs(a, b) || votes(b) - votes(a) || a.node - b.node;
}

/**
 * Returns true if the listed replicas form a quorum of the given membership. Unusable replicas
 * count, because they still vote.
 */
function hasQuorum({ majorities }: ReplicaListing, present: readonly ReplicaListing[]): boolean {
  const ids = new Set(present.map(({ replica }) => replica));
  return (
    majorities.length > 0 &&
    majorities.every((voters) => 2 * voters.filter((id) => ids.has(id)).length > voters.length)
  );
}

function buildRecovery(
  { group, replica, node, generation: before, lastIndex, lastTerm, members }: ReplicaListing,
  present: readonly ReplicaListing[],
  fresh: Generation,
): PlannedRecovery {
  const ids = new Set(present.map((each) => each.replica));
  const lost = members.filter((member) => !ids.has(member.replica)).map((member) => member.node);
  // The generation must increase even if the wall clock went backwards.
  const generation = Math.max(before + 1, fresh);
  return { group, replica, node, generation, lastIndex, lastTerm, lost };
}
