/** Mutants of the support for the retries and health checks of gRPC libraries. */
import { tests, type Mutant } from './mutant.js';

const checks = [tests('api/grpc/retries')];

export const retryMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'retried-write-not-applied',
    breaks: 'A retried write is reported as not applied (D400)',
    file: 'src/api/grpc/retried-call.ts',
    find: "{ ...error.fields, outcome: 'unknown' }",
    replace: 'error.fields',
    checks,
  },
  {
    name: 'unsafe-retry-served',
    breaks: 'A retried write without a session is applied twice (D401)',
    file: 'src/api/services/kv-service.ts',
    find: "if (operation.kind !== 'transaction') return true;",
    replace: "if (operation.kind !== 'transaction') return false;",
    checks: [tests('processes/client/one-shot-sessions')],
  },
  {
    name: 'retried-pipeline-served',
    breaks: 'A retried Pipeline applies a write without a session twice (D920)',
    file: 'src/api/grpc/stream-handlers.ts',
    find: 'call.attempt.previousAttempts > 0',
    replace: 'call.attempt.previousAttempts < 0',
    checks: [tests('processes/client/one-shot-sessions', 'D920')],
  },
  {
    name: 'full-disk-retried',
    breaks: 'gRPC libraries retry a write to a full disk (D402)',
    file: 'src/wire/status.ts',
    find: "if (code === 'KV_DISK_FULL') return -1;",
    replace: "if (code === 'KV_DISK_FULL') return undefined;",
    checks,
  },
  {
    name: 'unhealthy-node-keeps-calls',
    breaks: 'Calls keep waiting at a node that has become unhealthy (D403)',
    file: 'src/api/grpc/grpc-port.ts',
    find: 'call.abandon(message);',
    replace: 'void message;',
    checks,
  },
  {
    name: 'first-health-watch-limited',
    breaks: "A connection's only health watch is refused (D404)",
    file: 'src/api/grpc/grpc-js/health-watches.ts',
    find: '!this.connections.has(call.flow);',
    replace: 'this.connections.size === 0;',
    checks,
  },
  {
    name: 'one-shot-session-buffered',
    breaks: 'One-shot sessions fill the session buffer (D405)',
    file: 'src/shard/writes/shard-writes.ts',
    find: 'first.session.firstUnacknowledged === 0',
    replace: 'first.session.firstUnacknowledged < 0',
    checks: [tests('shard/apply/sessions/session-buffer')],
  },
];
