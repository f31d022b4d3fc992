/** Mutants that let one Lua script affect another. */
import { tests, type Mutant } from './mutant.js';

export const scriptMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'scripts-share-libraries',
    breaks: 'A script changes a library for the scripts of all users',
    file: 'src/resp/scripts/lua-prelude.ts',
    find: 'globals[name] = makeProxy({}, _G[name])',
    replace: 'globals[name] = _G[name]',
    checks: [tests('resp/scripts/lua-isolation', 'D64')],
  },
  {
    name: 'replay-repeats-commands',
    breaks: 'A script that is replayed in the worker thread runs its commands twice',
    file: 'src/resp/scripts/lua.ts',
    find: 'return recorded.reply;',
    replace: 'return this.host(name, values);',
    checks: [tests('resp/scripts/lua-isolation', 'D65')],
  },
];
