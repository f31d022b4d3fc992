/** Mutants of the fast paths for keys with a TTL and for forwarded scripts. */
import { tests, type Mutant } from './mutant.js';

export const fastPathMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'put-resent-without-session',
    breaks: 'A forwarded SET with a TTL overwrites a later value after its reply was lost (D270)',
    file: 'src/resp/store/put-sessions.ts',
    find: '...write }, onResult);',
    replace: 'operation, session: undefined }, onResult);',
    checks: [tests('resp/execution/forwarded-commands', 'D270')],
  },
  {
    name: 'missing-script-not-requested',
    breaks: 'A leader runs half of a transaction whose script it lacks (D271)',
    file: 'src/resp/execution/forwarded-scripts.ts',
    find: 'if (inlined === argv) return undefined;',
    replace: '',
    checks: [tests('resp/execution/forwarded-commands', 'D271')],
  },
];
