/** Mutants that change what the reply to a write tells the client. */
import { tests, type Mutant } from './mutant.js';

export const clientMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'rejected-write-called-applied',
    breaks:
      'A retried compare-and-set that failed against a large value is reported as applied (D62)',
    file: 'src/shard/apply/sessions.ts',
    find: 'succeeded: applied, hasWritten: applied',
    replace: 'succeeded: true, hasWritten: true',
    checks: [tests('shard/sessions', 'D62')],
  },
  {
    name: 'else-branch-called-not-applied',
    breaks:
      'The retry of a transaction whose else branch wrote is told that nothing was written (D62)',
    file: 'src/shard/apply/sessions.ts',
    find: 'hasWritten: succeeded || revision > 0',
    replace: 'hasWritten: succeeded',
    checks: [tests('shard/sessions', 'D62')],
  },
  {
    name: 'writer-sees-the-key',
    breaks: 'A write-only user who asks for the log time also learns the revision of a key (D63)',
    file: 'src/api/kv-service.ts',
    find: 'mayRead ? values[0] : undefined',
    replace: 'values[0]',
    checks: [tests('processes/security/write-only', 'D63')],
  },
  {
    name: 'client-keeps-fragments',
    breaks: 'A resumed watch repeats the fragments of a broken call (D163)',
    file: 'src/client/coordination/watch-stream.ts',
    find: '    this.fragments = [];\n    if (!this.hasListedKeys)',
    replace: '    if (!this.hasListedKeys)',
    checks: [tests('client/watch', 'D163')],
  },
  {
    name: 'client-token-runs-ahead',
    breaks: 'A stored resume token skips events that the application has not seen (D163)',
    file: 'src/client/coordination/watch.ts',
    find: 'index === events.length - 1 ? endToken',
    replace: 'index >= 0 ? endToken',
    checks: [tests('client/watch', 'D163')],
  },
  {
    name: 'client-relists-silently',
    breaks: 'A watch that broke during its listing keeps keys that are gone (D163)',
    file: 'src/client/coordination/watch-stream.ts',
    find: 'if (!this.hasListedKeys) return',
    replace: 'if (this.fragments.length === 0) return',
    checks: [tests('client/watch', 'D163')],
  },
  {
    name: 'lease-trusted-from-reply',
    breaks: "A lease's holder counts the TTL from the reply to its renewal (D164)",
    file: 'src/client/coordination/lease.ts',
    find: 'leases[index]?.onRenewed(readAgeMs)',
    replace: 'leases[index]?.onRenewed(startStopwatch(this.clock))',
    checks: [tests('client/lease', 'D164')],
  },
  {
    name: 'lease-signal-waits-for-timer',
    breaks: 'A paused holder still trusts its lease until a timer fires (D164)',
    file: 'src/client/coordination/lease.ts',
    find: '        check();\n',
    replace: '',
    checks: [tests('client/lease', 'D164')],
  },
  {
    name: 'lock-ignores-own-key',
    breaks: 'A waiter whose lease has ended takes the lock (D165)',
    file: 'src/client/coordination/lock.ts',
    find: 'if (!isQueued) throw',
    replace: 'if (!isQueued && ticket.revision === 0) throw',
    checks: [tests('processes/client/locks', 'only a waiter')],
  },
  {
    name: 'lock-skips-reread',
    breaks: 'A waiter takes the lock when another waiter leaves (D165)',
    file: 'src/client/coordination/lock.ts',
    find: 'await waitUntilGone(scope.client, predecessor, callOptions);',
    replace:
      'await waitUntilGone(scope.client, predecessor, callOptions);\nif (!lease.signal.aborted) return (lock = new Lock(scope, ticket));',
    checks: [tests('processes/client/locks', 'only a waiter')],
  },
  {
    name: 'lock-txn-without-guard',
    breaks: "A former holder's transaction commits (D165)",
    file: 'src/client/coordination/lock.ts',
    find: 'new KvTransaction(this.scope, [this.guard])',
    replace: 'new KvTransaction(this.scope)',
    checks: [tests('processes/client/locks', 'owner is paused')],
  },
  {
    name: 'attempt-timeout-never-grows',
    breaks: 'A request that needs more than 2 s never succeeds, whatever its deadline',
    file: 'src/client/attempts.ts',
    find: 'this.timeoutCount += 1;',
    replace: 'this.timeoutCount += 0;',
    checks: [tests('client/attempt-timeouts')],
  },
];
