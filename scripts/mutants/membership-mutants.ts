/** Mutants of the code that replaces and decommissions nodes, and of read replicas. */
import { sim, tests, type Mutant } from './mutant.js';

const replacementTests = tests('cluster/node-replacement');

export const membershipMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'repeated-replacement-is-rejected',
    breaks: 'A node that lost the reply to its replacement never learns its id (D99)',
    file: 'src/meta/commands/node-commands.ts',
    find: 'if (isRepeated) return applyAddNode(topology, joining);',
    replace: '',
    checks: [replacementTests],
  },
  {
    name: 'replacement-counts-learners',
    breaks: 'A node is removed although a shard needs its disk for a quorum (D100)',
    file: 'src/cluster/node-replacement.ts',
    find: 'reported.length > 0 ? reported : nodes',
    replace: 'nodes',
    checks: [replacementTests],
  },
  {
    name: 'reader-counts-in-quorum',
    breaks: "A reader's acknowledgement counts toward a commit (D665)",
    file: 'raft/quorum.ts',
    find: 'computeMajorityValue(membership.incoming, reached)',
    replace:
      'computeMajorityValue([...membership.incoming, ...membership.members.flatMap((each) => (each.isReader ? each.id : []))], reached)',
    checks: [sim(200, 501)],
  },
  {
    name: 'moving-only-replica-is-healthy',
    breaks: 'A shard counts as healthy while its only listed replica has no data (D855)',
    file: 'src/overview/overview.ts',
    find: '2 * listed > wanted.length',
    replace: '2 * listed >= 0',
    checks: [tests('overview/voters', 'D855')],
  },
  {
    name: 'successor-has-only-stored',
    breaks: 'A replica becomes the leader long before it has applied its log (D853)',
    file: 'src/cluster/leaders/successors.ts',
    find: 'Math.max(0, appliedIndex - reached)',
    replace: 'Math.min(0, Math.abs(appliedIndex - reached))',
    checks: [tests('cluster/leader-transfers', 'D853')],
  },
  {
    name: 'reader-is-promoted',
    breaks: 'A read replica joins its shards as an ordinary learner, and becomes a voter (D665)',
    file: 'src/cluster/membership-reconciler.ts',
    find: 'node, isReader: true }',
    replace: 'node }',
    checks: [tests('sim/node/read-replicas', 'D665')],
  },
  {
    name: 'reader-outlives-recovery',
    breaks: 'A read replica keeps the data that a forced recovery has given up (D668)',
    file: 'src/meta/commands/recovery-command.ts',
    find: 'withReaders(recorded, readers)',
    replace: 'recorded',
    checks: [tests('cluster/read-replicas', 'D668')],
  },
  {
    name: 'metadata-keeps-dead-voters',
    breaks:
      'The metadata group keeps two dead voters of five, and survives no further failure (D101)',
    file: 'src/cluster/metadata-members.ts',
    find: '2 * (live - 1) <= metadata.length',
    replace: '2 * live <= metadata.length',
    checks: [tests('cluster/controller/metadata-decisions')],
  },
  {
    name: 'controller-keeps-outdated-plan',
    breaks: 'Repairs go on after a node has left, or their shards have become disputed (D846)',
    file: 'src/cluster/controller.ts',
    find: ' && isDeepStrictEqual(plan.observations, observations)',
    replace: '',
    checks: [tests('cluster/controller/controller')],
  },
  {
    name: 'decommission-counts-leaving-hosts',
    breaks: 'Nodes are drained although their replicas have nowhere to go (D102)',
    file: 'src/cli/cluster/node-decommission.ts',
    find: "state !== 'draining' && !leaving.includes(nodeId)",
    replace: "state !== 'draining'",
    checks: [tests('cli/node-decommission')],
  },
  {
    name: 'voting-node-counts-as-empty',
    breaks: 'A node is drained and removed while a group still needs its vote or its copy (D830)',
    file: 'src/cluster/removal-guard.ts',
    find: 'if (needs.length === 0) return undefined;',
    replace: 'if (needs.length >= 0) return undefined;',
    checks: [tests('sim/operator/operator-sim')],
  },
  {
    name: 'promoted-learner-deletes-itself',
    breaks: 'A withdrawn learner deletes itself, although its leader has promoted it (D831)',
    file: 'src/cluster/orphaned-replicas.ts',
    find: 'membership.members.some(({ id }) => id === group.replica)',
    replace: '[...membership.incoming, ...membership.outgoing].includes(group.replica)',
    checks: [tests('sim/operator/operator-sim')],
  },
  {
    name: 'removal-overtakes-its-check',
    breaks:
      'A removal is applied unchecked if a command ahead of it in the log makes it valid (D830)',
    file: 'src/cluster/metadata-service.ts',
    find: 'Promise.resolve(topology.version)',
    replace: 'Promise.resolve(0)',
    checks: [tests('cluster/removal-guard')],
  },
  {
    name: 'removal-believes-deposed-leader',
    breaks:
      'A node is removed on the word of a leader that lacks later changes of the members (D830)',
    file: 'src/cluster/removal-guard.ts',
    find: 'each.term === term && ',
    replace: '',
    checks: [tests('cluster/removal-guard')],
  },
  {
    name: 'forced-removal-counts-empty-voter',
    breaks: 'A forced removal leaves a shard with only a voter that waits for a snapshot (D832)',
    file: 'src/cluster/removal-guard.ts',
    find: 'votes === true && !status.restoring',
    replace: 'votes === true',
    checks: [tests('cluster/removal-guard')],
  },
  {
    name: 'dropped-voter-deletes-itself',
    breaks: 'A voter that the topology has dropped deletes itself while its group needs it (D798)',
    file: 'src/cluster/orphaned-replicas.ts',
    find: 'others.some(provesRemoval)',
    replace: 'others.some(provesRemoval) || others.length === 0',
    checks: [tests('cluster/replacement')],
  },
];
