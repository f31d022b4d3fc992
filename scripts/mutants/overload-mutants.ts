/** Mutants of the rules for slow commands and overload. */
import { tests, type Mutant } from './mutant.js';

export const overloadMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'long-attempt-uses-retry-window',
    breaks: 'A command that has waited behind a large commit gets no retry window (D300)',
    file: 'src/router/retry-window.ts',
    find: 'slotWaitMsMax + 2000',
    replace: 'slotWaitMsMax + 60_000',
    checks: [tests('router/slow-commands')],
  },
  {
    name: 'slow-command-is-clusterdown',
    breaks: 'A slow command fails as if its shard had no leader (D301)',
    file: 'src/router/command-deadline.ts',
    find: 'const hasLeader = this.wait.hasLeader();',
    replace: 'const hasLeader = false;',
    checks: [tests('router/slow-commands')],
  },
  {
    name: 'tick-starts-all-requests',
    breaks: 'A burst of requests blocks the event loop (D302)',
    file: 'src/router/admission/admission-queue.ts',
    find: 'if (this.tickCost >= tickCostMax) return false;',
    replace: '',
    checks: [tests('router/admission-queue')],
  },
  {
    name: 'burst-is-shed',
    breaks: 'A short burst is refused as overload (D303)',
    file: 'src/router/admission/admission-queue.ts',
    find: 'standingMsMin = 1000',
    replace: 'standingMsMin = 0',
    checks: [tests('router/admission-queue')],
  },
  {
    name: 'renewal-is-shed',
    breaks: 'An overloaded node refuses lease renewals (D304)',
    file: 'src/api/grpc/unary-call.ts',
    find: 'rpc.grant,',
    replace: 'rpc.grant, rpc.renew,',
    checks: [tests('api/grpc/overload')],
  },
  {
    name: 'renewal-has-no-room',
    breaks: 'A backlog of writes leaves no room for lease renewals (D304)',
    file: 'src/shard/writes/shard-writes.ts',
    find: ' && !writes.every(isRenewal)',
    replace: '',
    checks: [tests('resp/execution/backlog')],
  },
  {
    name: 'lock-waits-block-connection',
    breaks: 'Calls that wait for a lock block the other calls of their connection (D305)',
    file: 'src/api/grpc/reply-flow.ts',
    find: '(this.runningLargeCalls - this.parkedCalls)',
    replace: 'this.runningLargeCalls',
    checks: [tests('api/grpc/overload')],
  },
  {
    name: 'heartbeat-waits-for-appends',
    breaks: 'Heartbeats wait behind all appends to a peer (R80)',
    file: 'src/transport/outgoing-connection.ts',
    find: 'congestedBytes = MiB',
    replace: 'congestedBytes = 32 * MiB',
    checks: [tests('transport/tcp-transport')],
  },
];
