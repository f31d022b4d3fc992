/**
 * Mutants that give a client without valid credentials too much: unlimited connections, unlimited
 * memory, or access after its certificate has expired.
 */
import { tests, type Mutant } from './mutant.js';

const connectionBudgetTests = tests('auth/connection-budget');
const redisAdmissionTests = tests('resp/connection/admission');

export const admissionMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'connections-without-a-budget',
    breaks: 'Idle connections take all file descriptors (D76)',
    file: 'src/auth/connection-budget.ts',
    find: 'this.accepted.size > this.connectionsMax || hasTooManyAnonymous',
    replace: 'hasTooManyAnonymous',
    checks: [connectionBudgetTests],
  },
  {
    name: 'large-command-before-the-login',
    breaks: 'A node buffers megabytes of a command from an unauthenticated Redis client (D77)',
    file: 'src/resp/connection/admission.ts',
    find: 'bytes > preAuthCommandBytesMax',
    replace: 'bytes > 1024 * preAuthCommandBytesMax',
    checks: [redisAdmissionTests],
  },
  {
    name: 'certificate-never-expires',
    breaks: 'An expired certificate keeps its access on an open connection (D78)',
    file: 'src/auth/access.ts',
    find: 'this.getUserPermissions(user), expiresAtMs }',
    replace: 'this.getUserPermissions(user), expiresAtMs: Infinity }',
    checks: [redisAdmissionTests],
  },
];
