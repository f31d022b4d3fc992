/** Mutants of Redis blocking commands, WATCH, SCAN, and the order of commands on one connection. */
import { tests, type Mutant } from './mutant.js';

const watchTests = tests('resp/connection/watch');
const keyScanTests = tests('resp/commands/key-scan');
const commandOrderTests = tests('resp/connection/connection', 'D69');

const undeclaredKeyTests = tests('shard/executor/undeclared-keys');
const lostReplyTests = tests('resp/execution/lost-replies');

export const redisMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'receipt-not-checked',
    breaks: 'A forwarded Redis job takes effect again after its reply was lost (D140)',
    file: 'src/shard/apply/commands/command-applier.ts',
    find: "if (isSettled(this.state, slot, receipt)) return 'changed';",
    replace: "if (isSettled(this.state, slot, receipt) && slot < 0) return 'changed';",
    checks: [lostReplyTests],
  },
  {
    name: 'undeclared-key-not-validated',
    breaks: "A script's undeclared keys are missing from its read set (D110)",
    file: 'src/shard/executor/key-snapshot.ts',
    find: 'this.loaded.push(entry);',
    replace: '',
    checks: [undeclaredKeyTests],
  },
  {
    name: 'forwarded-script-has-all-permissions',
    breaks: "A script that is forwarded without its user's permissions reaches all keys (D111)",
    file: 'src/resp/execution/command-service.ts',
    find: 'call.forwarded ? undefined : allPermissions',
    replace: 'allPermissions',
    checks: [tests('resp/execution/command-service')],
  },
  {
    name: 'script-publishes-before-commit',
    breaks: 'A script that runs twice publishes twice (D112)',
    file: 'src/resp/pubsub/outbox.ts',
    find: "this.items.push({ kind: 'message', message });",
    replace: 'this.broker.publish(message);',
    checks: [tests('resp/scripts/script-reach', 'D112')],
  },
  {
    name: 'watch-ignores-expired-value',
    breaks: 'WATCH misses a key that was created and has expired, but is still stored (D67)',
    file: 'src/shard/executor/slot-history.ts',
    find: 'Math.max(storedRevision, removals',
    replace: 'Math.max(0 * storedRevision, removals',
    checks: [watchTests],
  },
  {
    name: 'scan-follows-leadership',
    breaks: 'SCAN leaves out the slots that the node has stopped leading (D68)',
    file: 'src/resp/commands/generic/scan.ts',
    find: '{ slots, database, prefix, cursor, lengthMax }',
    replace: '{ slots: listSlotsToScan(context), database, prefix, cursor, lengthMax }',
    checks: [keyScanTests],
  },
  {
    name: 'flush-shares-its-batch',
    breaks: 'A flush is applied together with the writes before it (D87)',
    file: 'src/group/apply-batches.ts',
    find: '      endBatchBefore(at, false);\n',
    replace: '',
    checks: [tests('shard/flush', 'earlier writes')],
  },
  {
    name: 'flush-of-a-migrating-slot',
    breaks: 'A flush deletes keys that the target of a migration keeps (D88)',
    file: 'src/shard/apply/commands/apply-flush.ts',
    find: 'slotState.ownership !== SlotOwnership.owned',
    replace: 'slotState.ownership === SlotOwnership.absent',
    checks: [tests('shard/flush', 'D88')],
  },
  {
    name: 'user-sees-all-clients',
    breaks: "An ordinary user lists and closes other users' connections (D120)",
    file: 'src/resp/connection/login.ts',
    find: 'owner === access.user',
    replace: 'owner !== undefined',
    checks: [tests('resp/commands/client', 'D120')],
  },
  {
    name: 'partitioned-node-stays-master',
    breaks: 'A partitioned node still names itself as the Sentinel master (D115)',
    file: 'src/resp/sentinel/sentinel.ts',
    find: "isDown: this.state !== 'serving'",
    replace: "isDown: this.state === 'stopping'",
    checks: [tests('resp/sentinel/sentinel', 'D115')],
  },
  {
    name: 'forged-sentinel-event',
    breaks: 'PUBLISH sends Sentinel clients to a false master (D116)',
    file: 'src/resp/pubsub/broker.ts',
    find: 'channelTopic?.isSentinel === false',
    replace: 'channelTopic !== undefined',
    checks: [tests('resp/sentinel/sentinel', 'D116')],
  },
  {
    name: 'wait-counts-lagging-follower',
    breaks: 'WAIT counts a follower that lacks the write (D121)',
    file: 'src/resp/execution/replica-waits.ts',
    find: 'index >= target',
    replace: 'index >= target - 1',
    checks: [tests('resp/execution/replica-waits', 'D121')],
  },
  {
    name: 'stream-backup-in-old-format',
    breaks: 'A full backup with streams has a format that 0.2.0 would restore (D122)',
    file: 'src/backup/manifest.ts',
    find: ' && hasStreams !== true',
    replace: '',
    checks: [tests('backup/streams', 'D122')],
  },
  {
    name: 'ordered-by-pin',
    breaks: 'Writes to a key on one connection are reordered when the key is pinned (D69)',
    file: 'src/resp/connection/connection.ts',
    find: 'listOrderedSlots(keys, isOrdered, publishes);',
    replace: 'keys.map((key) => this.context.store.slotOf(key));',
    checks: [commandOrderTests],
  },
  {
    name: 'database-below-its-level',
    breaks: 'A numbered database is used while older nodes may ignore it (D107)',
    file: 'src/resp/execution/database-level.ts',
    find: "if (hasFeature(has, 'databases')) return undefined;",
    replace: 'if (has >= 4) return undefined;',
    checks: [tests('resp/connection/databases', 'D107')],
  },
  {
    name: 'select-overtakes-commands',
    breaks: 'SELECT changes the database of earlier commands of its pipeline (D108)',
    file: 'src/resp/connection/connection.ts',
    find: ' || command.changesDatabase ||',
    replace: ' ||',
    checks: [tests('resp/connection/databases', 'D108')],
  },
];
