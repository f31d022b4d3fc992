/**
 * JSON that people write: every word of it counts. What is not known, said twice, or would be stored as
 * other bytes than were given is refused by name.
 */
import { UsageError } from '../output.js';

const byteOrderMark = /^\uFEFF/;
const strictUtf8 = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });

/** Bytes as text, without a byte order mark. Throws UsageError that begins with `where`. */
export function textOf(bytes: Uint8Array, where: string): string {
  const [first, second] = bytes;
  const isUtf16 = (first === 0xff && second === 0xfe) || (first === 0xfe && second === 0xff);
  if (isUtf16 || first === 0 || second === 0) {
    throw new UsageError(
      `${where} is UTF-16: save the file as UTF-8, e.g. with: iconv -f UTF-16 -t UTF-8`,
    );
  }
  try {
    return strictUtf8.decode(bytes).replace(byteOrderMark, '');
  } catch {
    const shown = Buffer.from(bytes).toString('utf8').slice(0, 80);
    throw new UsageError(
      `${where} is not UTF-8: ${shown}\n` +
        'Save the file as UTF-8, e.g. with: iconv -f WINDOWS-1252 -t UTF-8; give other bytes as base64',
    );
  }
}

/** Throws UsageError that begins with `where`, also when an object has a name twice. */
export function parseJson(text: string, where: string): unknown {
  let parsed: unknown;
  try {
    parsed = JSON.parse(text);
  } catch {
    throw new UsageError(`${where} is not JSON: ${text.slice(0, 80)}`);
  }
  const twice = repeatedName(text);
  if (twice !== undefined) throw new UsageError(`${where} has ${twice} twice`);
  return parsed;
}

/** The first name, in quotes, that one object has twice; JSON.parse would take the last of its values. */
function repeatedName(json: string): string | undefined {
  const open: Set<string>[] = [];
  for (const [token, name] of json.matchAll(
    /("[^"\\]*(?:\\.[^"\\]*)*")(?=\s*:)|"[^"\\]*(?:\\.[^"\\]*)*"|[{}]/g,
  )) {
    if (token === '{') open.push(new Set());
    else if (token === '}') open.pop();
    else if (name !== undefined) {
      const names = open.at(-1);
      if (names?.has(name)) return name;
      names?.add(name);
    }
  }
  return undefined;
}

/** Accepts the standard and the URL-safe alphabet, with or without padding and line breaks. */
function decodeBase64(coded: string): Buffer | undefined {
  const standard = coded.replace(/\s/g, '').replaceAll('-', '+').replaceAll('_', '/');
  const bytes = Buffer.from(standard, 'base64');
  // Node skips what it cannot decode, so the bytes must encode to the same text again.
  const padded = bytes.toString('base64');
  return standard === padded || standard === padded.replaceAll('=', '') ? bytes : undefined;
}

/** The fields of one JSON object. Each method throws UsageError that names the field. */
export class JsonFields {
  private readonly fields: Readonly<Record<string, unknown>>;
  private readonly where: string;

  /** Throws UsageError for a field that is not among `known`. */
  constructor(value: unknown, where: string, known: readonly string[]) {
    if (typeof value !== 'object' || value === null || Array.isArray(value))
      throw new UsageError(`${where} must be an object, got ${JSON.stringify(value)}`);
    const stranger = Object.keys(value).find((name) => !known.includes(name));
    if (stranger !== undefined)
      throw new UsageError(
        `${where} has a field "${stranger}", which is unknown here: use ${known.join(', ')}`,
      );
    this.fields = { ...value };
    this.where = where;
  }

  has(name: string): boolean {
    return this.fields[name] !== undefined;
  }

  /** The object under this name. */
  inner(name: string, known: readonly string[]): JsonFields {
    return new JsonFields(this.fields[name], `"${name}"`, known);
  }

  /** From `name` (text) or `name_base64`; undefined without both. */
  optionalBytes(name: string): Uint8Array | undefined {
    const [text, coded] = [this.fields[name], this.fields[`${name}_base64`]];
    if (text === undefined && coded === undefined) return undefined;
    if (text !== undefined && coded !== undefined)
      throw new UsageError(`${this.where} has both "${name}" and "${name}_base64": use one`);
    if (typeof text === 'string') {
      // Half a surrogate pair has no UTF-8 form.
      if (/\p{Surrogate}/u.test(text))
        throw new UsageError(
          `${this.where}: "${name}" has half a surrogate pair, which is not valid text: use "${name}_base64"`,
        );
      return Buffer.from(text, 'utf8');
    }
    if (typeof coded === 'string') {
      const bytes = decodeBase64(coded);
      if (bytes !== undefined) return bytes;
      throw new UsageError(
        `${this.where}: "${name}_base64" is not base64 (RFC 4648): ${coded.slice(0, 80)}`,
      );
    }
    const [field, given] = text === undefined ? [`${name}_base64`, coded] : [name, text];
    throw new UsageError(`${this.where}: "${field}" must be text, got ${JSON.stringify(given)}`);
  }

  bytes(name: string): Uint8Array {
    const found = this.optionalBytes(name);
    if (found !== undefined) return found;
    throw new UsageError(`${this.where} has no "${name}" (text) nor "${name}_base64"`);
  }

  integer(name: string, min: number): number | undefined {
    const value = this.fields[name];
    if (value === undefined || (Number.isSafeInteger(value) && Number(value) >= min))
      return value === undefined ? undefined : Number(value);
    throw new UsageError(
      `${this.where}: "${name}" must be an integer of at least ${min}, got ${JSON.stringify(value)}`,
    );
  }

  boolean(name: string): boolean | undefined {
    const value = this.fields[name];
    if (value === undefined || typeof value === 'boolean') return value;
    throw new UsageError(
      `${this.where}: "${name}" must be true or false, got ${JSON.stringify(value)}`,
    );
  }

  /** Empty when it is missing. */
  list(name: string): readonly unknown[] {
    const value = this.fields[name] ?? [];
    if (Array.isArray(value)) return value;
    throw new UsageError(`${this.where}: "${name}" must be a list, got ${JSON.stringify(value)}`);
  }
}
