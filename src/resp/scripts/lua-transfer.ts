/**
 * Carries replies between threads. `postMessage` copies an array in one step, which takes about a
 * second for a million elements. So a reply is flattened into tokens, breadth first, and these are
 * serialized in chunks. For example, an array with one bulk string becomes `['array', 1]` and `'a'`.
 *
 * Bytes travel as strings, because a Buffer would take the whole of its ArrayBuffer with it.
 */
import { deserialize, serialize } from 'node:v8';
import { MiB, toMapKey } from '../../runtime/bytes.js';
import type { AggregateReply, Reply } from '../protocol/reply.js';

type AggregateToken = [kind: AggregateReply['kind'], size: number, isNested?: boolean];
/** A string stands for a bulk string, and a number for an integer. */
type Token = string | number | AggregateToken | Reply;

export interface PackedReply {
  readonly chunks: readonly Uint8Array[];
  /** The tokens after the last full chunk. Most replies are small, and have all their tokens here. */
  readonly rest: readonly Token[];
}

/** A computation that yields after each chunk, so that the main thread can pause there. */
export type Steps<T> = Generator<void, T>;

const tokensPerChunk = 8192;

export const toBytes = (text: string): Buffer => Buffer.from(text, 'latin1');

export function* packReply(root: Reply): Steps<PackedReply> {
  const chunks: Uint8Array[] = [];
  const rest: Token[] = [];
  const unpacked: Iterable<Reply>[] = [[root]];
  const toToken = (reply: Reply): Token => {
    if (reply.kind === 'bulk') return toMapKey(reply.value);
    if (reply.kind === 'integer' && typeof reply.value === 'number') return reply.value;
    if (reply.kind === 'array' || reply.kind === 'set') {
      unpacked.push(reply.items);
      return [reply.kind, reply.items.length];
    }
    if (reply.kind !== 'map' && reply.kind !== 'pairs') return reply;
    unpacked.push(flattenLazily(reply.entries));
    return [reply.kind, reply.entries.length, reply.kind === 'map' && reply.isNested === true];
  };
  for (const replies of unpacked)
    for (const reply of replies) {
      if (rest.push(toToken(reply)) < tokensPerChunk) continue;
      chunks.push(serialize(rest.splice(0)));
      yield;
    }
  // Creating a long string and posting it to a thread each copy it, so they take separate steps.
  if (root.kind === 'bulk' && root.value.length >= MiB) yield;
  return { chunks, rest };
}

function* flattenLazily(pairs: readonly (readonly Reply[])[]): Iterable<Reply> {
  for (const pair of pairs) yield* pair;
}

export function* unpackReply({ chunks, rest }: PackedReply): Steps<Reply> {
  /** Each function reads one item of an aggregate, and must be called `size` times. */
  const unfilled: (readonly [readItem: () => unknown, size: number])[] = [];
  let tokens: readonly Token[] = [];
  let [chunkIndex, at] = [0, 0];
  const read = (): Reply => {
    if (at === tokens.length) {
      const chunk = chunks[chunkIndex++];
      [tokens, at] = [chunk === undefined ? rest : (deserialize(chunk) as Token[]), 0];
    }
    const token = tokens[at++];
    if (token === undefined) throw new RangeError('a packed reply lacks a token');
    if (typeof token === 'string') return { kind: 'bulk', value: toBytes(token) };
    if (typeof token === 'number') return { kind: 'integer', value: token };
    if (!Array.isArray(token)) return token;
    const [kind, size, isNested] = token;
    if (kind === 'array' || kind === 'set') {
      const items: Reply[] = [];
      unfilled.push([() => items.push(read()), size]);
      return { kind, items };
    }
    const entries: (readonly [Reply, Reply])[] = [];
    unfilled.push([() => entries.push([read(), read()]), size]);
    return isNested === true ? { kind: 'map', entries, isNested } : { kind, entries };
  };
  const root = read();
  let pausedAtChunk = chunkIndex;
  for (const [readItem, size] of unfilled)
    for (let n = 0; n < size; n++) {
      readItem();
      if (chunkIndex === pausedAtChunk) continue;
      pausedAtChunk = chunkIndex;
      yield;
    }
  return root;
}
