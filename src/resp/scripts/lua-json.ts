/**
 * The `cjson` encoder and decoder, with the same results and error messages as Lua CJSON 2.1 in
 * Redis. Strings are treated as bytes, so invalid UTF-8 passes through unchanged. Unlike
 * JSON.parse, the decoder accepts control characters and C's number syntax.
 */
import {
  formatNumber,
  isTable,
  LuaAbort,
  LuaError,
  copiedValueBytesMax,
  scanNumber,
  getLuaTypeName,
  type LuaTable,
  type LuaValue,
} from './lua-values.js';

/**
 * The default `cjson` settings, which a script can change with functions such as
 * `cjson.encode_max_depth`.
 */
export const defaultJsonSettings = {
  /** If true, an excessively sparse array is encoded as an object instead of raising an error. */
  convertsSparse: false,
  /**
   * An array is excessively sparse if its length exceeds both `sparseSafe` and `sparseRatio` times
   * its number of elements.
   */
  sparseRatio: 2,
  sparseSafe: 10,
  encodeDepthMax: 1000,
  decodeDepthMax: 1000,
  /** The number of significant digits with which numbers are encoded. */
  digits: 14,
  /** This setting has no effect, because the encoder keeps no buffer. */
  keepsBuffer: true,
  encodesInvalidNumbers: false as boolean | 'null',
  decodesInvalidNumbers: true,
};
export type JsonSettings = typeof defaultJsonSettings;

/**
 * A hard limit on JSON nesting, whatever the settings say, because each level uses the JavaScript
 * stack.
 */
export const jsonDepthMax = 2000;

export function encodeJson(root: LuaValue, settings: JsonSettings, bytesMax: number): string {
  const depthMax = Math.min(settings.encodeDepthMax, jsonDepthMax);
  let elementsLeft = bytesMax / 'null,'.length;
  const encode = (value: LuaValue, depth: number): string => {
    if (value === null || value === undefined) return 'null';
    if (typeof value === 'string') return quoteJsonString(value);
    if (typeof value === 'boolean') return String(value);
    if (typeof value === 'number') return encodeNumber(value, settings);
    if (getLuaTypeName(value) !== 'table') throw serialisationError(value, 'type not supported');
    if (!isTable(value) || depth > depthMax)
      throw new LuaError(`Cannot serialise, excessive nesting (${depthMax + 1})`);
    const length = arrayLength(value, settings);
    elementsLeft -= length;
    if (elementsLeft < 0) throw new LuaAbort(`a value is over the limit of ${bytesMax} bytes`);
    const parts: string[] = [];
    for (let offset = 1; offset <= length; offset++)
      parts.push(encode(value.get(offset), depth + 1));
    if (length > 0) return `[${parts.join()}]`;
    for (const [key, element] of value) {
      if (typeof key !== 'string' && typeof key !== 'number')
        throw serialisationError(key, 'table key must be a number or string');
      const name = typeof key === 'number' ? encodeNumber(key, settings) : key;
      parts.push(`${quoteJsonString(name)}:${encode(element, depth + 1)}`);
    }
    return `{${parts.join()}}`;
  };
  return encode(root, 1);
}

function serialisationError(value: LuaValue, reason: string): LuaError {
  return new LuaError(`Cannot serialise ${getLuaTypeName(value)}: ${reason}`);
}

function encodeNumber(value: number, { encodesInvalidNumbers, digits }: JsonSettings): string {
  if (Number.isFinite(value) || encodesInvalidNumbers === true) return formatNumber(value, digits);
  if (encodesInvalidNumbers === 'null') return 'null';
  throw serialisationError(value, 'must not be NaN or Inf');
}

/** Returns a table's length as a JSON array, or 0 if the table must be encoded as an object. */
function arrayLength(table: LuaTable, settings: JsonSettings): number {
  const { sparseRatio, sparseSafe, convertsSparse } = settings;
  let length = 0;
  for (const key of table.keys()) {
    if (typeof key !== 'number' || !Number.isInteger(key) || key < 1) return 0;
    // Lua CJSON stores the length in an `int`, which a key of 2^31 or more overflows. On x86 the
    // table is then encoded as an object.
    if (key >= 2 ** 31) return 0;
    length = Math.max(length, key);
  }
  if (sparseRatio === 0 || length <= sparseSafe || length <= sparseRatio * table.size)
    return length;
  if (convertsSparse) return 0;
  throw serialisationError(table, 'excessively sparse array');
}

function quoteJsonString(text: string): string {
  if (!/[^ -~]|["/\\]/.test(text)) return `"${text}"`;
  return JSON.stringify(text).replace(/\//g, '\\/').replace(/\x7f/g, '\\u007f');
}

export function decodeJson(text: string, settings: JsonSettings, checkTime: () => void): LuaValue {
  if (text.length >= 2 && text.slice(0, 2).includes('\0'))
    throw new LuaError('JSON parser does not support UTF-16 or UTF-32');
  return new JsonDecoder(text, settings, checkTime).decode();
}

/**
 * Tokens are represented by the names that cjson's error messages show. An invalid token is
 * represented by a description of the error.
 */
const punctuationTokens: Readonly<Record<string, string>> = {
  '{': 'T_OBJ_BEGIN',
  '}': 'T_OBJ_END',
  '[': 'T_ARR_BEGIN',
  ']': 'T_ARR_END',
  ':': 'T_COLON',
  ',': 'T_COMMA',
  '\0': 'T_END',
};
const literalTokens = [
  ['true', 'T_BOOLEAN', true],
  ['false', 'T_BOOLEAN', false],
  ['null', 'T_NULL', null],
] as const;
const scalarTokens: ReadonlySet<string> = new Set(['T_STRING', 'T_NUMBER', 'T_BOOLEAN', 'T_NULL']);
const escapeSequences: Readonly<Record<string, string>> = {
  '"': '"',
  '\\': '\\',
  '/': '/',
  b: '\b',
  f: '\f',
  n: '\n',
  r: '\r',
  t: '\t',
};
const unescapedTextPattern = /[^"\\\0]*/y;
/** Matches a JSON Unicode escape. A surrogate is valid only as part of a pair. */
const unicodeEscapePattern =
  /\\u(?:[dD][89abAB][\da-fA-F]{2}\\u[dD][c-fC-F][\da-fA-F]{2}|(?![dD][89a-fA-F])[\da-fA-F]{4})/y;
/** Most JSON numbers are plain positive integers, which have a fast path. */
const plainIntegerPattern = /[1-9]\d*(?![\d.eE])/y;
/**
 * Matches the start of a number that C accepts and JSON does not, such as `+1`, `0x1f` or `inf`.
 */
const nonJsonNumberPattern = /\+|-?(?:0[\dx]|inf|nan)/iy;
/** Limits the number of decoded values to what Lua's memory could hold, at 16 bytes each. */
const decodedValuesMax = copiedValueBytesMax / 16;

function matchAt(pattern: RegExp, text: string, offset: number): string | undefined {
  pattern.lastIndex = offset;
  return pattern.test(text) ? text.slice(offset, pattern.lastIndex) : undefined;
}

/** A recursive descent parser that looks at one token at a time. */
class JsonDecoder {
  private readonly text: string;
  private readonly settings: JsonSettings;
  private readonly checkTime: () => void;
  private offset = 0;
  private tokenOffset = 0;
  /** The value of the last token, if it is a scalar. */
  private lastScalarValue: LuaValue;
  private valueCount = 0;

  constructor(text: string, settings: JsonSettings, checkTime: () => void) {
    this.checkTime = checkTime;
    this.text = text;
    this.settings = settings;
  }

  decode(): LuaValue {
    const value = this.parseValue(this.nextToken(), 1);
    this.expectToken(this.nextToken(), 'T_END', 'the end');
    return value;
  }

  private parseValue(token: string, depth: number): LuaValue {
    if (++this.valueCount > decodedValuesMax)
      throw new LuaAbort(`over the limit of ${copiedValueBytesMax} bytes of memory`);
    if (this.valueCount % 1024 === 0) this.checkTime();
    if (scalarTokens.has(token)) return this.lastScalarValue;
    const isArray = token === 'T_ARR_BEGIN';
    if (!isArray) this.expectToken(token, 'T_OBJ_BEGIN', 'value');
    if (depth > Math.min(this.settings.decodeDepthMax, jsonDepthMax))
      throw new LuaError(
        `Found too many nested data structures (${depth}) at character ${this.offset}`,
      );
    const table = new Map<LuaValue, LuaValue>();
    const end = isArray ? 'T_ARR_END' : 'T_OBJ_END';
    let next = this.nextToken();
    if (next === end) return table;
    for (;;) {
      if (isArray) table.set(table.size + 1, this.parseValue(next, depth + 1));
      else {
        this.expectToken(next, 'T_STRING', 'object key string');
        const key = this.lastScalarValue;
        this.expectToken(this.nextToken(), 'T_COLON', 'colon');
        table.set(key, this.parseValue(this.nextToken(), depth + 1));
      }
      next = this.nextToken();
      if (next === end) return table;
      this.expectToken(next, 'T_COMMA', isArray ? 'comma or array end' : 'comma or object end');
      next = this.nextToken();
    }
  }

  private expectToken(token: string, wanted: string, description: string): void {
    if (token === wanted) return;
    throw new LuaError(
      `Expected ${description} but found ${token} at character ${this.tokenOffset + 1}`,
    );
  }

  private nextToken(): string {
    const { text } = this;
    while (' \t\n\r'.includes(text[this.offset] ?? '\0')) this.offset++;
    this.tokenOffset = this.offset;
    const first = text[this.offset] ?? '\0';
    const mark = punctuationTokens[first];
    if (mark !== undefined) {
      this.offset++;
      return mark;
    }
    if (first === '"') return this.scanString();
    const integer = matchAt(plainIntegerPattern, text, this.offset);
    if (integer !== undefined) {
      [this.lastScalarValue, this.offset] = [Number(integer), this.offset + integer.length];
      return 'T_NUMBER';
    }
    const isInvalid = matchAt(nonJsonNumberPattern, text, this.offset) !== undefined;
    const isNumeric = first === '-' || (first >= '0' && first <= '9');
    if (isNumeric || (isInvalid && this.settings.decodesInvalidNumbers)) {
      const found = scanNumber(text, this.offset);
      if (found === undefined || (isInvalid && !this.settings.decodesInvalidNumbers))
        return 'invalid number';
      [this.lastScalarValue, this.offset] = [found.value, found.end];
      return 'T_NUMBER';
    }
    const literal = literalTokens.find(([word]) => text.startsWith(word, this.offset));
    if (literal === undefined) return 'invalid token';
    const [word, token, value] = literal;
    [this.lastScalarValue, this.offset] = [value, this.offset + word.length];
    return token;
  }

  private scanString(): string {
    const { text } = this;
    const fail = (problem: string): string => {
      this.tokenOffset = this.offset;
      return problem;
    };
    let value = '';
    for (this.offset++; ;) {
      const plain = matchAt(unescapedTextPattern, text, this.offset) ?? '';
      value += plain;
      this.offset += plain.length;
      if (text[this.offset] === '"') break;
      if (text[this.offset] !== '\\') return fail('unexpected end of string');
      const letter = text[this.offset + 1] ?? '';
      if (letter === 'u') {
        const escape = matchAt(unicodeEscapePattern, text, this.offset);
        if (escape === undefined) return fail('invalid unicode escape code');
        value += Buffer.from(String(JSON.parse(`"${escape}"`))).toString('latin1');
        this.offset += escape.length;
      } else {
        const character = escapeSequences[letter];
        if (character === undefined) return fail('invalid escape code');
        value += character;
        this.offset += 2;
      }
    }
    this.offset++;
    this.lastScalarValue = value;
    return 'T_STRING';
  }
}
