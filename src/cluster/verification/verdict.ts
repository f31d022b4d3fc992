/**
 * Decides from the hash trees of a shard's replicas which of them are damaged, and what happens to them.
 *
 * Invariant: a replica is overwritten only if a majority of the voters agrees and matches its own
 * checksums, or if an operator has named the right replica. For example, a damaged leader may have
 * seeded a second replica. Those two agree, but contradict their checksums, so the third one stays.
 */
import type { HashTreeRoot } from '../../../proto/messages.js';
import type { Difference } from '../../meta/commands/check-schema.js';
import { groupBy } from '../../runtime/collections.js';

export interface CheckedReplica {
  readonly node: number;
  readonly isVoter: boolean;
  readonly isQuarantined: boolean;
  /** The root is undefined if the replica has no result, because it is down, has restarted or lags. */
  readonly root: Pick<HashTreeRoot, 'hash' | 'damage'> | undefined;
}

export interface Evidence {
  readonly replicas: readonly CheckedReplica[];
  /** True if the group has fewer voters than its replication, for example while a node is replaced. */
  readonly lacksVoters: boolean;
  readonly hasMixedVersions: boolean;
  /** The kind of replica last repaired, if a difference now would count as a recurrence of damage. */
  readonly recentRepair: 'voter' | 'learner' | undefined;
  readonly isAutopilotOn: boolean;
  /**
   * An operator's repair request, which overrides the three fields above. If `fromNode` is not 0, that
   * node's replica is taken as correct, regardless of the majority.
   */
  readonly request: { readonly fromNode: number } | undefined;
}

export interface DamageVerdict extends Pick<Difference, 'state' | 'damagedNodes' | 'intactNodes'> {
  readonly kind: 'different';
  /** The replicas on these nodes must stop serving. */
  readonly quarantine: readonly number[];
  /** The replicas on these nodes are then replaced by a snapshot. */
  readonly rebuild: readonly number[];
}

export type Verdict = { readonly kind: 'equal' } | { readonly kind: 'incomplete' } | DamageVerdict;

const listNodes = (replicas: readonly CheckedReplica[]): readonly number[] =>
  replicas.map(({ node }) => node);

/** A replica with a bad block has no hash. It leaves service by itself, and its node renews its state. */
const isReadable = ({ root }: CheckedReplica): boolean => root?.hash !== '';

export function decideVerdict(evidence: Evidence): Verdict {
  const { replicas, request } = evidence;
  const answered = replicas.filter(({ root }) => root !== undefined);
  const isComplete = replicas.every(({ isVoter, root }) => !isVoter || root !== undefined);
  const isSource = ({ node }: CheckedReplica): boolean => node === request?.fromNode;
  const intact = answered.filter((each) => each.root?.damage === '' && !each.isQuarantined);
  const broken = answered.filter((each) => !intact.includes(each));
  if (broken.length === 0 && new Set(intact.map(({ root }) => root?.hash)).size <= 1)
    return { kind: isComplete ? 'equal' : 'incomplete' };
  const intactVoters = intact.filter(({ isVoter }) => isVoter);
  const hold = (state: Difference['state']): DamageVerdict => ({
    kind: 'different',
    state,
    damagedNodes: listNodes(broken),
    intactNodes: listNodes(intactVoters),
    // Without an intact voter, a quarantine would stop the whole shard, and nothing could end it.
    quarantine: intactVoters.length > 0 ? listNodes(broken.filter(isReadable)) : [],
    rebuild: [],
  });
  if (intactVoters.length === 0) return hold(isComplete ? 'noIntactReplica' : 'noMajority');
  const voterCount = replicas.filter(({ isVoter }) => isVoter).length;
  const hasSource = (request?.fromNode ?? 0) !== 0;
  const versions = [...groupBy(intactVoters, ({ root }) => root?.hash).values()];
  const right = versions.find((equal) =>
    hasSource ? equal.some(isSource) : 2 * equal.length > voterCount,
  );
  if (right === undefined && versions.length === 1 && !hasSource && !broken.some(isReadable))
    return hold('unreadable');
  // While no intact voter contradicts another, a missing one may be replaced as usual.
  if (
    right === undefined &&
    (!isComplete || (evidence.lacksVoters && !hasSource)) &&
    versions.length === 1
  )
    return hold('awaitsVoters');
  if (right === undefined) return hold(hasSource ? 'unfitSource' : 'noMajority');
  const wrong = answered.filter(
    (each) => broken.includes(each) || each.root?.hash !== right[0]?.root?.hash,
  );
  // A rebuild would leave a bad block in its file, and write the new copy to the same failing disk.
  const rebuildable = wrong.filter(isReadable);
  const state =
    rebuildable.length === 0 ? 'unreadable' : chooseRepairState(evidence, wrong, isComplete);
  const named = { ...hold(state), damagedNodes: listNodes(wrong), intactNodes: listNodes(right) };
  if (state === 'mixedVersions' || state === 'repeated') return named;
  const rebuild = state === 'rebuilding' ? listNodes(rebuildable) : [];
  return { ...named, quarantine: listNodes(rebuildable), rebuild };
}

/**
 * Returns true if an operator has named a damaged replica, and may have it accepted. That needs a
 * result from every voter, and none of them may match its checksums.
 */
export function mayAcceptSource({ replicas, request }: Evidence): boolean {
  const voters = replicas.filter(({ isVoter }) => isVoter);
  return (
    voters.every(({ root }) => root !== undefined && root.damage !== '') &&
    voters.some((each) => each.node === request?.fromNode && isReadable(each))
  );
}

function chooseRepairState(
  evidence: Evidence,
  wrong: readonly CheckedReplica[],
  isComplete: boolean,
): Difference['state'] {
  if (evidence.request === undefined) {
    // The damage of a read replica casts no doubt on voters that agree.
    const concernsVoter = wrong.some(({ isVoter }) => isVoter);
    if (concernsVoter && evidence.hasMixedVersions) return 'mixedVersions';
    if (concernsVoter && evidence.recentRepair === 'voter') return 'repeated';
    if (!concernsVoter && evidence.recentRepair !== undefined) return 'awaitsOperator';
    if (!evidence.isAutopilotOn) return 'awaitsOperator';
  }
  return isComplete ? 'rebuilding' : 'awaitsVoters';
}

/** Returns true if it is unknown which replica is correct, so that moving one could lose that copy. */
export function forbidsMoves(state: Difference['state'] | undefined): boolean {
  return (
    state === 'noMajority' ||
    state === 'unfitSource' ||
    state === 'repeated' ||
    state === 'mixedVersions'
  );
}
