import {
  LuaInterpreter,
  LuaRun,
  suspended,
  type LuaResult,
} from '../../../src/resp/scripts/lua-interpreter.js';
import { copiedValueBytesMax } from '../../../src/resp/scripts/lua-values.js';

/** Returns a script's number or string, the text of its error, or else its reply. */
export function toPlainValue(result: LuaResult): unknown {
  if (result.kind === 'error') return result.text;
  const reply = result.value;
  if (reply.kind === 'bulk') return Buffer.from(reply.value).toString('latin1');
  return reply.kind === 'integer' ? reply.value : reply;
}

function handleCall(): never {
  throw new Error('the script should call nothing');
}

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
  return (source, ...words) => {
    const args = words.map((word) => Buffer.from(word, 'latin1'));
    const run = new LuaRun({ source, keys: [], args, seed: 0 }, { handleCall });
    run.deadlineMs = Infinity;
    const result = interpreter.start(run);
    if (result === suspended) throw new Error('the script should not be suspended');
    return { ...result, value: toPlainValue(result) };
  };
}
