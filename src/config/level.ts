/**
 * The cluster level is a feature gate for rolling upgrades: it determines which log entry codes and
 * stored formats a cluster may use.
 *
 * A node stops at a code that it does not know, so a new code is proposed only once the cluster has
 * reached its level. `quorate cluster upgrade` raises the level when every node runs a version that
 * supports it. `apply` never reads the level, so an entry has the same effect on every node (R41,
 * D16).
 */
import { KvError } from '../errors.js';

/**
 * The cluster level (feature version) of a cluster that was never upgraded. It is also assumed for
 * releases that do not report a level.
 */
export const baseClusterLevel = 3;

/** The highest cluster level that this version supports. */
export const supportedClusterLevel = 6;

/** The level that enables leases and `quorate recover advance`. */
export const leaseLevel = 5;

/** The level from which a key that is attached to a lease also names that lease. */
export const leasedValueLevel = 6;

/** The level that enables transactions over keys of several slots. */
export const transactionLevel = 5;

/** The level from which a forwarded put may have a TTL in wall-clock time. */
export const wallClockTtlLevel = 6;

/** The level from which a node forwards a script's hash instead of its source. */
export const scriptHashLevel = 6;

/** The level from which a participant tells a round that it has lost its reservation. */
export const woundedVoteLevel = 6;

/** The level from which sessions keep the results of transactions with many operations. */
export const largeResultLevel = 6;

/** The level that enables the session buffer. */
export const sessionBufferLevel = 5;

/**
 * Decodes the level field of a message. Old versions omit the field, which protobuf decodes as 0.
 */
export function decodeClusterLevel(level = 0): number {
  return level === 0 ? baseClusterLevel : level;
}

/**
 * Returns a KV_UNIMPLEMENTED error if a feature needs a higher level than the cluster has, and
 * otherwise undefined. Call it before proposing anything. `what` is the subject of the error
 * message, such as 'a restore'.
 */
export function checkClusterLevel(
  what: string,
  { has, needs }: { readonly has: number; readonly needs: number },
): KvError | undefined {
  if (has >= needs) return undefined;
  return new KvError(
    `${what} needs cluster level ${needs}, and this cluster has level ${has}: install this version on all ` +
      'nodes, then run `quorate cluster upgrade`',
    { code: 'KV_UNIMPLEMENTED', outcome: 'notApplied' },
  );
}
