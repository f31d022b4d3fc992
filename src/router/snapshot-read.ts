/**
 * Reads keys of any shards atomically from this node's replicas, with one ReadIndex round per shard.
 *
 * Invariant: all returned values were current at one moment during the read.
 * - Usually that is the start: the replicas had applied each value before it, and a linearizable
 *   read still found it afterwards. If a put overwrites a key meanwhile, the read returns nothing.
 * - If all keys are in one shard that this node leads, it is the moment of one storage read of all keys.
 *
 * At the level `stale`, the invariant holds only within each shard, and for an earlier moment.
 */
import type { KeyValue } from '../shard/apply/command.js';
import type { Call } from '../shard/base/call.js';
import type { KeyCheck } from '../shard/reads/key-check.js';
import { linearizable, type ReadLevel } from '../shard/reads/read-gate.js';
import type { ReadResult } from '../shard/reads/shard-reads.js';
import type { Route, ShardAccess } from './router-types.js';

export type SnapshotValues = readonly (KeyValue | undefined)[];
type Done = (values: SnapshotValues | undefined) => void;

interface ShardRead {
  readonly keys: Uint8Array[];
  readonly checks: { readonly index: number; readonly check: KeyCheck }[];
}

/**
 * Calls `done` once, with the strings in the order of the keys. It gets undefined if a key has
 * changed, has no local replica or cannot be read. The caller must then use a transaction,
 * which waits, retries and reports errors.
 */
export function readSnapshot(
  keys: readonly Uint8Array[],
  findRoute: (key: Uint8Array) => Route,
  call: Call,
  done: Done,
  level = linearizable,
): void {
  const shards: ShardAccess[] = [];
  for (const key of keys) {
    const route = findRoute(key);
    if (route.kind === 'local') shards.push(route.shard);
  }
  const [first] = shards;
  if (first === undefined || shards.length < keys.length) done(undefined);
  else if (!first.isLeader || shards.some((shard) => shard !== first))
    readWithChecks(keys, shards, level, call, done);
  else
    first.read(keys, level, call, (_error, result) => {
      if (result?.keyErrors.size !== 0) done(undefined);
      else if (isSnapshot(result)) done(result.values);
      else {
        // This happens with large values or a locked slot, for example. The first read's values are
        // discarded, so they no longer count against the size limit.
        if (call.replyBudget !== undefined) call.replyBudget.bytes = 0;
        readWithChecks(keys, shards, level, call, done);
      }
    });
}

/**
 * Returns true if a leader's result is atomic and none of its keys is due to expire, which only a
 * log entry may decide. A log time of 0 means that the replica no longer leads.
 */
function isSnapshot({ isAtomic = false, values, logTimeMs }: ReadResult): boolean {
  return (
    isAtomic &&
    logTimeMs > 0 &&
    values.every((kv) => kv === undefined || kv.expiresAtMs === 0 || kv.expiresAtMs > logTimeMs)
  );
}

/** `shards` holds the replica of each key. */
function readWithChecks(
  keys: readonly Uint8Array[],
  shards: readonly ShardAccess[],
  level: ReadLevel,
  call: Call,
  done: Done,
): void {
  // All checks must begin before the first read does.
  const reads = beginChecks(keys, shards);
  if (reads === undefined) {
    done(undefined);
    return;
  }
  const values = new Array<KeyValue | undefined>(keys.length);
  let unanswered = reads.size;
  let hasFailed = false;
  for (const [shard, { keys: ownKeys, checks }] of reads)
    shard.read(ownKeys, level, call, (_error, result) => {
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
  shards: readonly ShardAccess[],
): ReadonlyMap<ShardAccess, ShardRead> | undefined {
  const reads = new Map<ShardAccess, ShardRead>();
  for (const [index, key] of keys.entries()) {
    const shard = shards[index];
    const check = shard?.beginKeyCheck(key);
    if (shard === undefined || check === undefined) return undefined;
    let read = reads.get(shard);
    if (read === undefined) reads.set(shard, (read = { keys: [], checks: [] }));
    read.keys.push(key);
    read.checks.push({ index, check });
  }
  return reads;
}
