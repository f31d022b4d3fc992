/**
 * Rejects the fields that a request's message type lacks. The encoder would drop them, so in plain
 * JavaScript `put({ key, value, if_revision: 7 })` would be an unconditional write.
 */
import { lookupMessageType } from '../../proto/definitions.js';
import type { OperationMessage } from '../../proto/messages.js';
import { invalid } from '../runtime/errors.js';
import { unwrapOperation } from '../wire/operations.js';

function listFieldNames(typeName: string): ReadonlySet<string> {
  const { fieldsArray } = lookupMessageType(`quorate.v1.${typeName}`);
  return new Set(fieldsArray.map(({ name }) => name));
}

const namesBySubject = {
  get: listFieldNames('GetRequest'),
  put: listFieldNames('PutRequest'),
  delete: listFieldNames('DeleteRequest'),
  increment: listFieldNames('IncrementRequest'),
  txn: listFieldNames('TxnRequest'),
  compare: listFieldNames('Compare'),
  operation: listFieldNames('Operation'),
  grant: listFieldNames('GrantRequest'),
  lease: listFieldNames('GrantRequest'),
  scan: listFieldNames('ScanRequest'),
  range: listFieldNames('RangeRequest'),
  rangePage: listFieldNames('RangeRequest'),
  countRange: listFieldNames('CountRangeRequest'),
} as const;
const keyValueNames = listFieldNames('KeyValue');

/**
 * Throws KV_INVALID if the request has an unknown own property. A key that was read may be passed back
 * whole, as in `put({ ...kv, value })`, whereas a lone `revision` is a misspelt condition.
 */
export function checkFieldNames(subject: keyof typeof namesBySubject, request: object): void {
  const known = namesBySubject[subject];
  // A listing would ignore the `key` of a key that was read, and so cover all keys.
  const takesKeyValue = !known.has('prefix');
  for (const name of Object.keys(request)) {
    if (known.has(name) || (takesKeyValue && keyValueNames.has(name) && isKeyValue(request)))
      continue;
    const fields = [...known].filter((each) => each !== 'header' && each !== 'session');
    throw invalid(
      `${subject} has no field '${name}': use ${fields.join(', ')} (upgrade step "Unknown fields" of 0.7.0 in the changelog)`,
    );
  }
}

/** Checks an element of a batch or of a transaction, and the request in it. */
export function checkOperationNames(message: OperationMessage): void {
  checkFieldNames('operation', message);
  const body = unwrapOperation(message);
  // A request that is no object gets a better message from `checkOperationFields`.
  if (typeof body?.request === 'object') checkFieldNames(body.kind, body.request);
}

function isKeyValue({
  revision,
  expiresAtMs,
}: {
  revision?: unknown;
  expiresAtMs?: unknown;
}): boolean {
  return revision !== undefined && expiresAtMs !== undefined;
}
