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
    name: 'script-repeats-on-same-keyspace',
    breaks: 'A script that moves to a worker thread takes effect twice',
    file: 'src/resp/scripts/lua.ts',
    find: 'this.hasCalled = true;',
    replace: '',
    checks: [tests('resp/scripts/script-restarts', 'D65')],
  },
  {
    name: 'script-restarts-forever',
    breaks: 'Scripts that ruin the interpreter keep another one from ever finishing',
    file: 'src/resp/scripts/lua.ts',
    find: 'count: restarts.count + 1',
    replace: 'count: restarts.count',
    checks: [tests('resp/scripts/lua-isolation', 'D951')],
  },
  {
    name: 'script-call-skips-permission',
    breaks: 'A script writes a key that its user may only read',
    file: 'src/resp/commands/scripting/script-calls.ts',
    find: 'if (permissions !== allPermissions)',
    replace: 'if (permissions !== allPermissions && callee.isRead)',
    checks: [tests('resp/scripts/script-restarts', 'D111')],
  },
  {
    name: 'lua-table-lacks-write-barrier',
    breaks: "Lua's collector frees the elements of a reply",
    file: 'src/resp/scripts/lua-machine.ts',
    find: 'slot === undefined || isBlack',
    replace: 'slot === undefined',
    checks: [tests('resp/scripts/lua-bridge', 'collector passes')],
  },
  {
    name: 'any-user-evicts-scripts',
    breaks: "A user who may not flush scripts evicts another user's loaded script",
    file: 'src/resp/peers/script-replicator.ts',
    find: 'mayEvict || this.loaded',
    replace: 'mayEvict || hash.length > 0 || this.loaded',
    checks: [tests('resp/peers/script-replicator', 'are evicted only by')],
  },
  {
    name: 'flushed-script-returns',
    breaks: 'A node that has missed SCRIPT FLUSH brings the scripts back',
    file: 'src/resp/scripts/loaded-scripts.ts',
    find: '(known?.loadedAt ?? this.flushedAt)',
    replace: '(known?.loadedAt ?? 0)',
    checks: [tests('resp/peers/script-replicator', 'D620')],
  },
  {
    name: 'script-load-trusts-its-clock',
    breaks: 'A script is lost because an earlier flush has a later time',
    file: 'src/resp/peers/script-replicator.ts',
    find: 'attempt < 2',
    replace: 'attempt < 1',
    checks: [tests('resp/peers/script-replicator', 'D621')],
  },
];
