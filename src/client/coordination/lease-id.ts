/** Converts lease ids to and from the forms in which they travel between processes. */
import { isUtf8 } from 'node:buffer';
import type { LeaseId } from '../../../proto/messages.js';
import { invalid } from '../../runtime/errors.js';
import { describeValue, isLeaseId } from '../requests.js';

/** A lease's id, or its text `KEY@REVISION`. An id that went through JSON is accepted too. */
export type LeaseRef = LeaseId | string;

export const leaseRefForms =
  'the id of a lease, with its key and revision, or its text KEY@REVISION';

/** Returns `KEY@REVISION`, as `quorate lease` prints it, or `BASE64@REVISION:base64` if the key is not printable text. */
export function formatLeaseId({ key, revision }: LeaseId): string {
  const bytes = Buffer.from(key);
  const text = bytes.toString();
  const isText = isUtf8(bytes) && !/\p{Cc}/u.test(text);
  return isText ? `${text}@${revision}` : `${bytes.toString('base64')}@${revision}:base64`;
}

/** Returns the id that a `LeaseRef` stands for. Throws KV_INVALID for anything else. */
export function parseLeaseId(value: unknown): LeaseId {
  const id = decodeLeaseId(value);
  if (id === undefined)
    throw invalid(`lease must be ${leaseRefForms}, got ${describeValue(value)}`);
  return id;
}

/** Works like `parseLeaseId`, but returns undefined instead of throwing. */
export function decodeLeaseId(value: unknown): LeaseId | undefined {
  if (value === undefined || isLeaseId(value)) return value;
  const id = typeof value === 'string' ? decodeText(value) : decodeJson(value ?? {});
  return isLeaseId(id) && id.key.length > 0 ? id : undefined;
}

function decodeText(text: string): LeaseId {
  const [, key = '', digits, encoding] = /^(.+)@([1-9]\d*)(:base64)?$/s.exec(text) ?? [];
  return { key: Buffer.from(key, encoding ? 'base64' : 'utf8'), revision: Number(digits) };
}

function decodeJson({
  id,
  key,
  revision,
}: {
  id?: unknown;
  key?: unknown;
  revision?: unknown;
}): unknown {
  // The JSON of `quorate lease` has the id as text.
  if (typeof id === 'string') return decodeText(id);
  return {
    key: decodeJsonBytes(key),
    revision: typeof revision === 'string' ? Number(revision) : revision,
  };
}

/** In JSON, a protobuf message has bytes as base64, a Buffer as `{ data: [7] }`, and a Uint8Array as `{ "0": 7 }`. */
function decodeJsonBytes(value: unknown): Buffer | undefined {
  if (typeof value === 'string') {
    const bytes = Buffer.from(value, 'base64');
    return bytes.toString('base64') === value ? bytes : undefined;
  }
  const { data = value }: { data?: unknown } = value ?? {};
  const numbers: number[] = Object.values(data ?? {});
  return numbers.every((each) => Number.isInteger(each) && each >= 0 && each < 256)
    ? Buffer.from(numbers)
    : undefined;
}
