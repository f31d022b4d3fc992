import { LuaInterpreter, LuaRun } from '../../../src/resp/scripts/lua-interpreter.js';
import { copiedValueBytesMax } from '../../../src/resp/scripts/lua-values.js';

/**
 * Returns a function that runs scripts in one interpreter, with the limits of a worker thread except
 * for time. On a busy machine, a script that computes for a second could reach that limit.
 */
export function createUntimedLua(): (source: string, ...args: string[]) => unknown {
  const interpreter = new LuaInterpreter({
    copiedBytesMax: copiedValueBytesMax,
    libraryBytesMax: copiedValueBytesMax,
    isShared: false,
  });
  return (source, ...args) => {
    const run = new LuaRun({ source, keys: [], args, seed: 0 }, () => {
      throw new Error('the script should call nothing');
    });
    run.deadlineMs = Infinity;
    return interpreter.start(run);
  };
}
