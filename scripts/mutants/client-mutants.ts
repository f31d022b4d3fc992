/** Mutants that change what the reply to a write tells the client. */
import { tests, type Mutant } from './mutant.js';

export const clientMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'rejected-write-called-applied',
    breaks:
      'A retried compare-and-set that failed against a large value is reported as applied (D62)',
    file: 'src/shard/apply/sessions/sessions.ts',
    find: 'succeeded: applied, hasWritten: applied',
    replace: 'succeeded: true, hasWritten: true',
    checks: [tests('shard/sessions', 'D62')],
  },
  {
    name: 'writer-sees-the-key',
    breaks: 'A write-only user who asks for the log time also learns the revision of a key (D63)',
    file: 'src/api/services/kv-service.ts',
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
    name: 'renewal-ignores-mixed-reply',
    breaks: 'A lease is not renewed at another node if other leases of its request succeed (D200)',
    file: 'src/client/coordination/renewal.ts',
    find: 'if (failed.length === 0) return',
    replace: 'if (failed.length < leases.length) return',
    checks: [tests('client/renewal', 'D200')],
  },
  {
    name: 'detached-value-names-lease',
    breaks: 'A key that EXPIRE has detached still names its lease, so dumps omit it (D202)',
    file: 'src/shard/apply/commands/apply-mutation.ts',
    find: ', lease: undefined }',
    replace: ' }',
    checks: [tests('shard/expiry/leases/leased-values', 'D202')],
  },
  {
    name: 'revocation-tried-once',
    breaks: 'A lock that is released in an outage blocks others for a whole TTL (D201)',
    file: 'src/client/coordination/lease.ts',
    find: 'if (maySucceedLater(error))',
    replace: 'if (!maySucceedLater(error))',
    checks: [tests('client/lease', 'D201')],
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
    name: 'lock-ignores-own-key',
    breaks: 'A waiter whose lease has ended takes the lock (D165)',
    file: 'src/client/coordination/lock.ts',
    find: 'if (!isQueued) throw',
    replace: 'if (!isQueued && ticket.revision === 0) throw',
    checks: [tests('processes/client/locks', 'only a waiter')],
  },
  {
    name: 'slow-attempt-gets-no-retry',
    breaks: 'A slow command fails after a leadership transfer, although the next leader is ready',
    file: 'src/router/retry-window.ts',
    find: 'const graceMsMax = 1500;',
    replace: 'const graceMsMax = 0;',
    checks: [tests('router/forwarding')],
  },
];
