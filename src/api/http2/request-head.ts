/**
 * Validates the header fields of an HTTP/2 request, and extracts its method and path (RFC 9113, 8.2
 * and 8.3).
 */
import type { HeaderField } from './hpack-table.js';

export interface RequestHead {
  readonly method: string;
  readonly path: string;
  /** All header fields in the order received, with the pseudo-headers first. */
  readonly fields: readonly HeaderField[];
  /** The value of `content-length`, if the client sent it. */
  readonly contentLength: number | undefined;
}

const colonCharCode = 0x3a;

/**
 * Parses a request's header fields. Returns undefined for a malformed request, which the caller
 * treats as a stream error.
 */
export function parseRequestHead(fields: readonly HeaderField[]): RequestHead | undefined {
  let method: string | undefined;
  let path: string | undefined;
  let scheme: string | undefined;
  let authority: string | undefined;
  let contentLength: number | undefined;
  let at = 0;
  for (; at < fields.length; at++) {
    const { name, value, valid } = fields[at] ?? emptyInvalidField;
    if (name.charCodeAt(0) !== colonCharCode) break;
    // Each pseudo-header may appear only once, and unknown ones are not allowed.
    if (!valid) return undefined;
    if (name === ':method' && method === undefined) method = value;
    else if (name === ':path' && path === undefined) path = value;
    else if (name === ':scheme' && scheme === undefined) scheme = value;
    else if (name === ':authority' && authority === undefined) authority = value;
    else return undefined;
  }
  if (!method || !path || !scheme) return undefined;
  for (; at < fields.length; at++) {
    const field = fields[at] ?? emptyInvalidField;
    if (!field.isRegular) return undefined;
    if (field.name === 'content-length') {
      if (contentLength !== undefined || !/^\d{1,15}$/.test(field.value)) return undefined;
      contentLength = Number(field.value);
    }
  }
  return { method, path, fields, contentLength };
}

const emptyInvalidField: HeaderField = { name: '', value: '', valid: false, isRegular: false };
