/**
 * Carries Lua values between threads. `postMessage` copies a table in one step, which takes about a
 * second for a million elements. So a value is flattened into tokens, breadth first, and these are
 * serialized in chunks. For example, `{ 'a' }` becomes the tokens `[1]`, `1` and `'a'`.
 */
import { deserialize, serialize } from 'node:v8';
import { MiB } from '../../runtime/bytes.js';
import { isTable, type LuaTable, type LuaValue } from './lua-values.js';

/** An array stands for a table, and holds the number of its entries. */
type Token = Exclude<LuaValue, LuaTable> | [size: number];

export interface PackedValue {
  readonly chunks: readonly Uint8Array[];
  /** The tokens after the last full chunk. Most values are small, and have all their tokens here. */
  readonly rest: readonly Token[];
}

/** A computation that yields after each chunk, so that the main thread can pause there. */
export type Steps<T> = Generator<void, T>;

const tokensPerChunk = 8192;

export function* packValue(root: LuaValue): Steps<PackedValue> {
  const chunks: Uint8Array[] = [];
  const rest: Token[] = [];
  const tables: LuaTable[] = [];
  const add = (value: LuaValue): void => {
    if (isTable(value)) tables.push(value);
    rest.push(isTable(value) ? [value.size] : value);
  };
  // Creating a long string and posting it to a thread each copy it, so they take separate steps.
  if (typeof root === 'string' && root.length >= MiB) yield;
  add(root);
  for (const table of tables)
    for (const [key, value] of table) {
      add(key);
      add(value);
      if (rest.length < tokensPerChunk) continue;
      chunks.push(serialize(rest.splice(0)));
      yield;
    }
  return { chunks, rest };
}

export function* unpackValue({ chunks, rest }: PackedValue): Steps<LuaValue> {
  const tables: (readonly [table: Map<LuaValue, LuaValue>, size: number])[] = [];
  let tokens: readonly Token[] = [];
  let [chunkIndex, at] = [0, 0];
  const read = (): LuaValue => {
    if (at === tokens.length) {
      const chunk = chunks[chunkIndex++];
      [tokens, at] = [chunk === undefined ? rest : (deserialize(chunk) as Token[]), 0];
    }
    const token = tokens[at++];
    if (!Array.isArray(token)) return token;
    const table = new Map<LuaValue, LuaValue>();
    tables.push([table, token[0]]);
    return table;
  };
  const root = read();
  for (const [table, size] of tables)
    for (let n = 0; n < size; n++) {
      if (at === tokens.length) yield;
      table.set(read(), read());
    }
  return root;
}
