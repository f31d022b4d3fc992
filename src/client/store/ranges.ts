/** Counts and deletes the keys of a range within a namespace. */
import { invalid } from '../../runtime/errors.js';
import { rejectEmptyBounds } from '../range-calls.js';
import type { RangeBounds } from '../range.js';
import {
  checkOptions,
  countRules,
  deleteRangeRules,
  type CountOptions,
  type DeleteRangeOptions,
} from './options.js';
import { encodeKey, toOperationOptions, type Scope } from './scope.js';

export async function countKeys(scope: Scope<unknown>, options: CountOptions): Promise<number> {
  const usage = "count({ prefix: 'user:' })";
  checkOptions(options, countRules, usage);
  // No key is less than the empty key, but the RPC would treat an empty end as unbounded.
  if (options.end === '') return 0;
  const bounds = addNamespace(scope, options, usage);
  return scope.client.countRange(bounds, toOperationOptions(scope, options));
}

export async function deleteKeys(
  scope: Scope<unknown>,
  options: DeleteRangeOptions,
): Promise<number> {
  const usage = "deleteRange({ prefix: 'log/', end: 'log/2026' })";
  checkOptions(options, deleteRangeRules, usage);
  rejectEmptyBounds(options);
  const { prefix, start, end, all, onProgress } = options;
  if ((prefix ?? start ?? end) === undefined && all !== true)
    throw invalid(`to delete the whole namespace, pass { all: true }. Usage: ${usage}`);
  const request = { ...addNamespace(scope, options, usage), all, onProgress };
  return (await scope.client.deleteRange(request, toOperationOptions(scope, options))).deleted;
}

function addNamespace(
  scope: Scope<unknown>,
  { prefix = '', start, end }: CountOptions,
  usage: string,
): RangeBounds {
  return {
    ...(scope.prefix + prefix !== '' && { prefix: encodeKey(scope, prefix, usage) }),
    ...(start !== undefined && { start: encodeKey(scope, start, usage) }),
    ...(end !== undefined && { end: encodeKey(scope, end, usage) }),
  };
}
