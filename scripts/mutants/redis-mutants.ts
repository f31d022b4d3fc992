/** Mutants of Redis blocking commands, WATCH, SCAN, and the order of commands on one connection. */
import { tests, type Mutant } from './mutant.js';

const unblockingTests = tests('resp/execution/unblocking');
const watchTests = tests('resp/connection/watch');
const keyScanTests = tests('resp/commands/key-scan');
const commandOrderTests = tests('resp/connection/connection', 'D69');

export const redisMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'blocks-after-leader-change',
    breaks: 'A command blocks although the leader or the slots changed while it ran',
    file: 'src/shard/executor/optimistic-executor.ts',
    find: 'else if (job.routingVersion === this.routingVersion) {',
    replace: 'else if (job.routingVersion <= this.routingVersion) {',
    checks: [unblockingTests],
  },
  {
    name: 'ended-wait-is-planned-again',
    breaks: 'A blocking command pops an element after its client has disconnected (D66)',
    file: 'src/shard/executor/optimistic-executor.ts',
    find: 'if (job.blocking?.signal?.aborted === true) {',
    replace: 'if (job.blocking?.timeoutMs === -1) {',
    checks: [unblockingTests],
  },
  {
    name: 'pipeline-of-gone-client-runs',
    breaks: 'Commands queued behind a blocking one run after their client has disconnected (D66)',
    file: 'src/resp/connection/connection.ts',
    find: 'if (reply === noReply) this.isClosing = true;',
    replace: '',
    checks: [unblockingTests],
  },
  {
    name: 'leader-not-told-of-gone-client',
    breaks: 'A forwarded blocking command pops an element after its client has disconnected (D66)',
    file: 'src/router/forwarder.ts',
    find: "blocking.signal.addEventListener('abort', unblock);",
    replace: '',
    checks: [tests('processes/redis/redis-followers', 'have disconnected')],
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
    name: 'watch-trusts-forgotten-removals',
    breaks: 'WATCH misses a key created and deleted before a restart or many other deletes (D67)',
    file: 'src/shard/apply/recent-removals.ts',
    find: '??\n      this.evictedMaxBySlot.get(slot)',
    replace: '',
    checks: [watchTests],
  },
  {
    name: 'watch-ignores-pending-writes',
    breaks: 'EXEC misses a watched key that earlier pending writes create and delete (D67)',
    file: 'src/shard/executor/optimistic-executor.ts',
    find: 'await this.options.drainWrites();',
    replace: '',
    checks: [watchTests],
  },
  {
    name: 'scan-follows-leadership',
    breaks: 'SCAN leaves out the slots that the node has stopped leading (D68)',
    file: 'src/resp/commands/generic/scan.ts',
    find: '{ slots, prefix: glob.prefix, cursor, lengthMax }',
    replace: '{ slots: listSlotsToScan(context), prefix: glob.prefix, cursor, lengthMax }',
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
    file: 'src/shard/apply/apply-flush.ts',
    find: 'slotState.ownership !== SlotOwnership.owned',
    replace: 'slotState.ownership === SlotOwnership.absent',
    checks: [tests('shard/flush', 'D88')],
  },
  {
    name: 'flush-unseen-by-watch',
    breaks: 'WATCH misses a key that was set and then flushed (D67)',
    file: 'src/shard/apply/apply-flush.ts',
    find: 'removals.addAll(slot, slotState.change);',
    replace: 'void removals;',
    checks: [tests('resp/connection/watch', 'flushed')],
  },
  {
    name: 'partial-flush-not-applied',
    breaks: 'FLUSHALL says that nothing was applied after it has deleted keys (D04)',
    file: 'src/resp/commands/server/server.ts',
    find: 'hasDeleted ||= keys.length > 0;',
    replace: 'hasDeleted = keys.length < 0;',
    checks: [keyScanTests],
  },
  {
    name: 'ordered-by-pin',
    breaks: 'Writes to a key on one connection are reordered when the key is pinned (D69)',
    file: 'src/resp/connection/connection.ts',
    find: 'keys.map((key) => slotOf(key));',
    replace: 'keys.map((key) => this.context.store.slotOf(key));',
    checks: [commandOrderTests],
  },
  {
    name: 'publish-overtakes-write',
    breaks: 'PUBLISH overtakes the write before it (D69)',
    file: 'src/resp/connection/connection.ts',
    find: 'runsAlone || publishes ? undefined : slots',
    replace: 'runsAlone ? undefined : slots',
    checks: [commandOrderTests],
  },
];
