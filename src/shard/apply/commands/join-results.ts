/**
 * Reads the chunks of the expanded (chunked) strings that a gRPC write returns, such as the previous value of a put.
 *
 * That happens after the write, and only for values that fit its reply, so a replica without a waiting
 * client reads no chunks. The chunks of a replaced string still exist, because only a later log entry collects
 * them.
 */
import { awaitRead, type ApplySteps } from '../apply-steps.js';
import type { KeyValue, OperationResult, WriteResult } from '../command.js';
import type { WriteStore } from '../state/write-store.js';

type StringSource = Pick<WriteStore, 'joinString'>;

export function hasUnjoinedString(result: WriteResult): boolean {
  if (result.kind === 'transaction') return result.results.some(hasUnjoinedString);
  if (result.kind === 'get') return result.kv?.unjoined !== undefined;
  return (
    (result.kind === 'put' || result.kind === 'delete') && result.previous?.unjoined !== undefined
  );
}

export function* joinResultStrings(
  source: StringSource,
  result: WriteResult,
): ApplySteps<WriteResult> {
  if (result.kind === 'put' || result.kind === 'delete')
    return yield* joinOperation(source, result);
  if (result.kind !== 'transaction' || !hasUnjoinedString(result)) return result;
  const results: OperationResult[] = [];
  for (const each of result.results) results.push(yield* joinOperation(source, each));
  return { ...result, results };
}

function* joinOperation(
  source: StringSource,
  result: OperationResult,
): ApplySteps<OperationResult> {
  if (result.kind === 'get') return { ...result, kv: yield* joinValue(source, result.kv) };
  if (result.kind !== 'put' && result.kind !== 'delete') return result;
  return { ...result, previous: yield* joinValue(source, result.previous) };
}

function* joinValue(
  source: StringSource,
  kv: KeyValue | undefined,
): ApplySteps<KeyValue | undefined> {
  if (kv?.unjoined === undefined) return kv;
  const { unjoined, ...fields } = kv;
  return { ...fields, value: yield* awaitRead(source.joinString(kv.key, unjoined)) };
}
