/**
 * Decides from the status of all nodes whether one of them may renew its state now.
 *
 * Invariant: a node sets its files aside only if, in each of its groups, all other voters run and
 * hold what it has committed, and one of them is intact. For example, of two nodes with a bad block in a
 * shard of three, each may go in turn, but neither while the third is down.
 */
import type { GroupStatusMessage } from '../../../proto/messages.js';
import { forbidsMoves } from '../../cluster/verification/verdict.js';
import type { Difference } from '../../meta/commands/check-schema.js';
import { formatNames } from '../../overview/format.js';
import { nameGroups, type ClusterOverview, type GroupOverview } from '../../overview/overview.js';
import { findRebuildingNode, findVerificationStatus } from '../../overview/verification.js';
import { listVoters } from '../../overview/voters.js';

export interface Wait {
  /** What the renewal waits for, as the status shows it, such as "a leader of shard 2". */
  readonly waitingFor: string;
  /** What an operator must do, in full sentences. It is absent if the wait ends by itself. */
  readonly remedy?: string;
}

export interface Candidate {
  readonly node: number;
  /** The node's replicas, as they were before the other nodes were asked. */
  readonly replicas: readonly GroupStatusMessage[];
  /** True for `quorate node renew`, which may pause the writes of a group with only two voters. */
  readonly isRequested: boolean;
}

/** Returns what the groups of a node wait for. A wait that needs an operator comes first, and then one of a damaged replica. */
export function findGroupWait(overview: ClusterOverview, candidate: Candidate): Wait | undefined {
  const replicas = candidate.replicas.toSorted((a, b) => Number(isIntact(a)) - Number(isIntact(b)));
  const waits = replicas.flatMap((own) => {
    const group = overview.groups.find(({ id }) => id === own.groupId);
    // A replica of a removed shard is about to be deleted.
    if (group === undefined) return [];
    return checkVoters(group, own, candidate) ?? checkDispute(overview, group) ?? [];
  });
  return waits.find(({ remedy }) => remedy !== undefined) ?? waits[0];
}

export const waitForOperator = (node: number, reason: string): Wait => ({
  waitingFor: `an operator, because ${reason}`,
  remedy: `Run \`quorate node renew ${node}\`.`,
});

function checkVoters(
  { id, leader, replicas }: GroupOverview,
  own: GroupStatusMessage,
  { node, isRequested }: Candidate,
): Wait | undefined {
  const name = nameGroups([id]);
  const voters = listVoters(leader?.status ?? own);
  const others = voters.filter((voter) => voter !== node);
  const isVoter = others.length < voters.length;
  const silent = others.filter((voter) => !replicas.has(voter));
  const hasIntact = others.some((voter) => isIntact(replicas.get(voter)));
  if (silent.length > 0 && (isVoter || !hasIntact))
    return {
      waitingFor: `${formatNames('node', silent)}, which ${name} needs meanwhile`,
      remedy: 'Start every node that is down, or remove one that is lost for good.',
    };
  const isRebuilding =
    isIntact(own) && others.some((voter) => replicas.get(voter)?.restoring === true);
  if (!hasIntact && !isRebuilding)
    return {
      waitingFor: `an intact replica of ${name}`,
      remedy: isIntact(own)
        ? `This node has the only one. ${others.length > 0 ? 'Renew the damaged nodes' : 'Add a replica'} first.`
        : 'No other voter has one, so nothing is erased. If the disk has failed only for a while, restart the node. ' +
          'Otherwise restore a backup with `quorate backup restore`.',
    };
  if (leader === undefined) return { waitingFor: `a leader of ${name}` };
  if (!isVoter) return hasIntact ? undefined : { waitingFor: `an intact replica of ${name}` };
  const behind = others.filter((voter) => {
    const { restoring = true, lastIndex = 0 } = replicas.get(voter) ?? {};
    return restoring || lastIndex < own.commitIndex;
  });
  if (behind.length > 0)
    return { waitingFor: `${formatNames('node', behind)} to catch up in ${name}` };
  if (2 * others.length > voters.length || isRequested) return undefined;
  return waitForOperator(
    node,
    `${name} has only two voters, and accepts no writes during a rebuild`,
  );
}

function isIntact(replica: GroupStatusMessage | undefined): boolean {
  return replica?.restoring === false && !replica.quarantine && !replica.readFailure;
}

/**
 * Returns a reason to wait if the group's replicas differ, and no check has shown which is right. A rebuild
 * could then copy the wrong one.
 */
function checkDispute(overview: ClusterOverview, { id }: GroupOverview): Wait | undefined {
  const isDisputed = findVerificationStatus(overview)?.findings.some(
    ({ groupId, state }) =>
      groupId === id &&
      (forbidsMoves(state as Difference['state']) ||
        state === 'noIntactReplica' ||
        state === 'metadata'),
  );
  if (isDisputed !== true) return undefined;
  return {
    waitingFor: `a decision on ${nameGroups([id])}, whose correct replica is unknown`,
    remedy: 'The report of that difference says what to do.',
  };
}

/** Only one node is repaired at a time, because that node fails `/readyz` meanwhile. */
export function findTurnWait(overview: ClusterOverview, node: number): Wait | undefined {
  const renewing = overview.nodes.find(
    ({ reply }) => reply?.nodeId !== node && isRenewing(reply?.renewal?.phase),
  );
  const other = renewing?.node.nodeId ?? findRebuildingNode(overview.groups, node);
  return other === undefined ? undefined : waitForTurn(other);
}

export const waitForTurn = (node: number): Wait => ({ waitingFor: `the repair of node ${node}` });

const isRenewing = (phase: string | undefined): boolean =>
  phase === 'starting' || phase === 'rebuilding';
