/**
 * Reads keys of any shards atomically from this node's replicas, with one ReadIndex round per shard.
 *
 * Invariant (D191): every returned value was current at the moment when the read began. The
 * replicas had applied it before that moment, and a linearizable read still found it afterwards.
 * For example, if a put overwrites one of the keys during the read, the read returns nothing.
 */
import type { KeyValue } from '../shard/apply/command.js';
import type { KeyCheck } from '../shard/key-check.js';
import type { Route, ShardAccess } from './dispatch-types.js';
import type { CallContext } from './unary.js';

export type SnapshotValues = readonly (KeyValue | undefined)[];

interface ShardRead {
  readonly keys: Uint8Array[];
  readonly checks: { readonly index: number; readonly check: KeyCheck }[];
}

const linearizable = { kind: 'linearizable' } as const;

/**
 * Calls `done` once, with the strings in the order of the keys. It gets undefined if a key has
 * changed, has no local replica or cannot be read. The caller must then use a transaction (T8),
 * which waits, retries and reports errors.
 */
export function readSnapshot(
  keys: readonly Uint8Array[],
  findRoute: (key: Uint8Array) => Route,
  call: CallContext,
  done: (values: SnapshotValues | undefined) => void,
): void {
  // All checks must begin before the first read does.
  const reads = beginChecks(keys, findRoute);
  if (reads === undefined) {
    done(undefined);
    return;
  }
  const values = new Array<KeyValue | undefined>(keys.length);
  let unanswered = reads.size;
  let hasFailed = false;
  for (const [shard, { keys: ownKeys, checks }] of reads)
    shard.read(ownKeys, linearizable, call, (_error, result) => {
      if (hasFailed) return;
      if (result?.keyErrors.size !== 0 || !checks.every(({ check }, n) => check(result, n))) {
        hasFailed = true;
        done(undefined);
        return;
      }
      for (const [n, { index }] of checks.entries()) values[index] = result.values[n];
      if (--unanswered === 0) done(values);
    });
}

function beginChecks(
  keys: readonly Uint8Array[],
  findRoute: (key: Uint8Array) => Route,
): ReadonlyMap<ShardAccess, ShardRead> | undefined {
  const reads = new Map<ShardAccess, ShardRead>();
  for (const [index, key] of keys.entries()) {
    const route = findRoute(key);
    if (route.kind !== 'local') return undefined;
    const check = route.shard.beginKeyCheck(key);
    if (check === undefined) return undefined;
    let read = reads.get(route.shard);
    if (read === undefined) reads.set(route.shard, (read = { keys: [], checks: [] }));
    read.keys.push(key);
    read.checks.push({ index, check });
  }
  return reads.size > 0 ? reads : undefined;
}
