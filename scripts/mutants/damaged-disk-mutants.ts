/** Mutants of the handling of bad blocks, the renewal of a node's state, and the audit of copies. */
import { tests, type Mutant } from './mutant.js';

const engineTests = 'storage/engine/rocks-failures';
const groupTests = 'group/read-failures';
const conditionTests = 'node/renewal/conditions';
const treeTests = 'shard/checking/hash-tree';

export const damagedDiskMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'truncated-manifest-opens',
    breaks: 'A database opens with a hole between its tables and its WAL',
    file: 'storage/manifest-check.ts',
    find: 'first <= last + 1',
    replace: 'first > 0',
    checks: [tests('storage/engine/manifest-check', 'R86')],
  },
  {
    name: 'file-limit-is-damage',
    breaks: 'A node that runs out of file descriptors renews its state',
    file: 'storage/rocks-errors.ts',
    find: 'if (isTooManyOpenFilesError(text) || isPermissionError(text)',
    replace: 'if (isPermissionError(text)',
    checks: [tests(engineTests, 'D755')],
  },
  {
    name: 'halted-replica-fills-disk',
    breaks: 'The log of a replica that applies nothing uses up the reserve of its disk',
    file: 'src/group/raft-io.ts',
    find: 'message.entries.length > 0 && this.isLogFull',
    replace: 'message.entries.length < 0 && this.isLogFull',
    checks: [tests(groupTests, 'D756')],
  },
  {
    name: 'damaged-voter-counts-as-intact',
    breaks: 'A shard stops serving although its leader can read most keys',
    file: 'src/group/read-failures.ts',
    find: '!learner && quarantine === undefined &&',
    replace: '!learner && quarantine !== null &&',
    checks: [tests(groupTests, 'D757')],
  },
  {
    name: 'replicated-entry-discarded',
    breaks: 'A leader discards an entry that its followers apply',
    file: 'src/group/applier.ts',
    find: 'membership.members.length === 1',
    replace: 'membership.members.length >= 1',
    checks: [tests(groupTests, 'D758')],
  },
  {
    name: 'snapshot-not-audited',
    breaks: "A snapshot copies a leader's damage over an intact replica",
    file: 'src/shard/checking/copy-audit.ts',
    find: 'if (damagedSlots.length > 0) await',
    replace: 'if (damagedSlots.length < 0) await',
    checks: [tests(treeTests, 'D759')],
  },
  {
    name: 'split-slot-not-audited',
    breaks: 'A backup checks no slot that takes several reads',
    file: 'src/shard/export/backup-scan.ts',
    find: 'sums.save(slot, next, sum);',
    replace: 'sums.save(-1, next, sum);',
    checks: [tests('shard/export/backup-scan', 'D759')],
  },
  {
    name: 'damage-accepted-beside-intact-voter',
    breaks: 'A repair accepts a damaged replica although another voter is intact',
    file: 'src/cluster/verification/verdict.ts',
    find: "voters.every(({ root }) => root !== undefined && root.damage !== '')",
    replace: 'voters.every(({ root }) => root !== undefined)',
    checks: [tests('cluster/verification/verdict', 'D760')],
  },
  {
    name: 'only-intact-replica-renewed',
    breaks: 'A node sets its files aside although every other voter is damaged',
    file: 'src/node/renewal/conditions.ts',
    find: ' && !replica.readFailure;',
    replace: ';',
    checks: [tests(conditionTests, 'D761')],
  },
  {
    name: 'renewal-before-catch-up',
    breaks: 'A node becomes unable to campaign while another voter lacks its entries',
    file: 'src/node/renewal/conditions.ts',
    find: 'restoring || lastIndex < own.commitIndex',
    replace: 'restoring || lastIndex < 0',
    checks: [tests(conditionTests, 'D761')],
  },
  {
    name: 'interrupted-move-not-finished',
    breaks: 'A node opens the half of its files that a crash has left in place',
    file: 'src/node/renewal/state-files.ts',
    find: "this.listTimes('replacing').length > 0",
    replace: "this.listTimes('replacing').length > 1",
    checks: [tests('node/renewal/state-files', 'D762')],
  },
  {
    name: 'renewal-turn-taken-away',
    breaks: 'Two nodes renew their states at the same time',
    file: 'src/meta/commands/check-commands.ts',
    find: 'results.renewingNode ?? command.node',
    replace: 'command.node',
    checks: [tests('cluster/verification/check-requests', 'D763')],
  },
  {
    name: 'refused-writes-dropped',
    breaks: 'A read-only engine serves the old value of a write that it had accepted',
    file: 'storage/rocks-writer.ts',
    find: 'for (const operation of operations) this.buffer.add(operation, hashKey(operation.key));',
    replace: 'void hashKey;',
    checks: [tests('storage/engine/rocks-failures', 'D764')],
  },
  {
    name: 'range-read-misses-refused-writes',
    breaks: 'A range read of a read-only engine lacks the writes that are only in memory',
    file: 'storage/rocks-engine.ts',
    find: 'if (this.buffer.hasKeyIn(range))',
    replace: 'if (range.start.length < 0)',
    checks: [tests('storage/engine/rocks-failures', 'D764')],
  },
];
