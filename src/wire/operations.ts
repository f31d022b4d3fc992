/**
 * Converts the operations of the KV service to discriminated unions, for both clients and nodes. A
 * protobuf message has one optional field per kind of operation. With a union, code that forgets a
 * kind fails to compile or fails a test.
 */
import type { OperationMessage, OperationResultMessage } from '../../proto/messages.js';

export type OperationKind = Exclude<keyof OperationMessage, 'operation'>;

export type RequestOf<K extends OperationKind> = NonNullable<OperationMessage[K]>;
export type ReplyOf<K extends OperationKind> = NonNullable<OperationResultMessage[K]>;

/** An operation's request, tagged with its kind. */
export type OperationBody = {
  readonly [K in OperationKind]: { readonly kind: K; readonly request: RequestOf<K> };
}[OperationKind];

/** An operation's reply, tagged with its kind. */
export type ResultBody = {
  readonly [K in OperationKind]: { readonly kind: K; readonly reply: ReplyOf<K> };
}[OperationKind];

const isWriteByKind = {
  get: false,
  put: true,
  delete: true,
  increment: true,
} as const satisfies Readonly<Record<OperationKind, boolean>>;

export const operationKinds = Object.keys(isWriteByKind) as readonly OperationKind[];

export type WriteKind = {
  [K in OperationKind]: (typeof isWriteByKind)[K] extends true ? K : never;
}[OperationKind];
export type WriteBody = Extract<OperationBody, { readonly kind: WriteKind }>;

export const writeKinds = operationKinds.filter((kind): kind is WriteKind => isWriteByKind[kind]);

/**
 * Returns the operation in a message, or undefined if the message is empty or has a kind unknown to
 * this version.
 */
export function unwrapOperation(message: OperationMessage): OperationBody | undefined {
  // The fields are tested by name because a loop over the kinds takes five times as long. A test
  // covers every kind.
  if (message.get) return { kind: 'get', request: message.get };
  if (message.put) return { kind: 'put', request: message.put };
  if (message.delete) return { kind: 'delete', request: message.delete };
  if (message.increment) return { kind: 'increment', request: message.increment };
  return undefined;
}

export function isWrite(body: OperationBody): body is WriteBody {
  return isWriteByKind[body.kind];
}

/**
 * Returns the reply in a result, or undefined for an error or for a kind unknown to this version.
 */
export function unwrapResult(message: OperationResultMessage): ResultBody | undefined {
  if (message.get) return { kind: 'get', reply: message.get };
  if (message.put) return { kind: 'put', reply: message.put };
  if (message.delete) return { kind: 'delete', reply: message.delete };
  if (message.increment) return { kind: 'increment', reply: message.increment };
  return undefined;
}

/**
 * Returns the key-value record in a result: the value that was read, or the previous value of a
 * write.
 */
export function getResultRecord({ kind, reply }: ResultBody): ReplyOf<'get'>['kv'] {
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

/** Returns the size of the value and its lease in an operation's result, or 0 if it has none. */
export function countValueBytes(result: OperationResultMessage): number {
  const body = unwrapResult(result);
  const record = body && getResultRecord(body);
  return record ? record.value.length + (record.lease?.key.length ?? 0) : 0;
}

export function sumValueBytes(results: readonly OperationResultMessage[]): number {
  return results.reduce((sum, result) => sum + countValueBytes(result), 0);
}
