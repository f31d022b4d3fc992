/**
 * A cache of decoded HPACK literals, shared by all connections. Clients built on nghttp2 resend the
 * path with every request, and matching its bytes is faster than decoding and validating it again.
 * Connections also share the cached fields in their dynamic tables, so that the headers of a
 * thousand clients stay in the CPU cache.
 */
import { newField, type HeaderField } from './hpack-table.js';

export const cachedValuesMax = 16;
const cachedValueBytesMax = 128;

export interface CachedLiteral {
  /** The encoded value, including its length prefix. */
  readonly bytes: Uint8Array;
  readonly field: HeaderField;
}

/** Holds the latest values of one header. */
export class LiteralCache {
  private readonly name: string;
  private readonly literals: CachedLiteral[] = [];

  constructor(name: string) {
    this.name = name;
  }

  /** Returns the literal whose encoding starts at `offset` in `block`, if it is cached. */
  find(block: Uint8Array, offset: number): CachedLiteral | undefined {
    for (const literal of this.literals) {
      const { bytes } = literal;
      let same = 0;
      while (same < bytes.length && bytes[same] === block[offset + same]) same++;
      if (same === bytes.length) return literal;
    }
    return undefined;
  }

  /** Returns the field for `value`, and caches it with a copy of its encoding unless that is long. */
  add(encoded: Uint8Array, value: string): HeaderField {
    const field = newField(this.name, value);
    if (encoded.length > cachedValueBytesMax) return field;
    if (this.literals.push({ bytes: new Uint8Array(encoded), field }) > cachedValuesMax)
      this.literals.shift();
    return field;
  }
}

/** The caches by header name. Never add a secret header, because `find` is not constant-time. */
export const literalCaches: ReadonlyMap<string, LiteralCache> = new Map(
  [
    ':authority',
    ':path',
    'accept-encoding',
    'content-length',
    'content-type',
    'grpc-accept-encoding',
    'te',
    'user-agent',
  ].map((name) => [name, new LiteralCache(name)]),
);
