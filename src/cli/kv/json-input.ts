/**
 * Strict parsing of JSON that users write. Unknown fields, duplicate fields, and text that cannot
 * be stored byte for byte are rejected with an error that names the field.
 */
import { UsageError } from '../output.js';

const byteOrderMark = /^\uFEFF/;
const strictUtf8 = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });

/**
 * Decodes UTF-8 and strips a byte order mark. Throws a UsageError that starts with `where` for
 * other encodings.
 */
export function decodeUtf8(bytes: Uint8Array, where: string): string {
  const [first, second] = bytes;
  if (first === 0x1f && second === 0x8b)
    throw new UsageError(`${where} is compressed with gzip: pipe the file through zcat`);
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

/**
 * Parses JSON. Throws a UsageError that starts with `where` if the text is invalid or an object has
 * a duplicate field. `advice` follows the message about invalid text.
 */
export function parseJson(text: string, where: string, advice = ''): unknown {
  let parsed: unknown;
  try {
    parsed = JSON.parse(text);
  } catch {
    throw new UsageError(`${where} is not JSON: ${text.slice(0, 80)}${advice}`);
  }
  const duplicate = findDuplicateField(text);
  if (duplicate !== undefined) throw new UsageError(`${where} has ${duplicate} twice`);
  return parsed;
}

/**
 * Returns the first duplicate field name of any object, with its quotes. JSON.parse would silently
 * keep the last value.
 */
function findDuplicateField(json: string): string | undefined {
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

/**
 * Decodes standard or URL-safe base64, with or without padding and line breaks. Returns undefined
 * for invalid input.
 */
function decodeBase64(encoded: string): Buffer | undefined {
  const standard = encoded.replace(/\s/g, '').replaceAll('-', '+').replaceAll('_', '/');
  const bytes = Buffer.from(standard, 'base64');
  // Node silently skips invalid characters, so the input is validated by encoding the bytes again.
  const padded = bytes.toString('base64');
  return standard === padded || standard === padded.replaceAll('=', '') ? bytes : undefined;
}

/**
 * Gives typed access to the fields of a JSON object. A field of the wrong type causes a UsageError
 * that names it.
 */
export class JsonFields {
  private readonly fields: Readonly<Record<string, unknown>>;
  private readonly errorLocation: string;

  /** Throws UsageError for a field that is not among `known`. */
  constructor(value: unknown, where: string, known: readonly string[]) {
    if (typeof value !== 'object' || value === null || Array.isArray(value))
      throw new UsageError(`${where} must be an object, got ${JSON.stringify(value)}`);
    const unknownField = Object.keys(value).find((name) => !known.includes(name));
    if (unknownField !== undefined)
      throw new UsageError(
        `${where} has a field "${unknownField}", which is unknown here: use ${known.join(', ')}`,
      );
    this.fields = { ...value };
    this.errorLocation = where;
  }

  has(name: string): boolean {
    return this.fields[name] !== undefined;
  }

  /** Reads a list of integers that are at least 0. Returns an empty list if the field is absent. */
  optionalIntegerList(name: string): readonly number[] {
    const list = this.list(name);
    const isValid = (each: unknown): each is number =>
      Number.isSafeInteger(each) && Number(each) >= 0;
    if (list.every(isValid)) return list;
    throw new UsageError(
      `${this.errorLocation}: "${name}" must be a list of integers of at least 0`,
    );
  }

  /** Returns the nested object in the field `name`, which may only have the `known` fields. */
  nestedObject(name: string, known: readonly string[]): JsonFields {
    return new JsonFields(this.fields[name], `"${name}"`, known);
  }

  /**
   * Reads bytes from the text field `name` or from `name_base64`. Returns undefined if both are
   * absent.
   */
  optionalBytes(name: string): Uint8Array | undefined {
    const [text, encoded] = [this.fields[name], this.fields[`${name}_base64`]];
    if (text === undefined && encoded === undefined) return undefined;
    if (text !== undefined && encoded !== undefined)
      throw new UsageError(
        `${this.errorLocation} has both "${name}" and "${name}_base64": use one`,
      );
    if (typeof text === 'string') {
      // A lone surrogate cannot be encoded as UTF-8.
      if (/\p{Surrogate}/u.test(text))
        throw new UsageError(
          `${this.errorLocation}: "${name}" has half a surrogate pair, which is not valid text: use "${name}_base64"`,
        );
      return Buffer.from(text, 'utf8');
    }
    if (typeof encoded === 'string') {
      const bytes = decodeBase64(encoded);
      if (bytes !== undefined) return bytes;
      throw new UsageError(
        `${this.errorLocation}: "${name}_base64" is not base64 (RFC 4648): ${encoded.slice(0, 80)}`,
      );
    }
    const [field, given] = text === undefined ? [`${name}_base64`, encoded] : [name, text];
    throw new UsageError(
      `${this.errorLocation}: "${field}" must be text, got ${JSON.stringify(given)}`,
    );
  }

  requiredBytes(name: string): Uint8Array {
    const found = this.optionalBytes(name);
    if (found !== undefined) return found;
    throw new UsageError(`${this.errorLocation} has no "${name}" (text) nor "${name}_base64"`);
  }

  optionalInteger(name: string, min: number): number | undefined {
    const value = this.fields[name];
    if (value === undefined || (Number.isSafeInteger(value) && Number(value) >= min))
      return value === undefined ? undefined : Number(value);
    throw new UsageError(
      `${this.errorLocation}: "${name}" must be an integer of at least ${min}, got ${JSON.stringify(value)}`,
    );
  }

  optionalBoolean(name: string): boolean | undefined {
    const value = this.fields[name];
    if (value === undefined || typeof value === 'boolean') return value;
    throw new UsageError(
      `${this.errorLocation}: "${name}" must be true or false, got ${JSON.stringify(value)}`,
    );
  }

  /** Returns the array in the field `name`, or an empty array if the field is absent. */
  list(name: string): readonly unknown[] {
    const value = this.fields[name] ?? [];
    if (Array.isArray(value)) return value;
    throw new UsageError(
      `${this.errorLocation}: "${name}" must be a list, got ${JSON.stringify(value)}`,
    );
  }
}
