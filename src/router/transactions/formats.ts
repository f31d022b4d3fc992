/**
 * Building blocks for binary formats, each of which both writes and reads a value. The compiler
 * checks that a `struct` covers every field of its type. Reading throws RangeError for bad input.
 */
import type { ByteReader, ByteWriter } from '../../runtime/bytes.js';

export interface Format<T> {
  readonly write: (writer: ByteWriter, value: T) => void;
  readonly read: (reader: ByteReader) => T;
}

export const bool: Format<boolean> = { write: (w, v) => w.bool(v), read: (r) => r.bool() };
export const u32: Format<number> = { write: (w, v) => w.u32(v), read: (r) => r.u32() };
export const u64: Format<number> = { write: (w, v) => w.u64(v), read: (r) => r.u64() };
export const f64: Format<number> = { write: (w, v) => w.f64(v), read: (r) => r.f64() };
export const text: Format<string> = { write: (w, v) => w.text(v), read: (r) => r.text() };
export const nothing: Format<void> = { write: () => undefined, read: () => undefined };

/** A byte string. The decoded bytes alias the input. */
export const bytes: Format<Uint8Array> = {
  write: (writer, value) => writer.lengthPrefixed(value),
  read: (reader) => reader.lengthPrefixed(),
};

/** A branded number, which `check` validates. */
export function branded<T extends number>(check: (value: number) => T): Format<T> {
  return { write: u32.write, read: (reader) => check(reader.u32()) };
}

export function optional<T>({ write, read }: Format<T>): Format<T | undefined> {
  return {
    write: (writer, value) => {
      writer.bool(value !== undefined);
      if (value !== undefined) write(writer, value);
    },
    read: (reader) => (reader.bool() ? read(reader) : undefined),
  };
}

export function list<T>({ write, read }: Format<T>): Format<readonly T[]> {
  return {
    write: (writer, values) => {
      writer.u32(values.length);
      for (const value of values) write(writer, value);
    },
    read: (reader) => reader.list(() => read(reader)),
  };
}

/** One of a few values, written as its position in `values`. */
export function oneOf<const T>(values: readonly T[]): Format<T> {
  return {
    write: (writer, value) => writer.u8(values.indexOf(value)),
    read: (reader) => pickByCode(values, reader.u8()),
  };
}

type FieldFormats<T> = { readonly [K in keyof Required<T>]: Format<T[K]> };

/** An object, whose fields are written in the order in which `fields` names them. */
export function struct<T>(fields: NoInfer<FieldFormats<T>>): Format<T> {
  const names = Object.keys(fields) as (keyof T)[];
  return {
    write: (writer, value) => {
      for (const name of names) fields[name].write(writer, value[name]);
    },
    read: (reader) => {
      const value: Partial<T> = {};
      for (const name of names) value[name] = fields[name].read(reader);
      return value as T;
    },
  };
}

/** Alternatives that differ in `kind`, which is written as its position in `cases`. */
export function union<T extends { readonly kind: string }>(cases: {
  readonly [K in T['kind']]: FieldFormats<Omit<Extract<T, { kind: K }>, 'kind'>>;
}): Format<T> {
  const kinds = Object.keys(cases);
  const formats = Object.entries<object>(cases).map(([kind, fields]) => {
    const constant: Format<string> = { write: () => undefined, read: () => kind };
    return struct<T>({ kind: constant, ...fields } as FieldFormats<T>);
  });
  return {
    write: (writer, value) => {
      const code = kinds.indexOf(value.kind);
      writer.u8(code);
      pickByCode(formats, code).write(writer, value);
    },
    read: (reader) => pickByCode(formats, reader.u8()).read(reader),
  };
}

function pickByCode<T>(values: readonly T[], code: number): T {
  const value = values[code];
  if (value === undefined) throw new RangeError(`${code} is no known code`);
  return value;
}
