/** Commands that are one operation of the log: they need no plan. */
import type { WriteOperation } from '../shard/apply/command.js';
import { parseLong } from './arguments.js';
import type { Words } from './slot-work.js';

const condition = { kind: 'none' } as const;

/** The sign of what a command adds to a counter. */
const signs: ReadonlyMap<string, 1 | -1> = new Map([
  ['incr', 1],
  ['incrby', 1],
  ['decr', -1],
  ['decrby', -1],
]);

/** Undefined: this form of the command is planned. */
export function operationOf(name: string, words: Words): WriteOperation | undefined {
  const key = words[1];
  const value = words[2];
  if (key === undefined) return undefined;
  if ((name === 'set' || name === 'mset') && value !== undefined && words.length === 3)
    return { kind: 'put', key, value, ttlMs: 0, condition, returnPrevious: false };
  const sign = signs.get(name);
  if (sign === undefined) return undefined;
  const delta = sign * Number(value === undefined ? 1 : parseLong(value.toString('latin1')));
  // Beyond 2^53 a number is rounded. The plan has the error for what is none.
  return Number.isSafeInteger(delta) ? { kind: 'increment', key, delta, ttlMs: 0 } : undefined;
}
