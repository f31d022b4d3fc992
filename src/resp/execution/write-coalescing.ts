/**
 * Coalesces the writes of a one-phase commit into one write per key, because watchers must see only
 * one value of a key per revision. For example, `INCR a`, `SET b 1`, `INCR a`, `SET b 2` becomes
 * `INCRBY a 2`, `SET b 2`.
 *
 * Without coalescing, such a pipeline would run as a job, whose slot reservations would force later
 * pipelines into jobs too.
 */
import { toMapKey } from '../../runtime/bytes.js';
import type { KeyOperation } from '../../shard/apply/command.js';

/** The result of an increment is the value that the operation at `index` returns, plus `offset`. */
export interface CounterSource {
  readonly index: number;
  readonly offset: number;
}

export interface CoalescedWrites {
  readonly operations: readonly KeyOperation[];
  /** Tells how to compute the result of the n-th original write. Returns undefined for a put. */
  findCounter(n: number): CounterSource | undefined;
}

/** Replaces `coalesceWrites` when no key repeats: the writes and their results stay unchanged. */
export function keepWrites(operations: readonly KeyOperation[]): CoalescedWrites {
  return {
    operations,
    findCounter: (index) =>
      operations[index]?.kind === 'increment' ? { index, offset: 0 } : undefined,
  };
}

/** Returns undefined if a key has writes that cannot be coalesced. All puts must be unconditional. */
export function coalesceWrites(writes: readonly KeyOperation[]): CoalescedWrites | undefined {
  const operations: KeyOperation[] = [];
  const indexByKey = new Map<string, number>();
  /**
   * One entry per original write. `index` points into `operations`, and `soFar` combines the key's
   * writes up to this one. After `INCR a`, `INCR a`, the second entry has `INCRBY a 2`.
   */
  const steps: { readonly index: number; readonly soFar: KeyOperation }[] = [];
  for (const write of writes) {
    const name = toMapKey(write.key);
    const index = indexByKey.get(name) ?? operations.length;
    const earlier = operations[index];
    const soFar = earlier === undefined ? write : combine(earlier, write);
    if (soFar === undefined) return undefined;
    indexByKey.set(name, index);
    operations[index] = soFar;
    steps.push({ index, soFar });
  }
  const findCounter: CoalescedWrites['findCounter'] = (n) => {
    const step = steps[n];
    if (step?.soFar.kind !== 'increment') return undefined;
    return { index: step.index, offset: step.soFar.delta - getDelta(operations[step.index]) };
  };
  return { operations, findCounter };
}

function combine(earlier: KeyOperation, later: KeyOperation): KeyOperation | undefined {
  if (earlier.kind === 'put' && later.kind === 'put') return later;
  if (earlier.kind !== 'increment' || later.kind !== 'increment') return undefined;
  // With equal signs, every intermediate value lies between the old and the new one, so it is exact too.
  const delta = earlier.delta + later.delta;
  const isExact = earlier.delta * later.delta >= 0 && Number.isSafeInteger(delta);
  return isExact ? { ...earlier, delta } : undefined;
}

function getDelta(operation: KeyOperation | undefined): number {
  return operation?.kind === 'increment' ? operation.delta : 0;
}
