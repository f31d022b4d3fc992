/**
 * The HPACK index tables (RFC 7541, 2.3): the static table of 61 fields, and the dynamic table that
 * the peer fills.
 */

export interface HeaderField {
  readonly name: string;
  readonly value: string;
  /**
   * True if the field is valid under RFC 9113, 8.2.1. Whitespace around a value is tolerated,
   * because gRPC clients pass user metadata through unchanged and other servers accept it. The flag
   * is computed once, when the field is decoded.
   */
  readonly valid: boolean;
  /** True if the field may appear after the pseudo-headers of a request, or in its trailers. */
  readonly isRegular: boolean;
}

/** The overhead that each table entry counts in addition to its name and value (RFC 7541, 4.1). */
const entryOverheadBytes = 32;

/** A field name consists of lower-case token characters, with an optional leading colon. */
const validNamePattern = /^:?[!#$%&'*+\-.^_`|~0-9a-z]+$/;
/** A field value may contain no control characters except tabs. */
const validValuePattern = /^[\t !-~\x80-\xff]*$/;
/** A pseudo-header value must also not start or end with whitespace. */
const validPseudoValuePattern = /^(?:[!-~\x80-\xff](?:[\t !-~\x80-\xff]*[!-~\x80-\xff])?)?$/;
const colonCharCode = 0x3a;
/** The connection-specific HTTP/1.1 headers that HTTP/2 forbids (RFC 9113, 8.2.2). */
const forbiddenHeaderNames: ReadonlySet<string> = new Set([
  'connection',
  'proxy-connection',
  'keep-alive',
  'transfer-encoding',
  'upgrade',
]);

const staticTableText = `:authority|:method=GET|:method=POST|:path=/|:path=/index.html|:scheme=http|
:scheme=https|:status=200|:status=204|:status=206|:status=304|:status=400|:status=404|:status=500|
accept-charset|accept-encoding=gzip, deflate|accept-language|accept-ranges|accept|
access-control-allow-origin|age|allow|authorization|cache-control|content-disposition|
content-encoding|content-language|content-length|content-location|content-range|content-type|cookie|
date|etag|expect|expires|from|host|if-match|if-modified-since|if-none-match|if-range|
if-unmodified-since|last-modified|link|location|max-forwards|proxy-authenticate|
proxy-authorization|range|referer|refresh|retry-after|server|set-cookie|strict-transport-security|
transfer-encoding|user-agent|vary|via|www-authenticate`;

/** The HPACK static table. HPACK index 1 is at array index 0. */
export const staticFields: readonly HeaderField[] = staticTableText.split('|').map((entry) => {
  const text = entry.trim();
  const at = text.indexOf('=');
  return at === -1 ? newField(text, '') : newField(text.slice(0, at), text.slice(at + 1));
});

export function newField(name: string, value: string): HeaderField {
  const isPseudo = name.charCodeAt(0) === colonCharCode;
  const valid =
    validNamePattern.test(name) &&
    (isPseudo ? validPseudoValuePattern : validValuePattern).test(value);
  const isAllowed =
    name === 'te' ? value.toLowerCase() === 'trailers' : !forbiddenHeaderNames.has(name);
  return { name, value, valid, isRegular: valid && !isPseudo && isAllowed };
}

export function fieldBytes(field: HeaderField): number {
  return field.name.length + field.value.length + entryOverheadBytes;
}

/** The HPACK dynamic table, a size-limited FIFO of header fields that is indexed newest first. */
export class DynamicTable {
  /** The entries, oldest first. Those before `oldestIndex` have been evicted. */
  private entries: HeaderField[] = [];
  private oldestIndex = 0;
  private usedBytes = 0;
  private limitBytes: number;

  constructor(limitBytes: number) {
    this.limitBytes = limitBytes;
  }

  get bytes(): number {
    return this.usedBytes;
  }

  /** Returns the entry at `index`, where 0 is the newest. */
  at(index: number): HeaderField | undefined {
    const at = this.entries.length - 1 - index;
    return at < this.oldestIndex ? undefined : this.entries[at];
  }

  resize(limitBytes: number): void {
    this.limitBytes = limitBytes;
    this.evict(0);
  }

  /**
   * Adds a field and evicts old entries as needed. A field larger than the table empties it, which
   * is not an error (RFC 7541, 4.4).
   */
  add(field: HeaderField): void {
    const bytes = fieldBytes(field);
    this.evict(bytes);
    if (bytes > this.limitBytes) return;
    this.entries.push(field);
    this.usedBytes += bytes;
  }

  /** Evicts the oldest entries until `moreBytes` fit or the table is empty. */
  private evict(moreBytes: number): void {
    while (this.usedBytes + moreBytes > this.limitBytes) {
      const oldest = this.entries[this.oldestIndex];
      if (oldest === undefined) break;
      this.oldestIndex += 1;
      this.usedBytes -= fieldBytes(oldest);
    }
    // Compact the array only when half of it is evicted, so that eviction takes amortized constant
    // time.
    if (this.oldestIndex * 2 > this.entries.length) {
      this.entries = this.entries.slice(this.oldestIndex);
      this.oldestIndex = 0;
    }
  }
}
