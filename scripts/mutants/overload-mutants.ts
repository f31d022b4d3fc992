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
];
