/**
 * Mutants of log time (a shard's clock, recorded in its Raft log), key expiry, and the removal of
 * expired keys.
 */
import { tests, type Mutant } from './mutant.js';

const logTimeTests = tests('shard/log-time');
const executorTimeTests = tests('shard/executor/planned-time');

export const timeMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'majority-of-known-clocks',
    breaks: 'The clocks of voters that are down do not count toward the majority (D70)',
    file: 'src/group/clock-range.ts',
    find: '(readings.length >> 1) + 1',
    replace: '(readings.filter(Boolean).length >> 1) + 1',
    checks: [logTimeTests],
  },
  {
    name: 'absent-peer-keeps-its-clock',
    breaks: 'The last clock reading of a peer that is down still counts (D70)',
    file: 'src/transport/outgoing-connection.ts',
    find: 'this.peerClockOffsetMs = undefined;',
    replace: '',
    checks: [tests('transport/tcp-transport', 'D70')],
  },
  {
    name: 'clocks-only-at-elections',
    breaks:
      'A leader does not follow corrected clocks, so the next election ends locks early (D70)',
    file: 'src/shard/log-time.ts',
    find: 'this.checkClocks(readClocks());',
    replace: '',
    checks: [logTimeTests],
  },
  {
    name: 'expiry-not-converted',
    breaks: 'A wall-clock expiry is stored without conversion to log time (D71)',
    file: 'src/shard/executor/key-snapshot.ts',
    find: 'scale.toLogExpiry(mutation.expiresAtMs)',
    replace: 'mutation.expiresAtMs',
    checks: [executorTimeTests],
  },
  {
    name: 'follower-tells-the-time',
    breaks: 'A follower answers TTL with the time of the last write (D72)',
    file: 'src/shard/executor/read-only-executor.ts',
    find: 'if (leaderTime === undefined && keyspace.hasUsedTime) throw needsLeaderError();',
    replace: '',
    checks: [executorTimeTests],
  },
  {
    name: 'slot-brings-a-later-time',
    breaks: 'A slot from a shard whose log time is ahead expires the keys of its target (D73)',
    file: 'src/router/migration-steps.ts',
    find: 'gapMs > 0 ? shard.hasExpiring : hasExpiring',
    replace: 'hasExpiring',
    checks: [tests('api/migration-steps')],
  },
  {
    name: 'redis-read-not-checked-again',
    breaks: 'A Redis read is answered although its slot has moved during the read (D23)',
    file: 'src/shard/executor/read-only-executor.ts',
    find: '(movedError ?? (lease',
    replace: '(undefined ?? (lease',
    checks: [tests('shard/migration/migration-reads', 'Redis command')],
  },
  {
    name: 'sweep-without-a-byte-limit',
    breaks: 'Long collection members make an expiry command exceed the log entry size limit',
    file: 'src/shard/expiry-sweep.ts',
    find: 'this.bytesLeft -= due.key.length;',
    replace: '',
    checks: [tests('shard/expiry-sweep', 'size of a log entry')],
  },
  {
    name: 'sweep-forgets-a-lost-entry',
    breaks: 'Expired keys stay forever if the entry that removes them is not applied',
    file: 'src/shard/expiry-sweep.ts',
    find: 'machine.dueTimes.lowerTo(slot as Slot, dueMs);',
    replace: 'void [machine, slot, dueMs];',
    checks: [tests('shard/expiry-sweep', 'keep being rejected')],
  },
  {
    name: 'set-ttl-in-log-time',
    breaks: 'SET with a TTL expires late while log time is ahead (D71)',
    file: 'src/shard/writes/wall-clock-ttl.ts',
    find: 'logMs === wallMs',
    replace: 'logMs >= wallMs',
    checks: [tests('resp/execution/fast-paths', 'D71')],
  },
  {
    name: 'new-member-beyond-the-edges',
    breaks: 'A new lowest member of a sorted set is outside the bounds stored in its header',
    file: 'src/shard/values/sorted-set-value.ts',
    find: '[this.sortedMembers[0], this.sortedMembers.at(-1)]',
    replace: '[this.sortedMembers.at(-1)]',
    checks: [tests('shard/values/score-edges')],
  },
];
