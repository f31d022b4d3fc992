/**
 * The ids of Redis connections, which are unique in the cluster and ascend on each node.
 *
 * An id is a timestamp followed by the last three digits of its node's id, like a Snowflake id. For
 * example, 126540000000002 belongs to node 2. The timestamp keeps a restarted node from reusing ids,
 * unless its clock went back. It also tells apart two nodes whose ids end in the same three digits,
 * unless they accept a connection in the same millisecond.
 */

const nodeSuffixes = 1000;
const epochMs = Date.UTC(2026, 0, 1);
/** A node that accepts more connections than this in a millisecond borrows from the following ones. */
const ticksPerMs = 4;
/** The timestamp wraps after 63 years, so that an id is always a safe integer. */
const ticksMax = 8e12;

/** Returns a function that issues the next id of this node. */
export function createClientIdSource(node: number, wallMs: () => number): () => number {
  let tick = 0;
  return () => {
    tick = Math.max(tick + 1, (Math.floor(wallMs() - epochMs) * ticksPerMs) % ticksMax);
    return tick * nodeSuffixes + (node % nodeSuffixes);
  };
}

export function mayHaveIssued(node: number, clientId: number): boolean {
  return clientId % nodeSuffixes === node % nodeSuffixes;
}

/** Replaces a number that cannot be an id by 0, which no connection has, and which nodes can encode. */
export function toClientId(value: number): number {
  return Number.isSafeInteger(value) && value > 0 ? value : 0;
}
