/**
 * The operations of the KV service in one typed form for both ends. A message has one optional field for each
 * kind; the code below and all that uses it names the kinds once, so a kind that is forgotten does not compile, or fails a test.
 */
import type { OperationMessage, OperationResultMessage } from '../../proto/messages.js';

export type OperationKind = Exclude<keyof OperationMessage, 'operation'>;

export type RequestOf<K extends OperationKind> = NonNullable<OperationMessage[K]>;
export type ReplyOf<K extends OperationKind> = NonNullable<OperationResultMessage[K]>;

/** An operation with its kind. */
export type OperationBody = {
  readonly [K in OperationKind]: { readonly kind: K; readonly request: RequestOf<K> };
}[OperationKind];

/** The result of an operation with its kind. */
export type ResultBody = {
  readonly [K in OperationKind]: { readonly kind: K; readonly reply: ReplyOf<K> };
}[OperationKind];

const isWriteOf = {
  get: false,
  put: true,
  delete: true,
  increment: true,
} as const satisfies Readonly<Record<OperationKind, boolean>>;

export const operationKinds = Object.keys(isWriteOf) as readonly OperationKind[];

export type WriteKind = {
  [K in OperationKind]: (typeof isWriteOf)[K] extends true ? K : never;
}[OperationKind];
export type WriteBody = Extract<OperationBody, { readonly kind: WriteKind }>;

export const writeKinds = operationKinds.filter((kind): kind is WriteKind => isWriteOf[kind]);

/** Undefined for a message without an operation, or with one that this version does not know. */
export function bodyOf(message: OperationMessage): OperationBody | undefined {
  // By name: a loop over the kinds takes five times as long. A test asks for each kind.
  if (message.get) return { kind: 'get', request: message.get };
  if (message.put) return { kind: 'put', request: message.put };
  if (message.delete) return { kind: 'delete', request: message.delete };
  if (message.increment) return { kind: 'increment', request: message.increment };
  return undefined;
}

export function isWrite(body: OperationBody): body is WriteBody {
  return isWriteOf[body.kind];
}

/** Undefined for an error, and for a result that this version does not know. */
export function resultOf(message: OperationResultMessage): ResultBody | undefined {
  if (message.get) return { kind: 'get', reply: message.get };
  if (message.put) return { kind: 'put', reply: message.put };
  if (message.delete) return { kind: 'delete', reply: message.delete };
  if (message.increment) return { kind: 'increment', reply: message.increment };
  return undefined;
}

/** The record that a result brings: what was read, or what was there before a write. */
export function recordOf({ kind, reply }: ResultBody): ReplyOf<'get'>['kv'] {
  switch (kind) {
    case 'get':
      return reply.kv;
    case 'put':
    case 'delete':
      return reply.previous;
    case 'increment':
      return undefined;
  }
}
